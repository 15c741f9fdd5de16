"""Detect that a file is in use, through Windows' share modes."""

import sys
from pathlib import Path
from typing import Final

_GENERIC_READ: Final = 0x80000000
_SHARE_READ_AND_DELETE: Final = 0x5
_SHARE_DELETE: Final = 0x4
_OPEN_EXISTING: Final = 3
_SHARING_VIOLATION: Final = 32

if sys.platform == "win32":
    from meshnode.util.windows.calls import closing_handle, open_handle

    def is_open_for_writing(path: Path) -> bool:
        """Return whether any process, including this one, has the file open for writing."""
        return _is_refused(path, _SHARE_READ_AND_DELETE)

    def is_open(path: Path) -> bool:
        """Return whether any process, including this one, has the file open, if only for reading."""
        return _is_refused(path, _SHARE_DELETE)

    def _is_refused(path: Path, share_mode: int) -> bool:
        access = (_GENERIC_READ, share_mode, None, _OPEN_EXISTING, 0, None)
        try:
            with closing_handle(open_handle("CreateFileW", str(path), *access)):
                return False
        except OSError as error:
            return error.winerror == _SHARING_VIOLATION
