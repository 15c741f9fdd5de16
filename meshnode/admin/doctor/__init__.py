"""Read-only diagnostic checks that report problems and how to fix them.

Each `check_*` function takes the `context` and returns findings. `service` lists and runs them.
"""
