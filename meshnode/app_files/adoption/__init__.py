"""Syncing an application's own database file, as a working copy of the store (docs/internals/working-copies.md).

The modules beside this one are the interface for other packages:

| Module          | For                                                           |
|-----------------|---------------------------------------------------------------|
| `service`       | Adopting, releasing and flushing files                        |
| `status`        | Describing them, even while the node is stopped               |
| `shown_changes` | Following what has reached a file                             |
| `rows`          | Reading what the store knows about a file's rows              |
| `resolution`    | Carrying out a decision on a conflict                         |
| `rematching`    | Taking files into another mesh, or to another identity        |
| `embedding`     | `node.database`, whose connections take part in the capture   |

The subpackages are private, except for reading and drafting a profile. They form layers, in which a stage imports only
earlier ones. `pyproject.toml` enforces both rules. `app_files.sqlite` reads and writes the file itself.

    file -> `capturing` or `first_contact` -> base -> `authoring` -> store -> `repairing` and `showing` -> file

`model` defines token, rank, ancestry and changeset. The subpackages share these terms:

| Term           | Meaning                                                                                         |
|----------------|-------------------------------------------------------------------------------------------------|
| round          | One pass that syncs a file with the store                                                       |
| note           | A trigger's record that the application wrote a key                                             |
| base           | What the file had when the node last read or wrote it, as a `BaseRow` for each row              |
| capture        | Comparing the file's rows with their base. A *scan* reads all rows, and not just the noted ones |
| checkout       | Writing the store's changes to the file                                                         |
| position       | What identifies the last checkout. The store has it, and the file's copy is its *stamp*         |
| binding        | The store's record of a table of the file, which links it to a replicated table                 |
| match          | To pair the rows of a table that has no base with the store's. `Existing` says how they relate  |
| release        | To stop syncing a file. Its base is kept                                                        |
| shown, hidden  | Whether the file has a row of the store. One that would break a constraint is hidden            |
| whole          | Of a row: it exists, and is not *incomplete*, just the cells that an edit left of a deleted one |
| claim          | A row's encoded value in one unique index. The shown row that has it is its *holder*            |
| rival          | Another row with the same claim. A hidden row's `rival` is the one that is shown instead        |
| local          | Of a table or column: it does not sync                                                          |
| numbered       | Of a table: SQLite picks its ids, from per-device *blocks* or, if *dense*, consecutively        |
| primary file   | The adopted file that stands for the node's database, and shows the tables of `table add`       |
| run-time table | One that the application creates during use, such as a table for each user-defined field        |
| ledger         | The table in which a migration tool lists what it has run                                       |
| root           | A named folder that differs between devices. Paths under it sync in relative form               |

An argument `local` maps each local table to the reason, and `present` has the folded names in the file's schema.
"""
