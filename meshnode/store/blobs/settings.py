"""The stored copy of the settings for blobs, and the quota check."""

from collections.abc import Collection
from typing import Final

import msgspec

from meshnode.errors import NoRoomError
from meshnode.limits import MIB
from meshnode.model.scope import Scope
from meshnode.store.sqlite import meta
from meshnode.store.sqlite.database import Tx

_KEY: Final = "blob_settings"


class BlobSettings(msgspec.Struct, frozen=True):
    """How much content this node stores, and which it downloads only when asked."""

    quota_bytes: int = 0  # 0: no quota
    on_demand: tuple[str, ...] = ()  # scope patterns; empty matches no table

    def is_on_demand(self, schema: str, table: str) -> bool:
        return bool(self.on_demand) and Scope(self.on_demand).contains(schema, table)


def read(tx: Tx) -> BlobSettings:
    """Return the settings. Unreadable ones count as the defaults until the next start writes them again."""
    try:
        return msgspec.json.decode(meta.read(tx, _KEY) or b"{}", type=BlobSettings)
    except msgspec.DecodeError, TypeError:
        return BlobSettings()


def write(tx: Tx, settings: BlobSettings) -> None:
    if read(tx) != settings:
        meta.write(tx, _KEY, msgspec.json.encode(settings))
        tx.blobs_touched = True  # the settings decide which blobs are downloaded


def used_bytes(tx: Tx) -> int:
    """Return the size of the stored blobs. One that is being downloaded counts in full."""
    sql = (
        "SELECT total(size) FROM meshnode_blobs AS blob"
        " WHERE EXISTS (SELECT 1 FROM meshnode_blob_chunks WHERE blob_no = blob.no)"
    )
    return int(tx.execute(sql).fetchone()[0])


def unstarted_bytes(tx: Tx, numbers: Collection[int]) -> int:
    """Return the size of those of these blobs that `used_bytes` does not count yet."""
    sql = (
        f"SELECT total(size) FROM meshnode_blobs AS blob WHERE no IN ({', '.join(map(str, numbers))})"  # noqa: S608
        " AND NOT EXISTS (SELECT 1 FROM meshnode_blob_chunks WHERE blob_no = blob.no)"
    )
    return int(tx.execute(sql).fetchone()[0])


def check_quota(tx: Tx, size: int) -> None:
    quota = read(tx).quota_bytes
    if quota and (used := used_bytes(tx)) + size > quota:
        raise NoRoomError(
            f"{size:,} more bytes would exceed the blob quota of {quota // MIB:,} MiB, of which {used:,} bytes are "
            "used: raise the setting `blob_quota_mib`, or delete rows and run `meshnode compact`"
        )
