"""`Node.join` merges two devices that were used apart."""

import asyncio
from dataclasses import dataclass, replace
from pathlib import Path

import pytest
from support.attached import attached
from support.nodes import PATIENCE_S, TABLE, changes_until, until
from support.separate import invite, separate, synced, titles, write
from support.waiting import moment

import meshnode
from meshnode import BlockingNode, Node
from meshnode.control.server import ControlServer
from meshnode.errors import BusyError, ClosedError, InviteError, MembershipError, PairingError, UsageError
from meshnode.home.database_file import is_encrypted
from meshnode.home.directory import Home
from meshnode.mesh.pairing.invite_format import parse_invite_untrusted
from meshnode.recovery.identity.renewal import renew
from meshnode.runtime.storage import wall_ms

pytestmark = pytest.mark.slow


@dataclass
class Note:
    id: str
    title: str | None = None
    body: str | None = None


async def test_rows_of_both_sides_survive_and_the_newer_cell_wins(tmp_path: Path) -> None:
    async with separate(tmp_path / "a") as a, separate(tmp_path / "b") as b:
        await write(a, only_a="a", b_wins="a", deleted="a")
        await write(b, only_b="draft", a_wins="b", deleted="b")
        await moment()
        await write(a, a_wins="a")
        await write(b, only_b="b", b_wins="b")
        await b.remove(TABLE, {"id": "deleted"})
        before = await b.status()

        joined = await b.join(await invite(a))

        await synced(a, b)
        assert await titles(a) == await titles(b) == {"only_a": "a", "only_b": "b", "a_wins": "a", "b_wins": "b"}
        for node in (a, b):
            sides = {each.key["id"]: (each.ours.value, each.theirs.value) for each in await node.conflicts()}
            assert sides.keys() == {"a_wins", "b_wins", "deleted"}
            assert set(sides["a_wins"]) == set(sides["b_wins"]) == {"a", "b"}
        assert (joined.site, joined.mesh_tag) == (before.site, (await a.status()).mesh_tag)
        assert not (await a.verify("b")).fault
        assert not b.home.recovery_key_path.exists()
    meshnode.restore(joined.backup, tmp_path / "restored")
    async with separate(tmp_path / "restored") as restored:
        assert (await restored.status()).mesh_tag == before.mesh_tag
        assert await titles(restored) == {"only_b": "b", "a_wins": "b", "b_wins": "b"}
        await write(restored, again="b")
        async with separate(tmp_path / "a") as a:  # the site has been in this mesh before
            await restored.join(await invite(a))
            await synced(a, restored)
            assert await titles(a) == await titles(restored)
            assert len(await titles(a)) == 5


async def test_only_winning_cells_are_signed_at_their_times_in_order(tmp_path: Path) -> None:
    async with separate(tmp_path / "a") as a, separate(tmp_path / "b") as b:
        await write(b, gone="secret", edited="secret")
        await b.put(TABLE, {"id": "edited"}, {"title": "secret", "body": "kept"})
        await moment()
        await write(b, edited="new")
        await b.remove(TABLE, {"id": "gone"})
        sql = "SELECT physical, logical, event FROM meshnode_log ORDER BY position"
        before = await b.storage.read(lambda tx: tx.execute(sql).fetchall())
        await b.set_online(False)

        await b.join(await invite(a))

        after = await b.storage.read(lambda tx: tx.execute(sql).fetchall())
        assert [row[:2] for row in after] == [row[:2] for row in before[2:]]
        assert not any(b"secret" in row[2] for row in after)
        await b.set_online(True)
        await synced(a, b)
        assert [row.columns for row in await a.rows(TABLE)] == [{"title": "new", "body": "kept"}]


async def test_handles_subscriptions_and_attached_apps_continue(tmp_path: Path) -> None:
    async with separate(tmp_path / "a") as a, separate(tmp_path / "b") as b, ControlServer(b, b.home):
        await write(a, from_a="a")
        await write(b, from_b="b")
        notes = b.table(TABLE, Note)
        following = asyncio.create_task(changes_until(b, "from_a", since=0))
        live = b.live("SELECT * FROM notes", row=Note)
        assert [each.id for each in await anext(live)] == ["from_b"]
        async with attached(tmp_path, b.home.path, "main") as app, asyncio.timeout(PATIENCE_S):
            copy = app.live("SELECT * FROM notes", row=Note)
            await b.join(await invite(a))

            assert [each.key["id"] for each in await following] == ["from_b", "from_a"]
            for rows in (live, copy):
                while len(await anext(rows)) < 2:
                    pass
        await notes.upsert(Note("after", "b"))
        await synced(a, b)
        assert await titles(a) == {"from_a": "a", "from_b": "b", "after": "b"}


async def test_writes_during_the_merge_are_kept(tmp_path: Path) -> None:
    async with separate(tmp_path / "a") as a, separate(tmp_path / "b") as b:
        await write(b, first="b")
        joining, written = asyncio.create_task(b.join(await invite(a))), 1
        while not joining.done():
            await b.put(TABLE, {"id": str(written)}, {"title": "b"})
            written += 1
        await joining
        await synced(a, b)
        assert (await a.tables())[0].rows == written
        assert await a.digest(TABLE) == await b.digest(TABLE)


def test_a_blocking_node_joins_and_open_merges_a_used_home(tmp_path: Path) -> None:
    def opened(name: str, invite: str = "") -> BlockingNode:
        return BlockingNode.open(tmp_path / name, name=name, listen="127.0.0.1", mdns_enabled=False, invite=invite)

    with opened("a") as a:
        with opened("c") as c:
            c.run(lambda node: write(node, c="c"))
        with opened("b") as b, opened("c", a.invite().invite) as c:
            b.run(lambda node: write(node, b="b"))
            b.join(a.invite().invite)
            for node in (b, c):
                node.wait_synced("a", timeout_s=PATIENCE_S)
            assert a.run(titles) == {"b": "b", "c": "c"}


async def test_evicted_private_raw_and_renamed_tables_of_an_encrypted_home(tmp_path: Path) -> None:
    home = Home(tmp_path / "b", passphrase="correct horse", encrypt=True)
    async with separate(tmp_path / "a") as a, separate(home) as b:
        await write(a, old_a="a")
        await write(b, old_b="b", gone="b")
        await b.remove(TABLE, {"id": "gone"})
        for table in ("private", "raw", "renamed"):
            await b.add_table(table, {"id": "TEXT"}, {"name": "TEXT"}, table_class=table.replace("renamed", "shared"))
            await b.put(table, {"id": "1"}, {"name": table})
        await b.alter_table("renamed", rename_columns={"name": "title"})
        await moment()
        await b.evict(TABLE, before_ms=wall_ms(), everything=True)

        joined = await b.join(await invite(a))

        await synced(a, b)
        assert await titles(a) == await titles(b) == {"old_a": "a", "old_b": "b"}
        assert {each.table for each in await a.tables()} == {TABLE, "renamed"}
        assert await titles(a, "renamed") == {"1": "renamed"}
        assert (await a.show_table("renamed")).definition == (await b.show_table("renamed")).definition
        for table in ("private", "raw"):
            assert [row.columns for row in await b.rows(table)] == [{"name": table}]
    assert is_encrypted(home.database_path)
    assert b"renamed" not in Path(joined.backup).read_bytes()  # noqa: ASYNC240


async def test_other_members_need_confirmation_and_their_writes_come_along(tmp_path: Path) -> None:
    large = "c" * 100_000
    async with (
        separate(tmp_path / "a") as a,
        separate(tmp_path / "b", auto_create_tables=False) as b,
        separate(tmp_path / "c", invite=await invite(b)) as c,
    ):
        await b.set_online(False)
        await write(c, contested=large)
        await c.add_table("held", {"id": "TEXT"}, {"title": "TEXT"})
        await c.put("held", {"id": "1"}, {"title": "c"})
        await c.alter_table(TABLE, add_columns={"ignored": "TEXT"})
        await c.put(TABLE, {"id": "wide"}, {"title": "c", "ignored": "c"})
        await moment()
        await write(b, contested="b")
        await b.set_online(True)
        await until(b, lambda: has_row(b, "wide"))
        text = await invite(a)
        with pytest.raises(UsageError, match=r"other devices \('c'\).*no longer sync.*leave_members"):
            await b.join(text)

        await b.join(text, leave_members=True)

        assert {each.name for each in await b.members()} == {"a", "b"}
        (conflict,) = await b.conflicts()
        await b.resolve_conflict(conflict.id, prefer=conflict.theirs.site)
        await b.add_table("held", {"id": "TEXT"}, {"title": "TEXT"})
        await b.alter_table(TABLE, add_columns={"ignored": "TEXT"})
        await synced(a, b)
        assert await titles(a) == {"contested": large, "wide": "c"}
        assert await titles(a, "held") == await titles(b, "held") == {"1": "c"}
        assert await b.get(TABLE, {"id": "wide"}) == await c.get(TABLE, {"id": "wide"})

        await write(c, late="c")
        await c.join(await invite(a), leave_members=True)
        await c.wait_synced("a", timeout_s=PATIENCE_S)
        assert await titles(a) == await titles(c) == {"contested": large, "wide": "c", "late": "c"}


async def has_row(node: Node, key: str) -> bool:
    return await node.get(TABLE, {"id": key}) is not None


async def test_a_refused_pairing_changes_nothing(tmp_path: Path) -> None:
    async with separate(tmp_path / "a") as a, separate(tmp_path / "b") as b:
        await write(b, kept="b")
        text, files, tag = await invite(a), sorted(b.home.path.iterdir()), (await b.status()).mesh_tag
        good = parse_invite_untrusted(text)
        for bad, error, message in (
            (replace(good, secret=bytes(16)).text(), PairingError, "refused"),
            (replace(good, expires_ms=1).text(), PairingError, "expired"),
            (text[:-5], InviteError, "mistyped"),
            (await invite(b), UsageError, "created by this device"),
        ):
            with pytest.raises(error, match=message):
                await b.join(bad)
        with pytest.raises(UsageError, match="--merge"):
            await b.join(text, merge=False)
        with pytest.raises(UsageError, match="join --merge"):
            await renew(b.home, text)
        assert (sorted(b.home.path.iterdir()), (await b.status()).mesh_tag) == (files, tag)

        await a.vouch(b.home.site_key().public_key.hex(), name="b")
        await a.set_role("b", "reader")
        with pytest.raises(MembershipError, match="reader"):
            await b.join(text)
        assert (await b.status()).mesh_tag == tag
        assert b.home.recovery_key_path.exists()
        await write(b, more="b")

        await a.set_role("b", "member")
        await b.join(text)
        await synced(a, b)
        assert await titles(a) == {"kept": "b", "more": "b"}
        assert (await b.join(text)).backup == ""  # repeating it has no effect


async def test_closing_the_node_ends_a_join_that_waits_for_approval(tmp_path: Path) -> None:
    async with separate(tmp_path / "a") as a, separate(tmp_path / "b") as b:
        made = await a.invite(confirm=True)
        joining = asyncio.create_task(b.join(made.invite))
        assert (await a.invited(made.id, timeout_s=PATIENCE_S)).state == "asks"
        assert (await b.join_status()).phase == "pairing"
        with pytest.raises(BusyError, match="already joining"):
            await b.join(made.invite)
        await b.close()
        with pytest.raises(ClosedError):
            await joining


async def test_pairing_by_name_fails_at_once_without_mdns(tmp_path: Path) -> None:
    async with separate(tmp_path / "b") as b, asyncio.timeout(PATIENCE_S):
        with pytest.raises(PairingError, match="`mdns_enabled` is off"):
            await b.pair("desk", timeout_s=1e9)
