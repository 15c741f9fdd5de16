"""PyInstaller hooks for programs that embed a node, found through the `pyinstaller40` entry point.

A hook applies only if the program imports its module, so the CLI and the dashboard are bundled only when used.
"""

from pathlib import Path


def get_hook_dirs() -> list[str]:
    return [str(Path(__file__).parent)]
