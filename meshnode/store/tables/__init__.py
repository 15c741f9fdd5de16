"""Replicated tables: definitions, row state, writes and queries.

`definition.py` describes a table, `row_states.py` has each row's ranks, `table_writer.py` writes its values, and
`queries.py` reads them. `model` and `merge` define the terms for events and cells.

- A row is *withheld* while its SQL table refuses it.
- A *remainder* is what an offline edit brings back of a deleted row: only the edited columns.
- An *adopted file* is an application's own database. `app_files.adoption` defines note, base, capture and checkout.
- Keys that a collation takes for equal are *spellings* of one key.
- A *gap* is a period of a table's history that the log may lack. It covers events up to `until_ms`, but does not affect
  the rows' values from `exact_from_ms` on. It is *open* until the missing events arrive.
"""
