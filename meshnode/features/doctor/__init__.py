"""Read-only diagnostic checks that report problems and how to fix them.

The `probe_*` modules gather facts, pure `evaluate_*` functions turn facts into findings, and `checks` pairs them.
"""
