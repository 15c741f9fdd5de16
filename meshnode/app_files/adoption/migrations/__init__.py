"""Application migrations: file versions, changed columns, and tables that come, go or change their names.

Each device runs the application's migrations by itself, and capture sees only their results. Two things follow. A value
that was written at a later version must stay out of a file until that file is migrated, or it would be converted twice.
And a migration's results must not pass for a user's edits, or they would overwrite real ones.

So each device publishes its file's versions and what its migrations did to each column (`migration`, `announce`).
`state.provenance` judges events by those records.

| Term      | Meaning                                                                                        |
|-----------|------------------------------------------------------------------------------------------------|
| block     | A run of `Database.migration`, by which an application *declares* its migrations               |
| period    | The span of a device's clock from one of its published version changes to the next             |
| filler    | The value that a migration gave to the existing rows in a new column                           |
| result    | A value that a migration wrote                                                                 |
| rewrite   | A migration's change to the values of an existing column                                       |
| seed      | A row that a migration inserted                                                                |
"""
