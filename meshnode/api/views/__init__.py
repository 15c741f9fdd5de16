"""Result types shared by the Python API, the control API and the CLI."""
