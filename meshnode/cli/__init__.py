"""The command line. `main` imports one of the `commands/` that `registry` lists, only when it runs.

A command declares its `arguments`, reaches the node through `connect`, and prints through `output`.
"""
