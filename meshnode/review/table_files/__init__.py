"""Exports tables to CSV, TSV and JSON files, and imports rows from those and from Excel workbooks.

An import passes through `source.py`, which chooses a reader that yields *records* (rows of cells), `columns.py` and
`grid.py`, which turn those into rows, `survey.py`, which finds decimal marks and types, and `cells.py`, which converts
the values. `checked_file.py` runs all that over the whole file before `importer.py` writes. An export is rendered by
`writers.py`.

A *typed* row comes from JSON, which tells text from numbers. A *mark* is the leading apostrophe that makes a cell text,
as it does in a spreadsheet.
"""
