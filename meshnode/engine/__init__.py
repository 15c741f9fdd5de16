"""The ingest pipeline (SSP/1 §12), through which every local and remote event reaches the store.

Its jobs run on the writer thread, and share the `Context` of `core/`. `apply/` validates events and writes their rows,
in which `conflicts/` finds concurrent writes. `delivery/` exchanges events with peers, `members/` follows the
membership, and `schema/` the tables. `model` and `merge` define the terms for events and cells, and `store` those for
what is stored, such as held events. `home` defines the incarnation.

- An `entry` is a table's name and settings, and its `destination` the SQL definition, or None if that is unusable.
- A *purge* removes the events that are *revoked*: those for which `Membership.judge` returns a reason.
- A *cut* is a member's statement that it leaves out some of a table's history.
- A *period* is an announced span of time in which each of a site's writes includes its earlier ones by default. An
  event outside any period has no ancestry. A *pause* is a span of clocks in which a store has no event of its own.
- An *annotation* is an upsert that changes no value, and only carries claims or the *lost values* of a conflict.
- `KEY_ONLY` is the placeholder column of an upsert that sets nothing but the key.
"""
