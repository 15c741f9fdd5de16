"""How a device that has left tells the others. They refuse its bundles, so the proof has its own file."""

from __future__ import annotations

from functools import partial

from meshnode.engine.members.membership import accept_retirement_untrusted, load_retirement_proof
from meshnode.errors import MalformedError
from meshnode.features.bundles.bundle_format import decode_part_untrusted
from meshnode.features.folder.channel import RETIREMENT_NAME, Channel
from meshnode.limits import INTRODUCE_BYTES
from meshnode.runtime.runtime import Runtime
from meshnode.util.tasks import run_in_thread_shielded as in_thread
from meshnode.wire.frames import Introduce, encode_frame


async def write_retirement(runtime: Runtime, channel: Channel) -> None:
    """Write the records that retire this device, unless the channel has them."""
    if await in_thread(partial(channel.is_intact, RETIREMENT_NAME)):
        return
    proof = await runtime.storage.transact(lambda context, tx: load_retirement_proof(context, tx, context.site))
    async with channel.create(RETIREMENT_NAME) as file:
        await in_thread(partial(file.write, encode_frame(Introduce(tuple(proof)))))
        await in_thread(file.commit)


async def read_retirement(runtime: Runtime, channel: Channel, peer: bytes) -> bool:
    """Store the channel's records if they retire its writer. Return whether they do."""
    async with channel.open(RETIREMENT_NAME) as file:
        frame = decode_part_untrusted(await in_thread(partial(file.read, INTRODUCE_BYTES)))
    if not isinstance(frame, Introduce):
        raise MalformedError("a retirement file has no records")
    accept = partial(accept_retirement_untrusted, records=frame.records, site=peer, peer=peer)
    is_retired = await runtime.storage.transact(accept, peer)
    if is_retired:
        await runtime.peers.membership_changed()
        runtime.peers.log_grew()  # pass the records on to the connected peers
    return is_retired
