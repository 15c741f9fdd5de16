"""Stage 2: decide captured changes against the store, and sign them as events.

In arguments, `own` is the file's row in the mesh's form, `stored` is the store's row, and `syncable` has the columns
whose values fit in an event.
"""
