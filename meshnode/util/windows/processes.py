"""Ties the lifetime of a child process to this one's."""

import ctypes
import sys
from ctypes import byref, c_size_t, c_uint64, wintypes
from functools import cache
from typing import Final

_SET_QUOTA_AND_TERMINATE: Final = 0x101
_EXTENDED_LIMIT_INFORMATION: Final = 9
_KILL_ON_JOB_CLOSE: Final = 0x2000


class _JobLimits(ctypes.Structure):
    """JOBOBJECT_EXTENDED_LIMIT_INFORMATION."""

    _fields_ = (
        ("time_limits", c_uint64 * 2),
        ("flags", wintypes.DWORD),
        ("working_set_limits", c_size_t * 2),
        ("process_limit", wintypes.DWORD),
        ("affinity", c_size_t),
        ("priority_and_scheduling", wintypes.DWORD * 2),
        ("io_counters", c_uint64 * 6),
        ("memory_limits_and_peaks", c_size_t * 4),
    )


if sys.platform == "win32":
    from meshnode.util.windows.calls import call, closing_handle, open_handle

    def end_with_this_process(pid: int) -> None:
        """Make Windows end a process when this one ends. Raises OSError."""
        with closing_handle(open_handle("OpenProcess", _SET_QUOTA_AND_TERMINATE, False, pid)) as process:
            call("kernel32", "AssignProcessToJobObject", _job(), process)

    @cache
    def _job() -> wintypes.HANDLE:
        """Return a job whose handle stays open until this process ends."""
        job = open_handle("CreateJobObjectW", None, None)
        limits = _JobLimits(flags=_KILL_ON_JOB_CLOSE)
        information = (_EXTENDED_LIMIT_INFORMATION, byref(limits), ctypes.sizeof(limits))
        call("kernel32", "SetInformationJobObject", job, *information)
        return job
