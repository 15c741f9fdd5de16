"""Row history, past rows, reverts and ad hoc queries."""
