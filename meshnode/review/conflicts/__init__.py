"""Listing and resolving conflicts. `engine.conflicts` detects them.

`conflict_queries` lists conflicts, `causes` and `grouping` sort them into cards, `card_count` counts those, and
`cards` explains one. `service` takes a decision, whose writes `plans` works out. `side_effects` and `reused_keys`
refuse one that would harm another row. `write_backs` merges the edits that a merge rule covers, and `ruled_cell`
explains and decides those that it leaves. `counting` adds up the changes of a number. `adoption` defines the terms for
adopted files.

- An *entry* is a `Conflict` in `engine.conflicts.conflict_store`.
- An *origin* is the device that wrote a row, in a table whose key includes that (protocol §5.11). Conflicts between
  origins are computed from the rows. A *content ID* is a row's key as text, without its origin.
- A *card* presents a *group* of conflicts with one cause, and *settling* it resolves them all. The first, its *lead*,
  determines the choices. A *joint card* has several groups, which lie between the same transactions. The groups
  of one *batch*, such as a migration or an accident, share a card too (`batch_card`).
- A choice *picks* a side or the user's own cells in some conflicts, and *dismisses* others without a write.
- A side is `kept` if its value is at hand. Otherwise it must be read from the log, which may no longer have it.
- The *workspace* gives access to the adopted file that shows the table, and is None if there is no usable one.
- An *orphan* is a row that a file hides because its parent is missing. A *cycle* is made by concurrent moves that put
  rows inside each other.
"""
