"""Store the progress of catch-ups that send current state before history, in both directions (protocol §25)."""

from typing import Final

import msgspec

from meshnode.model.hlc import ZERO, Hlc
from meshnode.store.sqlite import meta
from meshnode.store.sqlite.database import Tx
from meshnode.wire.frames import Phase

# Prefixes of names in `meshnode_meta`; the peer's site id follows.
_SENDING: Final = "catch_up_to_"
_RECEIVING: Final = "catch_up_from_"


class Sending(msgspec.Struct, frozen=True):
    """A catch-up that this node sends. No cursor depends on it, so losing it loses no event."""

    sent_to: int  # the log position up to which current state was acknowledged
    start: int  # the stream's lower cursor at the beginning
    last: int = 0  # the log position as of which the state is current
    until: Hlc = ZERO  # the clock at that position
    sent: int = 0  # events of current state that were acknowledged
    state_sent: bool = False
    refused: bool = False  # the peer rejected or dropped some of them
    omits: bool = False  # the peer asked for no history
    is_partial: bool = False  # the state was read while this node had only part of a changeset or of another state


class Receiving(msgspec.Struct, frozen=True):
    epoch: bytes  # of the frame that reported the phase
    phase: Phase


def sending(tx: Tx, peer: bytes) -> Sending | None:
    return _decode(meta.read(tx, _SENDING + peer.hex()), Sending)


def save_sending(tx: Tx, peer: bytes, progress: Sending | None) -> None:
    _save(tx, _SENDING + peer.hex(), progress)


def receiving(tx: Tx, peer: bytes) -> Receiving | None:
    return _decode(meta.read(tx, _RECEIVING + peer.hex()), Receiving)


def all_receiving(tx: Tx) -> dict[bytes, Receiving]:
    rows = tx.execute("SELECT name, value FROM meshnode_meta WHERE name GLOB ? ORDER BY name", (f"{_RECEIVING}*",))
    found = ((name.removeprefix(_RECEIVING), _decode(value, Receiving)) for name, value in rows)
    return {bytes.fromhex(peer): progress for peer, progress in found if progress is not None}


def save_receiving(tx: Tx, peer: bytes, progress: Receiving | None) -> None:
    _save(tx, _RECEIVING + peer.hex(), progress)


def _save(tx: Tx, name: str, progress: Sending | Receiving | None) -> None:
    if progress is None:
        meta.remove(tx, name)
    else:
        meta.write(tx, name, msgspec.msgpack.encode(progress))


def _decode[T](stored: object, kind: type[T]) -> T | None:
    """Decode stored progress, or return None if there is none or it is damaged."""
    try:
        return msgspec.msgpack.decode(stored, type=kind) if isinstance(stored, bytes) else None
    except msgspec.DecodeError:
        return None  # the stream goes on in log order
