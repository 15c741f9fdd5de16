"""Origin keys: rows that only the site named in their key may write (protocol §5.11)."""

from collections.abc import Mapping
from typing import TYPE_CHECKING, Final

if TYPE_CHECKING:  # commands import this module at startup
    from meshnode.model.event import Event


ORIGIN: Final = "meshnode_origin"
"""The key column that holds the id of the only site that may write the row."""


def may_sign(site: bytes, key: Mapping[str, object] | None) -> bool:
    """Return whether the key has no origin, or names this site as its origin."""
    return not key or ORIGIN not in key or key[ORIGIN] == site.hex()


def is_forged(event: Event) -> bool:
    """Return whether the event writes a row of another origin."""
    return not may_sign(event.site, event.key)


def without_origin[V](key: Mapping[str, V]) -> dict[str, V]:
    """Return the part of a key that all origins' versions of a row share."""
    return {name: value for name, value in key.items() if name != ORIGIN}
