"""Remember which tables were created from a member's definition, and which columns each table has had."""

from collections.abc import Mapping
from typing import Final

import msgspec

from meshnode.errors import REPAIR_ADVICE, CorruptStateError
from meshnode.store.sqlite import meta
from meshnode.store.sqlite.database import Tx

ORIGINS: Final = "table_origins"  # meta key


class Origin(msgspec.Struct, frozen=True):
    """The local history of a table that is not adopted."""

    automatic: bool = False  # it was created from a member's definition, and nobody has added it here since
    columns: frozenset[str] = frozenset()  # includes dropped columns, which must not be added again


_decode = msgspec.msgpack.Decoder(dict[int, Origin]).decode


def read(tx: Tx) -> dict[int, Origin]:
    stored = meta.read(tx, ORIGINS)
    try:
        return {} if stored is None else _decode(stored)
    except (msgspec.DecodeError, TypeError) as error:
        raise CorruptStateError(f"the origins of the tables cannot be read: {error}; {REPAIR_ADVICE}") from error


def write(tx: Tx, origins: Mapping[int, Origin]) -> None:
    meta.write(tx, ORIGINS, msgspec.msgpack.encode(origins))
