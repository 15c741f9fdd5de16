"""SQLite connections, transactions, the writer thread and format migrations.

`database` is the write connection, which the `writer` thread owns, and `reader` has the others. Both are opened by
`connection`. `formats` has the internal tables, and `migrations` brings a file up to them.
"""
