"""Choose the versions to keep. Importing this does not load the engine.

The version table keeps only the latest, and any member prunes it for the whole mesh. Each device therefore *pins* its
own history: a pin names a version's blobs, and keeps them from being collected. Pins thin out with age.
"""

import math
from collections.abc import Iterable, Sequence
from itertools import chain, pairwise
from typing import Final

import msgspec
from msgspec.structs import replace

from meshnode.app_files.whole_files import state, version_table
from meshnode.app_files.whole_files.versions import (
    Graph,
    Stored,
    Version,
    before_plain_edits,
    common_ancestor,
    line_of,
    sides_before,
)
from meshnode.limits import MIB
from meshnode.model.blobs import Blob
from meshnode.model.hlc import Hlc
from meshnode.model.membership import Membership
from meshnode.store.blobs import settings
from meshnode.store.sqlite import meta
from meshnode.store.sqlite.database import Tx
from meshnode.store.tables import whole_files

KEPT_VERSIONS: Final = 20  # of the latest versions, of the decided conflicts, and of those before a table was halved
LEAST_BUDGET: Final = 1024 * MIB
BUDGET_COPIES: Final = 8  # the budget as a multiple of the largest version

_MINUTE, _HOUR, _DAY = 60_000, 3_600_000, 86_400_000
# The last version of each interval is kept up to an age. The first entries are the last to give way to the budget.
_INTERVALS: Final = ((_DAY, 30 * _DAY), (_HOUR, 2 * _DAY), (7 * _DAY, math.inf), (_MINUTE, _HOUR))


def budget(tx: Tx, versions: Iterable[Version]) -> int:
    """Return how many bytes the versions of one unit may take. Under a quota, room remains for the next to arrive."""
    wanted = max([LEAST_BUDGET, *(BUDGET_COPIES * each.record.content.size for each in versions)])
    quota = settings.read(tx).quota_bytes
    return min(wanted, quota // (2 * max(len(whole_files.version_tables(tx)), 1))) if quota else wanted


def unneeded(graph: Graph, budget_bytes: int) -> list[Version]:
    """Return the rows that no head needs, nor one of the latest versions that fit into half of the budget."""
    chains = {each.id: graph.chain_of(each) or [each] for each in (*graph.heads, *graph.versions[:KEPT_VERSIONS])}
    wanted = [Stored.of(each, chains[each.id]) for each in graph.versions if each.id in chains]
    kept = _fitting([each for each in wanted if each.version in graph.heads], wanted, budget_bytes // 2)
    needed = {row.id for each in kept for row in (each.version, *chains[each.version.id])}
    return [each for each in graph.rows if each.id not in needed]


def kept(tx: Tx, table: version_table.VersionTable) -> dict[str, Stored]:
    """Return the versions whose content this device has, by id and newest first."""
    pins = meta.read_records(tx, Stored, whole_files.pin_key(table.schema)).values()
    found = [*pins, *filter(None, map(table.graph.stored, table.graph.versions))]
    return {each.version.id: each for each in sorted(found, key=lambda each: each.version.order, reverse=True)}


def pin(tx: Tx, schema: str, in_use: Iterable[Version | None], membership: Membership, now_ms: int) -> None:
    """Renew the pins. The heads and the versions that are `in_use` are kept whatever they cost."""
    table = version_table.read(tx, schema)
    known = {key: each for key, each in kept(tx, table).items() if not is_revoked(each.version, membership)}
    versions, heads = [each.version for each in known.values()], table.graph.heads
    fork = common_ancestor(heads, versions)[0] if len(heads) > 1 else None
    # The latest take their space anyway, for as long as they have rows.
    required = filter(None, (*heads, *in_use, fork, *table.graph.versions[:KEPT_VERSIONS]))
    wanted = [known[each.id] for each in worth_keeping(versions, now_ms)]
    chosen = _fitting([known[each.id] for each in required if each.id in known], wanted, budget(tx, versions))
    before = meta.read_records(tx, Stored, whole_files.pin_key(schema))
    after = {whole_files.pin_key(schema, each.version.id): each for each in chosen}
    for key in before.keys() - after.keys():
        meta.remove(tx, key)
    for key in after.keys() - before.keys():
        meta.write(tx, key, msgspec.msgpack.encode(after[key]))


def unpublish_kept(tx: Tx, former: bytes, membership: Membership) -> None:
    """Turn the versions that this device wrote as the retired site `former` back into edits of their files."""
    for file in whole_files.read_all(tx):
        known = state.load(tx, file)
        if (base := known.base) and base.site == former and membership.is_kept_by_author(former, Hlc(*base.hlc)):
            versions = (each.version for each in kept(tx, version_table.read(tx, file.schema)).values())
            accepted = (each for each in versions if base.descends_from(each) and not is_revoked(each, membership))
            state.save(tx, file, replace(known, base=next(accepted, None)))


def is_revoked(version: Version, membership: Membership) -> bool:
    """Return whether a version's author has been retired as of an earlier time, which undoes the version."""
    has_cutoff = membership.retired(version.site) is not None
    return has_cutoff and membership.judge(version.site, Hlc(*version.hlc)) is not None


def worth_keeping(versions: Sequence[Version], now_ms: int) -> list[Version]:
    """Choose among versions, which come newest first. Return the most valuable first."""
    lines = [line_of(side[0], versions) for side in Graph(versions).sides]
    tips = [each for each in versions if not any(other.descends_from(each) for other in versions)]  # the overruled too
    steps = (step for line in lines for step in pairwise(line))
    # The later of each pair shows that the earlier is worth keeping.
    halvings = [(old, new) for new, old in steps if any(new.record.content.halved_since(old.record.content))]
    wanted = [*tips[:KEPT_VERSIONS], *chain(*halvings[:KEPT_VERSIONS]), *versions[-1:]]
    # A decided conflict is listed for as long as its decision and both sides are kept.
    for decision in [each for each in versions if each.record.cause == "decision"][:KEPT_VERSIONS]:
        wanted += [decision, *(side[0] for side in sides_before(decision, versions))]
    wanted += [before_plain_edits(old, versions) for old, _ in halvings[:KEPT_VERSIONS]]
    wanted += [each for each in versions if each.record.parent is None]  # as a device adopted it
    for interval, age in _INTERVALS:
        for line in lines:
            last_of = {each.record.time_ms // interval: each for each in reversed(line)}
            recent = sum(number * interval >= now_ms - age for number in last_of)
            wanted += list(reversed(last_of.values()))[: recent + 1]  # one more was current when that time began
    return wanted


def _fitting(required: Sequence[Stored], wanted: Sequence[Stored], room: int) -> list[Stored]:
    """Return the required versions, and each wanted one that still fits. Versions share most of their blobs."""
    chosen, blobs = [], set[Blob]()
    for number, each in enumerate((*required, *wanted)):
        cost = sum(blob.size for blob in set(each.blobs) - blobs)
        if number < len(required) or cost <= max(room, 0):
            chosen.append(each)
            blobs.update(each.blobs)
            room -= cost
    return chosen
