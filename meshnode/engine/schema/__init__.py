"""Table registration and schema change handling.

`registry` registers a table, `alter` changes it on request, and `schema_changes` follows changes made in SQL.
A table's *shape* is its key and column types. An *alias* is another name that events use for a renamed column.
"""
