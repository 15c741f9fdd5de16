"""Sync an application's files whole, so that it only ever opens files that it wrote itself.

A *unit* is one database and its *companions*, if any: the other databases and small *plain files* that belong with it.
They have one version and one conflict, and what is said of a file below holds for all of them together.

A *version* is one consistent state of a file. It is a row of the file's *version table*, and its content is an
attachment: a *snapshot* of all pages, or a *delta* with the pages that differ from another version. A snapshot and the
deltas on top of it form a *chain*. Rows are only added and deleted, so no cell ever has a winner (protocol §29).

An old snapshot may hold what the application has erased since, so no device gets content from before its admission. A
*copy* is a row that stores a version's content again, as a snapshot. `new_members` adds one for each side.

A version *supersedes* its ancestors, and the versions that a user has *overruled* in its favor. One that no other
supersedes is a *head*. Heads with equal content are one *side*, and two sides are a conflict.

A device remembers the *base* of its file, the version that the file last had. Each *round* compares the file, its base
and the heads, and then does one of two things. It *publishes* a file that differs from its base, as a child of that
base. Or it *installs* the only side, if the file still equals its base and no program has it open. A concurrent change
therefore becomes a second head, and is never overwritten. A *stamp*, the file's inode, size and times, saves reading
a file that has not changed.

`versions`, `state`, `retention` and `pages` decide. `follower` and `installer` carry that out, with `handles`,
`snapshots`, `inspection`, `repair` and `replacement` for the files, and `version_table` and `writing` for the store.
The other modules serve the node's operations: `timeline` and `conflicts` describe versions, with `differences` and
`summaries`.
"""
