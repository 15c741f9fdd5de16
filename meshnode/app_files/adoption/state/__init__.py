"""What the store knows about an adopted file, which all stages share.

A row exists three times: in the application's file, in the store, and as its base. The modules here read and index
those. They and the stages run in a transaction on the writer thread, which the file's thread reaches through `session`.

A base has three layers. `values` is the store's row as the file last saw it, `kept` has the values that only the file
has, and `mapped` has the keys and references that the file has in another form. It also has the *clock* of the write
that each cell shows, which is the start of its rank. Any other write is *unseen*.

| Term            | Meaning                                                                             |
|-----------------|-------------------------------------------------------------------------------------|
| verdict         | Whether the file shows a row, and if not, why                                       |
| group           | The tables that refer to each other in a circle, or else one table                  |
| survivor        | The shown row that takes the place of a hidden duplicate                            |
| mapped          | The file has another key or reference than the mesh, for example that of a survivor |
| alias           | A claim that a row had before its references were mapped                            |
| found           | The row was in the file before it had a base, so its values may be old or new       |
| written         | A changed value that is known to be a user's edit                                   |
| unproven        | A changed value that may be outdated or a migration's, rather than a user's edit    |
| reference cell  | The internal cell beside a foreign key, which has the token of its parent           |
| undeclared rule | A profile's statement that some columns are unique, although no index enforces it   |
| `together`      | A profile's group of columns that win or lose as one value                          |
| `sum`, `latest` | Merge rules. One adds up the devices' increments, and the other never conflicts     |
"""
