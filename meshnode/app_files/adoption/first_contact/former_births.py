"""When the rows of a numbered table were inserted, for a file that is matched again after joining another mesh.

Equal rows with one id are the same row if either predates adoption or was seeded by a migration. Two that were inserted
later are not. The birth tokens that show this leave with the old mesh's store, so their times are kept until the match.
"""

from typing import Final

import msgspec

from meshnode.store.log import event_log
from meshnode.store.sqlite import meta
from meshnode.store.sqlite.database import Tx
from meshnode.tables.definitions.mesh_schema import MeshTable

_KEY: Final = "former_births_{}"


def save(tx: Tx, table_no: int, births: dict[int, int]) -> None:
    """Keep the time of each later insert, by id. A table that has joined before without a match keeps those too."""
    meta.write(tx, _KEY.format(table_no), msgspec.msgpack.encode(load(tx, table_no) | births))


def load(tx: Tx, table_no: int) -> dict[int, int]:
    data = meta.read(tx, _KEY.format(table_no))
    return {} if data is None else msgspec.msgpack.decode(data, type=dict[int, int])


def remove(tx: Tx, table_no: int) -> None:
    meta.remove(tx, _KEY.format(table_no))


def is_seeded(tx: Tx, defined: MeshTable, table_no: int, key: bytes) -> bool:
    events = [event for _, event in event_log.of_row(tx, table_no, key)]
    return bool(events) and defined.came_with_migration(events[0].rank)
