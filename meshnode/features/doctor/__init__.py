"""Read-only diagnostic checks that report problems and how to fix them.

For each check, a probe gathers facts and a pure `evaluate_*` function turns them into findings. `checks` pairs them.
"""
