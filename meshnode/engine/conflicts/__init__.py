"""Conflict detection, which runs inside the transactions that apply events and settle acks.

`conflict_store` holds all conflicts, and `repeats` ensures that each is listed only once. A conflict between events is
*watched* while later events can affect it. One that an adopted file records is *active* while its row is hidden or
invalid.

- Where both events have ancestry, their conflict is *derived* from it (`derivation`). A *clash* is such a conflict as
  computed from the heads, before it is stored.
- Otherwise one of their authors *infers* it from acks (`detection`, `causality`). It is only *possible* until an ack
  shows whether the other author had seen our write. If it had, the writes were *sequential*, and do not conflict.
"""
