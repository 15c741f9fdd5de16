"""`join` and `pair` on a home that is already in use."""

import asyncio
from pathlib import Path

import pytest
from support.command import meshnode
from support.nodes import PATIENCE_S, until
from support.separate import invite, separate, synced, titles, write
from support.terminal import at_terminal

from meshnode.control.server import ControlServer
from meshnode.home.key_file import is_protected

pytestmark = pytest.mark.slow


async def test_a_stopped_home_needs_merge_only_if_it_has_rows(tmp_path: Path) -> None:
    async with separate(tmp_path / "empty"), separate(tmp_path / "b") as b:
        await write(b, kept="b")
    async with separate(tmp_path / "a") as a:
        text = await invite(a)
        refused = await meshnode("join", text, "--yes", home=tmp_path / "b")
        assert (refused.code, "pass --merge" in refused.err) == (2, True)

        merged = await meshnode("join", text, "--yes", "--merge", "--name", "lap", home=tmp_path / "b")
        assert f"backed up in {tmp_path / 'b' / 'before-merge'}" in merged.out, merged.err
        assert (await meshnode("status", "--output", "json", home=tmp_path / "b")).json["name"] == "lap"
        protected = await meshnode("identity", "protect", "--passphrase-fd", "0", home=tmp_path / "b", stdin=b"pass\n")
        assert (protected.code, ".backup" in protected.err, "recovery-" in protected.err) == (0, True, True)
        empty = await meshnode("join", await invite(a), "--yes", "--output", "json", home=tmp_path / "empty")
        assert (empty.json["inviter_name"], empty.json["backup"]) == ("a", "")
        assert {each.name for each in await a.members()} == {"a", "lap", "empty"}


async def test_a_running_node_pairs_after_asking_about_its_members(tmp_path: Path) -> None:
    async with separate(tmp_path / "a") as a, separate(tmp_path / "b") as b, ControlServer(b, b.home):
        await write(b, kept="b")
        await b.vouch("7a" * 32, name="phone")
        address = (await a.nearby_open()).addresses[0]
        refused = await meshnode("pair", address, "--merge", home=b.home.path)
        assert (refused.code, "('phone')" in refused.err, "--leave-members" in refused.err) == (2, True, True)

        typed = [("Leave them behind? [y/N]", b"y\n"), ("[y/N]", b"y\n")]
        pairing = asyncio.ensure_future(
            asyncio.to_thread(at_terminal, "pair", address, "--merge", home=b.home.path, typed=typed)
        )
        digits = (await a.nearby(seen="open", timeout_s=PATIENCE_S)).code
        await a.nearby_answer(digits, yes=True)
        code, shown = await pairing

        assert (code, f"{digits[:3]} {digits[3:]}" in shown, "meshnode up" in shown) == (0, True, False), shown
        await synced(a, b)
        assert await titles(a) == {"kept": "b"}


async def test_retire_without_authority_moves_to_a_new_mesh_only_when_told_to(tmp_path: Path) -> None:
    async with separate(tmp_path / "desk") as desk:
        await write(desk, shared="desk")
        for name in ("lap", "phone"):
            async with separate(tmp_path / name, invite=await invite(desk)) as node:
                await node.wait_synced("desk", timeout_s=PATIENCE_S)
                await node.set_online(False)
                await write(node, **{name: name})
        async with separate(tmp_path / "lap") as lap:
            await until(lap, lambda: has_members(lap, 3))
    home = tmp_path / "lap"
    refused = await meshnode("retire", "desk", "--yes", home=home)
    assert (refused.code, "--new-mesh" in refused.err) == (1, True)
    for arguments in (("--new-mesh",), ("--new-mesh", "--yes", "--at", "1 second ago")):
        assert (await meshnode("retire", "desk", *arguments, home=home)).code == 2
    declined = await asyncio.to_thread(at_terminal, "retire", "desk", home=home, typed=[("[y/N]", b"n\n")])
    assert (declined[0], (home / "recovery.key").exists()) == (2, False)

    code, shown = await asyncio.to_thread(at_terminal, "retire", "desk", home=home, typed=[("[y/N]", b"y\n")])

    assert (code, "Still syncing with the lost device: phone" in shown) == (0, True), shown
    assert "meshnode join INVITE --merge --leave-members" in shown
    async with separate(home) as lap, ControlServer(lap, lap.home):
        options = ("--merge", "--leave-members", "--yes")
        joined = await meshnode("join", await invite(lap), *options, home=tmp_path / "phone")
        assert joined.code == 0, joined.err
        async with separate(tmp_path / "phone") as phone:
            await synced(phone, lap)
            assert await titles(lap) == await titles(phone) == {"shared": "desk", "lap": "lap", "phone": "phone"}
        scripted = await meshnode("retire", "phone", "--new-mesh", "--yes", "--output", "json", home=home)
        assert (scripted.json["without"], scripted.json["to_pair"]) == ("phone", [])
        assert [each.name for each in await lap.members()] == ["lap"]


async def test_a_new_mesh_keeps_the_protection_of_the_keys(tmp_path: Path) -> None:
    home = tmp_path / "lap"
    for command in (
        ("init", "--name", "lap", "--passphrase"),
        ("vouch", "7a" * 32, "--name", "lost"),
        ("retire", "lost", "--new-mesh", "--yes"),
    ):
        done = await meshnode(*command, "--passphrase-fd", "0", home=home, stdin=b"secret\n")
        assert done.code == 0, done.err
    assert is_protected(home / "recovery.key")


async def has_members(node, count):
    return len(await node.members()) == count


async def test_a_retired_device_is_not_asked_about_leaving_the_others(tmp_path: Path) -> None:
    async with separate(tmp_path / "desk") as desk, separate(tmp_path / "lap", invite=await invite(desk)) as lap:
        await synced(lap)
        await lap.leave()
        await lap.close()
        words = ("join", await invite(desk), "--merge", "--yes")
        code, shown = await asyncio.to_thread(at_terminal, *words, home=lap.home.path, typed=[])
        assert (code, "Leave them behind" in shown) == (0, False), shown
