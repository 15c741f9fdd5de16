"""`meshnode conflicts` through the control socket."""

import argparse
import asyncio
import sqlite3
from collections.abc import AsyncIterator
from contextlib import closing, nullcontext
from pathlib import Path
from types import SimpleNamespace

import pytest
from support.command import meshnode
from support.memory_node import CONFLICT, PEER, MemoryNode
from support.nodes import TABLE
from support.separate import titles, write

from meshnode.cli.commands import conflicts
from meshnode.control.client import ControlClient
from meshnode.control.server import ControlServer
from meshnode.home.config import Config
from meshnode.home.directory import Home
from meshnode.testing import LocalMesh


@pytest.fixture
async def home(tmp_path: Path) -> AsyncIterator[Home]:
    home = Home(tmp_path / "n", Config())
    home.prepare()
    home.write_incarnation(bytes(16))
    async with ControlServer(MemoryNode(), home):
        yield home


async def test_the_list_in_json_and_as_a_table(home: Home) -> None:
    listed = await meshnode("conflicts", "--output", "json", home=home.path)
    assert listed.code == 0
    (one,) = listed.json
    assert {name: one[name] for name in ("id", "table", "key", "column", "shown", "certainty", "status")} == {
        "id": CONFLICT.id,
        "table": "notes",
        "key": {"id": "n1"},
        "column": "raw",
        "shown": "theirs",
        "certainty": "possible",
        "status": "open",
    }
    assert (one["ours"]["value"], one["theirs"]["value"]) == ({"$bytes": "01"}, "Milk\x1b")
    every = await meshnode("conflicts", "--table", "notes", "--all", "--output", "json", home=home.path)
    assert [each["status"] for each in every.json] == ["open", "resolved"]
    assert len((await meshnode("conflicts", "--all", "--limit", "1", "--output", "json", home=home.path)).json) == 1
    table = await meshnode("conflicts", "--all", home=home.path)
    assert "Milk\\x1b" in table.out
    assert "bench and nas both changed raw. (possible)" in table.out
    assert "(resolved)" in table.out
    assert "1970-01-01T00:00:00.006Z" in table.out


async def test_resolve_and_acknowledge(home: Home) -> None:
    done = await meshnode("conflicts", "resolve", CONFLICT.id, "--prefer", "nas", "--output", "json", home=home.path)
    assert done.json == {
        "id": CONFLICT.id,
        "status": "resolved",
        "preferred": PEER.site,
        "event": "ef" * 32,
        "shown": "neither",
        "kind": "write",
    }
    left = await meshnode("conflicts", "acknowledge", CONFLICT.id, "--output", "json", home=home.path)
    assert (left.json["status"], left.json["event"]) == ("acknowledged", None)


async def test_a_decision_is_reported_in_a_sentence(home: Home) -> None:
    done = await meshnode("conflicts", "resolve", CONFLICT.id, "--prefer", "nas", home=home.path)
    assert done.out == f"Conflict {CONFLICT.id[:8]} is resolved. Chosen: nas's version.\n"
    left = await meshnode("conflicts", "acknowledge", CONFLICT.id, home=home.path)
    assert left.out == f"Conflict {CONFLICT.id[:8]} is dismissed on this device.\n"


async def test_one_long_decision_shows_progress(monkeypatch: pytest.MonkeyPatch) -> None:
    counts, shown, counted = [3000, 2900, 1000], [], asyncio.Event()

    async def status():
        if len(counts) == 1:
            counted.set()
        return SimpleNamespace(conflicts=SimpleNamespace(certain=counts.pop(0) if counts else 0))

    async def settle_conflicts(*_, **__):
        await counted.wait()
        return []

    node = SimpleNamespace(status=status, settle_conflicts=settle_conflicts)
    monkeypatch.setattr(conflicts.connect, "open_for_writing", lambda *_: nullcontext(node))
    monkeypatch.setattr(conflicts, "progress", lambda *_, **__: nullcontext(lambda *step: shown.append(step[:2])))
    monkeypatch.setattr(conflicts, "_PROGRESS_S", 0.001)
    await conflicts._resolve_by_cause(
        argparse.Namespace(id="1", every=False, choose="keep-all", prefer=None, value=None)
    )
    assert shown[:2] == [(100, 3000), (2000, 3000)]


@pytest.mark.parametrize(
    ("words", "says"),
    [
        (["--limit", "-1"], "--limit takes a number from 0 to 1000"),
        (["--table", "absent"], "no table is called 'absent' here"),
        (["resolve", "0123"], "--prefer"),
        (["resolve", "0123", "--prefer", "desk"], "has no value in this conflict"),
        (["resolve", "--prefer", "nas"], "either a conflict's ID or --every"),
        (["resolve", "--every", "--value", "1"], "--value resolves one conflict"),
        (["solve"], "solve"),
    ],
    ids=["limit", "table", "whose", "nobody", "which", "value", "action"],
)
async def test_invalid_arguments_give_a_one_line_error(home: Home, words: list[str], says: str) -> None:
    result = await meshnode("conflicts", *words, home=home.path)
    assert result.code in (1, 2)
    assert says in result.err
    assert (result.out, result.err.count("\n")) == ("", 1)


async def test_conflict_changes_stream_over_the_control_socket(home: Home) -> None:
    client = await ControlClient.connect(home)
    assert client is not None
    assert [each async for each in client.conflict_changes(since=0)] == [CONFLICT]


@pytest.mark.slow
async def test_show_marks_the_difference_and_every_conflict_is_resolved_at_once() -> None:
    async with LocalMesh("desk", "lap") as mesh:
        desk, lap = mesh
        await mesh.partition()
        await write(desk, a="Buy oat milk\x1b", b="Tea")
        await write(lap, a="Buy soy milk\x1b", b="Jam")
        await mesh.heal()
        await mesh.wait_synced()
        path = Path((await lap.status()).home)
        async with ControlServer(lap, Home(path, Config())):
            shown = (await meshnode("conflicts", "show", "a", home=path)).out
            assert "* title: Buy {+oat+} milk\\x1b\n" in shown
            assert "* title: Buy {+soy+} milk\\x1b\n" in shown

            unfit = await meshnode("conflicts", "resolve", "--every", "--choose", "both", home=path)
            assert (unfit.code, unfit.out.count("Left as it is")) == (1, 2)
            done = await meshnode("conflicts", "resolve", "--every", "--table", TABLE, "--prefer", "desk", home=path)
            assert (done.code, done.out.count("Chosen: Use desk's version")) == (0, 2)
        assert await titles(lap) == {"a": "Buy oat milk\x1b", "b": "Tea"}


@pytest.mark.slow
async def test_prefer_warns_if_a_check_refuses_the_chosen_value(tmp_path: Path) -> None:
    async with LocalMesh("desk", "lap") as mesh:
        desk, lap = mesh

        def run(name: str, sql: str) -> None:
            with closing(sqlite3.connect(tmp_path / name)) as db:
                db.executescript(sql)

        for name, node in (("desk", desk), ("lap", lap)):
            run(name, "CREATE TABLE t (id TEXT PRIMARY KEY, stock, reserved, CHECK (reserved <= stock))")
            await node.adopt_file(tmp_path / name, whole=False)
        run("desk", "INSERT INTO t VALUES ('k', 10, 0)")
        await mesh.wait_synced()
        await mesh.partition()
        run("desk", "UPDATE t SET stock = 4")
        await desk.wait(timeout_s=0)
        run("lap", "UPDATE t SET reserved = 8")
        await mesh.heal()
        await mesh.wait_synced()
        (conflict,), path = await lap.conflicts(), Path((await lap.status()).home)
        async with ControlServer(lap, Home(path, Config())):
            done = await meshnode("conflicts", "resolve", conflict.id, "--prefer", "desk", home=path)
            (new,) = await lap.conflicts()
            assert f"new conflict: see `meshnode conflicts show {new.id[:8]}`" in done.err


@pytest.mark.slow
async def test_two_equal_sales_are_shown_and_counted() -> None:
    async with LocalMesh("desk", "lap") as mesh:
        desk, lap = mesh
        await desk.add_table("items", {"id": "TEXT"}, {"stock": "INTEGER"})
        await desk.put("items", {"id": "tea"}, {"stock": 10})
        await mesh.wait_synced()
        await mesh.partition()
        for node in mesh:
            await node.put("items", {"id": "tea"}, {"stock": 9})
        await mesh.heal()
        await mesh.wait_synced()
        path = Path((await lap.status()).home)
        async with ControlServer(lap, Home(path, Config())):
            shown = (await meshnode("conflicts", "show", "tea", home=path)).out
            assert "Count both\n  Adds up the changes, and sets stock to 8" in shown
            done = await meshnode("conflicts", "resolve", "tea", "--choose", "count", home=path)
            assert (done.code, done.out) == (0, "Item “tea”: equal counts in stock. Chosen: Count both.\n")
        assert (await lap.get("items", {"id": "tea"})).columns == {"stock": 8}
