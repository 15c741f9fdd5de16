"""Check each "up to date" in a status against the notes in the two devices' files."""

import sqlite3
from contextlib import closing

from support.whole_files import eventually

from meshnode.api.states import UP_TO_DATE


async def check_good_states(device, other, delivered=()):
    """Return whether the device calls anything up to date. It has received a version with the `delivered` notes.

    The other device's application must be idle. Raises AssertionError.
    """
    status = await _status_once_delivered(device, other)
    (file,), (peer,) = status.files, status.peers
    own_states = [name for name, each in (("node", status), ("file", file)) if each.state == UP_TO_DATE]
    all_states = own_states + ["peer"] * (peer.state == UP_TO_DATE)
    if not all_states:  # reading the file now could roll back a transaction, or end a crash's effects
        return False
    shown = _notes(device)
    unsent, lacking = shown - _notes(other), {*delivered} - shown
    assert not unsent, f"{all_states} are up to date with the unsent {unsent}"
    assert not (own_states and lacking), f"{own_states} are up to date without the received {lacking}"
    return True


async def _status_once_delivered(device, other):
    """Let all that is on its way arrive, since it would hide a false state behind "syncing"."""
    for each in (device, other):
        await each.node._services.status.publish_states()

    async def is_delivered():
        return all([(await each.node.peers())[0].is_delivered for each in (device, other)])

    await eventually(is_delivered)
    return await device.node.status()


def _notes(device):
    with closing(sqlite3.connect(f"file:{device.path}?mode=rw", uri=True, timeout=0)) as db:
        return {body for (body,) in db.execute("SELECT body FROM note")}
