"""Row history, past rows, reverts and ad hoc queries.

`table_history.py` replays a table's events up to a time, and `completeness.py` says whether the log can be trusted for
that. `revert_plan.py` turns the result into new writes. `transactions.py` finds the changes that a user can undo
together.
"""
