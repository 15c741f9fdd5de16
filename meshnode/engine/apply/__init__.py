"""Event validation, commit, and materialization into table rows.

`commit` takes a batch of verified events, from a peer or from `local_writes`. `validation` gives each its *verdict*,
`merge_gate` decides which must wait, and `materialize` merges the others into rows. `deferred_merges` merges those
that waited. `rebuild` recomputes row states from the log, and `rematerialize` rewrites rows from their states.
"""
