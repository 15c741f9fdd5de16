"""The merge rules of SSP/1 §13 as pure functions over row state.

`rows.py` decides what a row shows, and `covering_set.py` which of its events can still matter. `heads.py` finds its
conflicts. `edits.py` finds the edits that a merge rule must apply, and `rules.py` applies them with `text/` and
`json_text.py`. `inverses.py` takes edits out again.

- The *tombstone* is a row's last delete. A column is *cleared* if it lost its value to the tombstone, and
  *unmaterialized* if no event wrote it.
- A cell's *heads* are the writes that no other includes. Two heads may be a conflict.
- An *edit* is a write whose change a merge rule can apply. A *write-back* stores the rule's result. An
  *inverse* is an edit that undoes others.
- A row's *covering set* is the events that can still affect it.
"""
