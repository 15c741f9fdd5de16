"""The commands, with one module per task."""
