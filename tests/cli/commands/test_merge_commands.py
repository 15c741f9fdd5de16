"""`join` and `pair` on a home that is already in use."""

import asyncio
from pathlib import Path

import pytest
from support.command import meshnode
from support.nodes import PATIENCE_S
from support.separate import invite, separate, synced, titles, write
from support.terminal import at_terminal

from meshnode.control.server import ControlServer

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
