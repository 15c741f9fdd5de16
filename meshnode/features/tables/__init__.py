"""Typed tables, transactions, live queries and the change feed.

`table.py` is the typed handle. `row_types.py` converts its rows, `row_writes.py` turns its writes into events, and
`row_pages.py` and `typed_sql.py` read them.

A write's *base* is the row as its caller had read it. A row type *hides* a remainder: a row of which only part is left,
because one device edited it while another deleted it.
"""
