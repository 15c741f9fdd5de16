"""Call Windows API functions through ctypes."""

import ctypes
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from ctypes import wintypes
from functools import cache
from typing import Any

if sys.platform == "win32":

    @cache
    def _library(name: str) -> ctypes.WinDLL:
        return ctypes.WinDLL(name, use_last_error=True)  # `ctypes.windll` is shared with the application

    def call(library: str, function: str, *arguments: Any) -> None:
        """Call a function that returns a BOOL. Raises OSError if it fails."""
        if not _library(library)[function](*arguments):
            raise ctypes.WinError(ctypes.get_last_error())

    def open_handle(function: str, *arguments: Any) -> wintypes.HANDLE:
        """Call a kernel32 function that returns a handle. Raises OSError if it fails."""
        opener = _library("kernel32")[function]
        opener.restype = wintypes.HANDLE
        handle = opener(*arguments)
        if handle in (None, wintypes.HANDLE(-1).value):  # NULL or INVALID_HANDLE_VALUE, depending on the function
            raise ctypes.WinError(ctypes.get_last_error())
        return wintypes.HANDLE(handle)

    @contextmanager
    def closing_handle(handle: wintypes.HANDLE) -> Iterator[wintypes.HANDLE]:
        try:
            yield handle
        finally:
            call("kernel32", "CloseHandle", handle)

    def local_free(pointer: Any) -> None:
        """Free memory that a function allocated for its caller."""
        _library("kernel32").LocalFree(pointer)
