"""Reading and writing an application's database file. Nothing here touches the store.

`schema` describes the file's tables as those of `tables`, and `setup` installs the triggers. `app_file` reads notes and
rows, and `page_writer` writes a checkout. `app_files.adoption` defines note, capture and checkout.

- A *catalog* maps the type and name of each schema object to its SQL. Text that is not UTF-8 is no `str`.
- A name is *folded* to lower case before it is compared, as in SQLite.
- *Stated* means given in the profile rather than in the file's SQL. A stated key is *loose* if no index enforces it.
- A *stand-in* is the node's replacement, such as `casefold`, for a collation that only the application has.
"""
