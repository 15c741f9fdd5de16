"""Probes that query the node, or its store, about peers, tables, streams and versions."""

from __future__ import annotations

import asyncio
import platform
import sqlite3
from collections.abc import Sequence
from importlib.metadata import PackageNotFoundError, version

from meshnode.api.views.common import ConflictCounts, NoticeView
from meshnode.api.views.replication import SyncStateView
from meshnode.features.doctor.context import DiagnosticContext
from meshnode.features.doctor.mesh import ClockFacts, LinkFacts, MembershipFacts, Reachability
from meshnode.features.doctor.rows import DRIFT, TableFacts
from meshnode.features.doctor.software import VersionFacts
from meshnode.model.verdict import UNRESOLVED_KEY

PACKAGES = ("aioquic", "zeroconf", "PyNaCl", "cryptography", "cbor2", "blake3", "pycose", "starlette", "uvicorn")


async def probe_clock(context: DiagnosticContext) -> ClockFacts:
    """Read the local clocks and the peers' offsets."""
    status = await context.require_node.status()
    return ClockFacts(context.now_ms, status.hlc[0], tuple(status.peers))


async def probe_links(context: DiagnosticContext) -> LinkFacts:
    """Read each peer's connection and dial state."""
    status = await context.require_node.status()
    if not context.running:
        others = [Reachability(peer.name, False, "") for peer in status.peers if not peer.retired]
        return LinkFacts(False, members=tuple(others))
    found = await context.require_node.discover(seconds=0)
    relays = {peer.short: peer.via for peer in status.peers if not peer.behind and not peer.ahead}
    return LinkFacts(
        True,
        status.online,
        tuple(
            Reachability(f"{m.name} ({m.short})", m.linked, m.dial.why, relays.get(m.short, ""))
            for m in found.members
            if not m.retired
        ),
        tuple(Reachability(peer.address, peer.dial.state == "linked", peer.dial.why) for peer in found.peers),
        status.retired,
    )


async def probe_membership(context: DiagnosticContext) -> MembershipFacts:
    """Read the members and invites."""
    status = await context.require_node.status()
    return MembershipFacts(
        tuple(await context.require_node.members()),
        status.expired_invites,
        status.open_invites,
        tuple(each.short for each in status.asking),
    )


async def probe_tables(context: DiagnosticContext) -> TableFacts:
    """Read the registered tables and the events held for missing ones."""
    status = await context.require_node.status()
    return TableFacts(
        tuple(await context.require_node.tables()),
        tuple(notice for notice in status.notices if notice.kind == DRIFT),
        tuple(notice for notice in status.notices if notice.kind == UNRESOLVED_KEY),
        status.waiting,
        tuple(status.lagging),
        context.now_ms,
    )


async def probe_conflicts(context: DiagnosticContext) -> ConflictCounts:
    """Count unresolved conflicts."""
    return (await context.require_node.status()).conflicts


async def probe_streams(context: DiagnosticContext) -> Sequence[SyncStateView]:
    """Read the delivery state for each active member."""
    status = await context.require_node.status()
    retired = {peer.site for peer in status.peers if peer.retired}
    return [state for state in await context.require_node.sync_state() if state.site not in retired]


async def probe_notices(context: DiagnosticContext) -> Sequence[NoticeView]:
    """Read the unacknowledged notices."""
    return (await context.require_node.status()).notices


async def probe_versions(context: DiagnosticContext) -> VersionFacts:
    """Read the software versions of this process."""
    sqlite = sqlite3 if context.file is None else context.file.sqlite
    major, minor, patch = platform.python_version_tuple()
    return VersionFacts(
        (int(major), int(minor), int("".join(filter(str.isdigit, patch)) or 0)),
        sqlite.sqlite_version_info,
        version("meshnode"),
        await asyncio.to_thread(lambda: tuple((name, _version(name)) for name in PACKAGES)),
        bool(context.config.database),
    )


def _version(name: str) -> str:
    try:
        return version(name)
    except PackageNotFoundError:
        return ""
