"""The default home directory. Shell completion uses this module, so it must import quickly."""

from __future__ import annotations

import os
from pathlib import Path

HOME_VARIABLE = "MESHNODE_HOME"
DATABASE = "meshnode.db"


def default_home() -> Path:
    """Return `MESHNODE_HOME` if it is set, otherwise meshnode's folder in the user's data directory."""
    configured = os.environ.get(HOME_VARIABLE)
    return Path(configured).expanduser().absolute() if configured else platform_home()


def platform_home() -> Path:
    """Return the platform's default home, ignoring `MESHNODE_HOME`."""
    import platformdirs  # imported late to keep startup fast

    return platformdirs.user_data_path("meshnode", appauthor=False)
