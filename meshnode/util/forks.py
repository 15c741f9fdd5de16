"""Keep forked children, such as a process pool's workers, from holding the node's locks and ports.

A worker can outlive an application that was killed, and would then keep it from starting again.
"""

import os
import sys
from typing import Final, Protocol
from weakref import WeakSet


class _Closable(Protocol):
    def close(self) -> None: ...


_parent_only: Final[WeakSet[_Closable]] = WeakSet()


def close_in_forks[C: _Closable](resource: C) -> C:
    """Have every forked child close its copy of a resource, and return the resource."""
    _parent_only.add(resource)
    return resource


def _close_all() -> None:
    while _parent_only:
        _parent_only.pop().close()


if sys.platform != "win32":
    os.register_at_fork(after_in_child=_close_all)
