"""Checking the store against the event log, and repairing it.

`check.py` runs the checks, which collect `findings.py`. `repair.py` corrects what it can in place. Otherwise
`database_rebuild.py` replaces the file with one that `salvage.py` builds from the readable pages. `adoption`
defines base, capture and checkout.

- A row's *state*, or its *clocks*, are the ranks of its last delete and of the write that won each column.
- The *manifest* is a small file in the home with a second copy of the membership, the schema and the table settings.
  It supplies them if their pages are unreadable.
- A `source` reads a damaged file, and `source.damaged` collects the names of the tables that may have lost rows.
"""
