"""Recognize folders in which a home is unsafe.

SQLite's WAL needs shared memory and working locks, which network file systems do not provide. A sync client copies the
database and its WAL at different moments, and gives the site key to a second device.
"""

import logging
import re
import subprocess
import sys
from contextlib import suppress
from pathlib import Path, PurePath
from typing import Final

from meshnode.home.app_home import STORE_PYTHON
from meshnode.util.log_events import LogEvent, log_event

LOG = logging.getLogger("meshnode.node")

ADVICE: Final = "stop the node and move the home to a local folder that nothing syncs"
_NETWORK_TYPES: Final = re.compile(
    r"nfs4?|cifs|smb\d?|smbfs|afpfs|webdav|davfs|9p|afs|ceph|vboxsf|fuse\.(sshfs|rclone|glusterfs|s3fs|gvfsd-fuse)"
)
_SYNCED_NAMES: Final = re.compile(
    r"(Dropbox|OneDrive)( [(-].*)?|Google Drive|My Drive|iCloud ?Drive|Mobile Documents|CloudStorage|Nextcloud|ownCloud"
)
_SYNC_MARKERS: Final = (".dropbox.cache", ".stfolder")  # at the top of a Dropbox or Syncthing folder


def warn_if_unsafe(home: Path) -> None:
    if risk := location_risk(home):
        log_event(LOG, logging.WARNING, LogEvent.UNSAFE_HOME, reason=risk, advice=ADVICE)


def location_risk(home: Path) -> str:
    """Return why a home's location can corrupt or lose it, or an empty string."""
    path = home.resolve()
    if kind := network_file_system(path):
        return f"{home} is on a network file system ({kind}), where SQLite can corrupt the database"
    for folder in (path, *path.parents):
        if folder.name == "LocalCache" and folder.parent.name.startswith(STORE_PYTHON):
            return f"Windows deletes {path} if the Microsoft Store's Python is uninstalled; ~/.meshnode is safe"
        with suppress(OSError):
            if _SYNCED_NAMES.fullmatch(folder.name) or any((folder / name).exists() for name in _SYNC_MARKERS):
                return f"{home} is in the synced folder {folder}, which can corrupt the database and copy the keys"
    return ""


def network_file_system(path: PurePath) -> str:
    """Return the type of a resolved path's file system if it is remote, or else an empty string."""
    if path.drive:  # resolving turns a mapped drive into its share
        return "" if path.drive.endswith(":") else "a Windows share"
    mounts = _mounts()
    # The nearest mount point at or above the path decides.
    kind = next((mounts[str(each)] for each in (path, *path.parents) if str(each) in mounts), "")
    return kind if _NETWORK_TYPES.fullmatch(kind) else ""


def _mounts() -> dict[str, str]:
    """Return the file system type of each mount point, or nothing if they cannot be listed."""
    # Every node calls this as it opens, and importing psutil would add 10 ms.
    with suppress(OSError, subprocess.SubprocessError):
        if sys.platform == "darwin":
            listing = subprocess.check_output("/sbin/mount", text=True, errors="replace", timeout=2)
            return dict(re.findall(r" on (.*) \((\w+)[^(]*$", listing, re.MULTILINE))
        lines = Path("/proc/self/mounts").read_text(errors="replace").splitlines()
        return {point.replace(r"\040", " "): kind for _, point, kind, *_ in (line.split(" ") for line in lines)}
    return {}
