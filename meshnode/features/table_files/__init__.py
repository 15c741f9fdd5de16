"""Exports tables to CSV, TSV and JSON files, and imports rows from those and from Excel workbooks."""
