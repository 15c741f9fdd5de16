"""Read-only diagnostic checks that report problems and how to fix them.

Each `check_*` function takes the `context` and returns findings. `checks` lists and runs them.
"""
