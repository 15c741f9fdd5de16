"""Table definitions: `service` publishes this device's, and has `follow` create the tables that members define.

`mesh_schema` and `versions` read what the members have published about their tables and files. `databases`
lists those files, and `naming` chooses the one that a further file joins.
"""
