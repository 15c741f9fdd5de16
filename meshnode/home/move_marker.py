"""The marker that keeps a home from writing or syncing after its identity has been exported.

It is on disk before the export file gets its final name. After a crash between the two, only the temporary file exists:
the device has not moved, and the next start removes both that file and the marker.
"""

from pathlib import Path

import msgspec

from meshnode.errors import IdentityError
from meshnode.home.directory import Home
from meshnode.util.private_files import sync_folder, write_private

COPY = ".moving.database."  # prefix of temporary database copies during export and import


class MoveMarker(msgspec.Struct, frozen=True, kw_only=True):
    """Where and when the identity was exported."""

    file: str
    draft: str
    day: str  # for display


def read_move_marker(home: Home) -> MoveMarker | None:
    mark = _read(home)
    return mark if mark is not None and not _was_interrupted(mark) else None


def moved_text(mark: MoveMarker) -> str:
    return (
        f"this device was moved on {mark.day or 'an unknown day'}: its keys and rows were exported to {mark.file}. If "
        "the exported copy has never run and never will, undo the move with `meshnode identity resume`. Otherwise, "
        "run `meshnode identity renew INVITE` to rejoin as a new device. In Python, use a new home"
    )


def check_not_moved(home: Home) -> None:
    """Raise IdentityError if the device has moved, and clean up an interrupted move. Requires the home lock."""
    for copy in home.path.glob(f"{COPY}*"):  # temporary database copies of an export or import
        copy.unlink(missing_ok=True)
    mark = _read(home)
    if mark is None:
        return
    if not _was_interrupted(mark):
        raise IdentityError(moved_text(mark))
    clear_move_marker(home)  # first, because without the temporary file the move would look complete
    Path(mark.draft).unlink(missing_ok=True)


def mark_moved(home: Home, mark: MoveMarker) -> None:
    write_private(home.moved_path, msgspec.json.encode(mark))


def clear_move_marker(home: Home) -> None:
    if home.moved_path.exists():
        home.moved_path.unlink()
        sync_folder(home.path)


def _read(home: Home) -> MoveMarker | None:
    try:
        return msgspec.json.decode(home.moved_path.read_bytes(), type=MoveMarker)
    except FileNotFoundError:
        return None
    except OSError, msgspec.MsgspecError:  # an unreadable marker still blocks the home
        return MoveMarker(file="a file", draft="", day="")


def _was_interrupted(mark: MoveMarker) -> bool:
    """Return whether the export file never got its final name."""
    return bool(mark.draft) and Path(mark.draft).exists() and not Path(mark.file).exists()
