"""The placeholder for a value of an adopted file that is too large to sync, and so is not read.

The file has the only copy of such a value. A checkout reads it just before it removes or rewrites its row.
"""

from typing import Final, NoReturn

from meshnode.errors import StoreError
from meshnode.limits import VALUE_BYTES


class OversizedValue(bytes):
    """Passes for a blob that is just over the limit, and equals any value that is over it."""

    __slots__ = ()

    def __len__(self) -> int:
        return VALUE_BYTES + 1

    def __eq__(self, other: object) -> bool:
        return isinstance(other, str | bytes) and len(other) > VALUE_BYTES

    def __ne__(self, other: object) -> bool:
        return not self == other

    def __hash__(self) -> int:
        return VALUE_BYTES

    def __reduce__(self) -> str:
        return "OVERSIZED"

    def __conform__(self, _protocol: object) -> NoReturn:
        """Keep any statement from writing the placeholder as if it were the value."""
        raise StoreError("a value that is too large to sync has not been read, so its row cannot be written")


OVERSIZED: Final = OversizedValue(b"oversized value")
