"""Work around what Wine 8 lacks. `.ci/windows` puts this file on Python's path.

Wine 8 sometimes fails to complete the read that `call_soon_threadsafe` wakes the loop with. A program without meshnode
shows this about once in 10,000 calls on a busy machine. A loop that wakes by itself finds the callback all the same.
"""

import _overlapped
import _winapi

LONGEST_WAIT_MS = 100

_wait = _overlapped.GetQueuedCompletionStatus
_overlapped.GetQueuedCompletionStatus = lambda port, wait_ms: _wait(port, min(wait_ms, LONGEST_WAIT_MS))

del _winapi.CopyFile2  # calling it aborts, and shutil can do without it
