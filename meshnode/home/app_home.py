"""The default home, and the separate home of each application. Shell completion needs this to import quickly."""

import os
import re
import sys
from pathlib import Path
from typing import Final

from meshnode.errors import UsageError

HOME_VARIABLE = "MESHNODE_HOME"
DATABASE = "meshnode.db"
OWN_DATABASE: Final = re.compile(r"meshnode\.db|store(-\d+)?\.db")  # the names that a node chooses
# Lower case only, because some file systems would give "Diary" and "diary" the same folder.
_NAME: Final = re.compile(r"[a-z0-9]([a-z0-9._-]{0,62}[a-z0-9])?")
_WINDOWS_DEVICE: Final = re.compile(r"(con|prn|aux|nul|com\d|lpt\d)(\..*)?")
# Beside the default home, so that restoring or deleting that home does not affect applications.
_FOLDER: Final = "meshnode-apps"
STORE_PYTHON: Final = "PythonSoftwareFoundation.Python."  # begins the folder names of the Microsoft Store's package


def default_home() -> Path:
    """Return `MESHNODE_HOME` if it is set, otherwise meshnode's folder in the user's data directory."""
    configured = os.environ.get(HOME_VARIABLE)
    return Path(configured).expanduser().absolute() if configured else platform_home()


def platform_home() -> Path:
    """Return the platform's default home, ignoring `MESHNODE_HOME`."""
    return _data_path("meshnode")


def _data_path(name: str) -> Path:
    """Return the place of a home in the user's data directory, or in `~/.meshnode` with the Microsoft Store's Python.

    Windows redirects that Python's new files in AppData to a folder that it deletes on uninstalling. An existing home
    is found in either place, so that it survives a change of Python.
    """
    import platformdirs  # imported late to keep startup fast

    usual = platformdirs.user_data_path("meshnode", appauthor=False).parent / name
    unredirected = Path(os.path.expanduser("~/.meshnode"), name)
    if not os.path.exists(usual) and (STORE_PYTHON in sys.base_prefix or os.path.isdir(unredirected)):
        return unredirected
    return usual


def app_home(app: str) -> Path:
    """Return the home of the application `app`, in the user's data directory. `MESHNODE_HOME` does not affect it.

    The name has 1 to 64 lower-case letters, digits, dots, hyphens or underscores, and starts and ends with a letter or
    digit. Raises UsageError for any other name.
    """
    if not isinstance(app, str) or not _NAME.fullmatch(app):
        raise UsageError(
            f"invalid app name {app!r:.80}: use 1 to 64 lower-case letters, digits, '.', '-' or '_', starting and "
            "ending with a letter or digit"
        )
    if _WINDOWS_DEVICE.fullmatch(app):
        raise UsageError(f"invalid app name {app!r}: Windows reserves it for a device")
    return _data_path(f"{_FOLDER}/{app}")


def app_name(home: Path) -> str:
    """Return the name for which `app_home` gives this folder, or "" if it is no application's."""
    return home.name if home.parent.name == _FOLDER and _NAME.fullmatch(home.name) else ""
