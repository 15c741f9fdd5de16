"""Store each side of a file again for a new member, which gets no content from before its admission (protocol §29).

Any writer that has the content can do so, even without the file.
"""

from functools import partial

from meshnode.app_files.whole_files import version_table, writing
from meshnode.app_files.whole_files.pages import Progress
from meshnode.app_files.whole_files.versions import Graph, Stored, Version
from meshnode.engine.apply.local_writes import may_write
from meshnode.engine.core.context import Context
from meshnode.model.blobs import Blob
from meshnode.model.hlc import Hlc
from meshnode.runtime.runtime import Runtime
from meshnode.store.sqlite.database import Tx


def is_inviter(context: Context) -> bool:
    """Return whether this device admitted the newest member."""
    admitted_at = context.membership.last_admission()
    newest = (each for each in context.membership.members() if each.admitted_at == admitted_at)
    return any(each.vouched_by == context.site for each in newest)


def due(context: Context, graph: Graph) -> list[Stored]:
    """Return the sides that the newest member cannot get, and that this device can store again for it."""
    admitted_at = context.membership.last_admission()
    now = max(context.clock, Hlc(context.env.wall_ms(), 0))
    if not may_write(context) or now < admitted_at:  # with a slow clock, the copy would be dated too early as well
        return []
    found = []
    for version, *_ in graph.sides:
        chain, stored = graph.chain_of(version), graph.stored(version)
        if chain and stored and min(each.hlc for each in chain) <= admitted_at:
            found.append(stored)
    return found


async def add_copies(runtime: Runtime, schema: str, progress: Progress) -> None:
    storage = runtime.storage
    table = await storage.read(partial(version_table.read, schema=schema))
    for stored in due(storage.engine.context, table.graph):
        snapshot = await writing.store_snapshot(storage, runtime.home.path, stored, progress)
        await runtime.transact(partial(_add_if_due, schema, stored.version, snapshot), rows_of=())


def _add_if_due(schema: str, version: Version, snapshot: Blob, context: Context, tx: Tx) -> None:
    """Add a copy, unless a newer version or another device's copy has arrived meanwhile."""
    if any(each.version == version for each in due(context, version_table.read(tx, schema).graph)):
        writing.add_copy(context, tx, schema, version, snapshot)
