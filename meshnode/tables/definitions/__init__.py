"""Table definitions: `service` publishes this device's, and has `follow` create the tables that members define.

`mesh_schema` and `versions` read what the members have published about their tables and files.
"""
