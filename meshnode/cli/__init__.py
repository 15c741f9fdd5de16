"""The command line. Each command is a module under `commands`, imported only when it runs."""
