"""Conflict detection, which runs inside the transactions that apply events.

`conflict_store` holds all conflicts, and `repeats` ensures that each is listed only once. A conflict between events is
*watched* while later events can affect it. One that an adopted file records is *active* while its row is hidden or
invalid.

- Where both events have ancestry, their conflict is *derived* from it (`derivation`). A *clash* is such a conflict as
  computed from the heads, before it is stored.
- Any other is only *stored* (`stored_conflicts`), as when one event is too old to have ancestry (`without_ancestry`).
  It is *possible*, rather than certain, if the later author may have seen the earlier write.
"""
