"""A running node automatically purges a retired member's writes after the cutoff (protocol §9)."""

from pathlib import Path

import pytest
from support.nodes import TABLE, add_notes, loopback, note, until
from support.records import site_key

from meshnode import Node
from meshnode.engine.apply.commit import commit_events
from meshnode.engine.members import purge
from meshnode.engine.members.authority import issue_retirement, issue_vouch
from meshnode.model.event import author_event
from meshnode.model.hlc import Hlc
from meshnode.model.scope import Scope
from meshnode.runtime.engine import Engine
from meshnode.runtime.storage import wall_ms

pytestmark = pytest.mark.slow

MEMBER = site_key(2)
EVENTS = 1500


def admit_and_write(engine: Engine) -> None:
    """Admit a member that overwrites existing rows and adds new ones."""
    context = engine.context
    context.transact(lambda tx: issue_vouch(context, tx, MEMBER.public_key, "another device"))
    now = wall_ms()
    events = [
        author_event(
            MEMBER,
            context.mesh_id,
            schema="main",
            table=TABLE,
            row_key={"id": f"n{number:06}"},
            columns={"title": "by the member"},
            hlc=Hlc(now + number, 0),
        ).data
        for number in range(EVENTS)
    ]
    checked = engine.verify(events)
    context.transact(
        lambda tx: commit_events(context, tx, checked, author_stream=True, scope=Scope(), peer=MEMBER.site)
    )


def retire(engine: Engine) -> None:
    context = engine.context
    context.transact(lambda tx: issue_retirement(context, tx, MEMBER.site, cutoff=Hlc(1, 0)))


async def kinds(node: Node) -> set[str]:
    return {notice.kind for notice in (await node.status()).notices}


@pytest.mark.parametrize("restarted", [False, True])
async def test_a_purge_is_reported_and_finishes_automatically(
    restarted: bool, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(purge, "STEPS_AT_ONCE", 0)

    async with Node(tmp_path / "n", config=loopback()) as node:
        await add_notes(node)
        await node.import_rows(TABLE, [note(number, "mine") for number in range(10)])
        before = await node.digest()
        await node.storage.write(admit_and_write)
        assert len(await node.rows(TABLE, limit=1000)) == 1000
        if restarted:
            monkeypatch.setattr(node.storage, "_follow_schema", lambda *_: None)  # stop before the purge continues
        await node.storage.write(retire)
        if restarted:
            assert purge.TAKING_BACK in await kinds(node)
            assert await node.digest() != before
        else:
            await until(node, lambda: done(node))
            assert await node.digest() == before
    async with Node(tmp_path / "n", config=loopback()) as node:
        await until(node, lambda: done(node))
        assert await node.digest() == before
        assert (await node.check()).differences == []


async def done(node: Node) -> bool:
    found = await kinds(node)
    return "taken-back" in found and purge.TAKING_BACK not in found
