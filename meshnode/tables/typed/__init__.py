"""Typed tables, transactions, live queries and the change feed.

`table.py` is the typed handle. `row_types.py` converts its rows, `row_writes.py` turns its writes into events, and
`row_pages.py` and `sql_query.py` read them, through `typed_sql.py` and `read_cache.py`.

A write's *base* is the row as its caller had read it. A row type *hides* a remainder: a row of which only part is left,
because one device edited it while another deleted it.
"""
