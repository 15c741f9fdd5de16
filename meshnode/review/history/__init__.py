"""Row history, past rows, reverts and ad hoc queries.

`table_history.py` replays a table's events up to a time, and `completeness.py` says whether the log can be trusted for
that. `revert_plan.py` turns the result into new writes. `transactions.py` finds the changes that a user can undo
together, and `listings.py` describes them.

A *doubt* is a warning that events may be missing. An adopted table can reuse an id, so one key may stand for several
rows, its *incarnations*, which a token in their stored keys tells apart and sorts by age.
"""
