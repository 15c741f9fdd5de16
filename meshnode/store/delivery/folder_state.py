"""What this device has written to the sync folder for each peer, and read from it (protocol §8.13)."""

import msgspec

from meshnode.store.delivery import bundles
from meshnode.store.delivery.backlog import Allows, acknowledged, count_unacknowledged
from meshnode.store.sqlite import meta
from meshnode.store.sqlite.database import Tx


class FolderState(msgspec.Struct, frozen=True):
    """The exchange with one peer. If it is lost, files are read and written again."""

    written: int = 0  # sequence number of our latest bundle
    epoch: bytes = b""  # of that bundle
    summary: bytes = b""  # digest of its requests and settings
    awaits_reply: bool = False  # that bundle asks for a reply
    lacks_blobs: bool = False  # some blobs for the peer are not in the folder
    read: int = 0  # sequence number of the peer's latest bundle that was imported
    read_by_peer: int = 0  # sequence number of our latest bundle that the peer has imported
    owes_reply: bool = False  # the peer has asked for a reply, which is not written yet
    has_gap: bool = False  # the peer's bundle builds on events that are missing here
    vanished: int = 0  # sequence number of our first bundle that went missing, as when its drive was unmounted


def read(tx: Tx, peer: bytes) -> FolderState:
    """Return the stored state, or the initial one if it is missing or unreadable."""
    try:
        return msgspec.json.decode(meta.read(tx, _name(peer)) or b"{}", type=FolderState)
    except msgspec.DecodeError, TypeError:
        return FolderState()


def write(tx: Tx, peer: bytes, state: FolderState) -> None:
    meta.write(tx, _name(peer), msgspec.json.encode(state))


def covers_backlog(tx: Tx, peer: bytes, allows: Allows, now_ms: int) -> bool:
    """Return whether our latest bundle in the folder has every event and record that the peer may lack."""
    epoch = read(tx, peer).epoch  # the id of that bundle, if one was written
    bundle = bundles.find(tx, epoch) if epoch else None
    if bundle is None:
        return False
    _, confirmed = acknowledged(tx, peer)
    if min(confirmed.cursors) < bundle.start:  # the peer may lack events from before the bundle
        return False
    return not count_unacknowledged(tx, peer, allows, now_ms, (bundle.cursor, bundle.record_cursor))


def _name(peer: bytes) -> str:
    return f"folder:{peer.hex()}"
