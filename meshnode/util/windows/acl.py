"""Files and folders that only their owner can access."""

import ctypes
import os
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from ctypes import byref, wintypes
from pathlib import Path
from typing import Final

_TOKEN_QUERY: Final = 0x8
_TOKEN_USER: Final = 1
_TOKEN_USER_POINTERS: Final = 32  # room for the structure and the longest SID
_SDDL_REVISION: Final = 1
_GENERIC_WRITE: Final = 0x40000000
_FILE_READ_ATTRIBUTES: Final = 0x80
_SHARE_READ_WRITE: Final = 0x3
_CREATE_NEW: Final = 1
_FILE_ATTRIBUTE_NORMAL: Final = 0x80
_DACL_SECURITY_INFORMATION: Final = 0x4
_SYSTEM: Final = "S-1-5-18"
_OWNER_RIGHTS: Final = "S-1-3-4"


class _SecurityAttributes(ctypes.Structure):
    _fields_ = (("length", wintypes.DWORD), ("descriptor", wintypes.LPVOID), ("inherit_handle", wintypes.BOOL))


if sys.platform == "win32":
    import msvcrt

    from meshnode.util.windows.calls import call, closing_handle, local_free, open_handle

    def create_owner_only(path: Path) -> int:
        """Create a file that has its ACL from the start, and return a descriptor for writing. Raises OSError."""
        with _owner_only(inheritance="") as descriptor:
            attributes = _SecurityAttributes(ctypes.sizeof(_SecurityAttributes), descriptor, False)
            access = (_GENERIC_WRITE | _FILE_READ_ATTRIBUTES, _SHARE_READ_WRITE, byref(attributes))
            try:
                handle = open_handle("CreateFileW", str(path), *access, _CREATE_NEW, _FILE_ATTRIBUTE_NORMAL, None)
            except OSError as error:
                error.filename = str(path)
                raise
        assert handle.value is not None
        return msvcrt.open_osfhandle(handle.value, os.O_WRONLY | os.O_NOINHERIT)

    def restrict_folder(path: Path) -> None:
        """Replace a folder's ACL. Files created in it later inherit the new one. Raises OSError."""
        with _owner_only(inheritance="OICI") as descriptor:
            call("advapi32", "SetFileSecurityW", str(path), _DACL_SECURITY_INFORMATION, descriptor)

    @contextmanager
    def _owner_only(*, inheritance: str) -> Iterator[wintypes.LPVOID]:
        """Yield a security descriptor that inherits nothing from the parent folder.

        The user and the owner can differ: Administrators own an elevated process's files, and a server's account owns
        those on a share.
        """
        # SDDL: `A` allows, `FA` is full access, `OICI` extends it to contents, and `D:P` ignores the parent ACL.
        entries = "".join(f"(A;{inheritance};FA;;;{sid})" for sid in (_user_sid(), _OWNER_RIGHTS, _SYSTEM))
        descriptor = wintypes.LPVOID()
        convert = "ConvertStringSecurityDescriptorToSecurityDescriptorW"
        call("advapi32", convert, f"D:P{entries}", _SDDL_REVISION, byref(descriptor), None)
        try:
            yield descriptor
        finally:
            local_free(descriptor)

    def _user_sid() -> str:
        token = wintypes.HANDLE()
        text = wintypes.LPWSTR()
        size = wintypes.DWORD()
        user = (wintypes.LPVOID * _TOKEN_USER_POINTERS)()  # a TOKEN_USER starts with the SID's address
        this_process = wintypes.HANDLE(-1)
        call("advapi32", "OpenProcessToken", this_process, _TOKEN_QUERY, byref(token))
        with closing_handle(token):
            call("advapi32", "GetTokenInformation", token, _TOKEN_USER, user, ctypes.sizeof(user), byref(size))
        call("advapi32", "ConvertSidToStringSidW", wintypes.LPVOID(user[0]), byref(text))
        try:
            return str(text.value)
        finally:
            local_free(text)
