"""Make the rows that an application's own migrations insert exist once, although every device inserts them.

Each device publishes how its starter rows began (`row_identity.starter_lists`), so that they can be recognized after an
edit, a delete or compaction. A new one takes the key of its twin if the store has that already (`capturing`). Otherwise
it is signed, and repaired once the twin arrives: by `repairing.starter_folding` if their keys differ, and by
`conflicts` if they are equal. A reader cannot sign, so its row leaves the file instead (`withdrawing`). All follow the
rules in `yielding`.

| Term        | Meaning                                                                              |
|-------------|--------------------------------------------------------------------------------------|
| starter row | A row that a migration inserted, in a file that is opened with `node.database`       |
| original    | Digests of a starter row's values as a migration left them. A row may have several   |
| generated   | Of a value: a random id or the time of the migration, which differs on each device   |
| twin        | Another device's starter row with the same original, or with one of its UNIQUE values |
| untouched   | Of a cell or row: it is as in one of the row's originals                             |
| fold        | To replace a signed row with its twin, which gets its edits and children             |
"""
