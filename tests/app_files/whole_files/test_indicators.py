"""Every indicator tells the truth about a database on another device, whichever way its state travels."""

import asyncio
import sqlite3
from contextlib import ExitStack, aclosing, closing

import pytest
from support import folder
from support.whole_files import SCHEMA, WholeFile, eventually, execute, sharing

from meshnode.admin.status import database_states, wait
from meshnode.app_files.whole_files import follower
from meshnode.control.web.dashboard import state_of
from meshnode.model.schema_records import STATES_TABLE
from meshnode.store.log import schema_records
from meshnode.store.sqlite import connection
from meshnode.testing import LocalMesh

pytestmark = pytest.mark.slow

ROWS = "CREATE TABLE note(body TEXT PRIMARY KEY)"


@pytest.fixture(autouse=True)
def quick_looks(monkeypatch):
    monkeypatch.setattr(follower, "OPEN_POLL_S", 0.1)
    monkeypatch.setattr(wait, "DIAL_S", 0.1)


async def seen_state(node, name="b"):
    (file,) = (await node.status()).files
    return next(each.state for each in file.devices if each.name == name)


async def sees(node, state):
    async def holds():
        return await seen_state(node) == state

    await eventually(holds)


async def indicators(node, timeout_s):
    """Return whether each indicator says that all is well."""
    waited, status = await node.wait(timeout_s=timeout_s), await node.status()
    async with aclosing(node.follow_status()) as stream:
        brief = await anext(stream)
    findings = (await node.doctor(["adopted", "schema", "held", "streams", "conflicts"])).findings
    return {
        "wait": waited.complete,
        "status": status.summary.startswith("Up to date"),
        "peers": (await node.peers())[0].state == "up to date",
        "dashboard": state_of(status).kind == "good",
        "SyncStatus": brief.state == "up to date",
        "verify": (await node.verify("b")).equal,
        "doctor": all(each.verdict == "pass" for each in findings),
    }


async def untouched(a, b, stack):
    pass


async def released(a, b, stack):
    await b.node.release_file()


async def moved_away(a, b, stack):
    b.path.rename(b.path.with_suffix(".moved"))


async def opened(a, b, stack):
    app = stack.enter_context(closing(sqlite3.connect(b.path, timeout=20)))
    app.execute("SELECT * FROM note").fetchall()


async def open_and_outdated(a, b, stack):
    await opened(a, b, stack)
    await a.write("newer")


async def locked_with_a_save(a, b, stack):
    app = stack.enter_context(closing(sqlite3.connect(b.path, timeout=20)))
    app.executescript("PRAGMA locking_mode = EXCLUSIVE; INSERT INTO note VALUES ('saved')")


async def changed_on_both(a, b, stack):
    await b.node.set_online(False)
    for device in a, b:
        await device.write(device.path.parent.name)
    await b.node.set_online(True)
    await a.conflict()


# Whether each device syncs the file whole, or None if it has not added it; what then happens; and what `a` must say.
SITUATIONS = [
    (True, True, untouched, "current", True),
    (True, None, untouched, "not added", True),
    (True, True, untouched, "unknown", False),
    (True, True, released, "released", True),
    (True, True, opened, "open", True),
    (True, True, open_and_outdated, "behind", False),
    (True, True, locked_with_a_save, "unsent changes", False),
    (True, True, moved_away, "paused", False),
    (True, True, changed_on_both, "conflict", False),
    (False, True, untouched, "other mode", False),
    (False, False, untouched, "current", True),
    (False, None, untouched, "not added", True),
    (False, False, released, "released", True),
    (False, False, moved_away, "paused", False),
    (False, False, locked_with_a_save, "open", False),
]


@pytest.mark.parametrize("situation", SITUATIONS, ids=lambda each: f"{'whole' if each[0] else 'rows'}-{each[3]}")
async def test_all_indicators_agree(mesh, tmp_path, monkeypatch, situation):
    whole_here, whole_there, happen, state, is_well = situation
    if state == "unknown":  # its report has not arrived
        monkeypatch.setattr(database_states, "_read", lambda *_: ((), ()))
    a, b = (WholeFile(node, tmp_path / name / "app.db") for name, node in zip("ab", mesh, strict=True))
    await b.node.set_online(state != "other mode")  # a connected device would refuse
    for device, whole in (a, whole_here), (b, whole_there):
        if whole is not None:
            device.do(f"PRAGMA journal_mode = WAL; {ROWS}" if happen is opened else ROWS)
            await device.node.adopt_file(device.path, whole=whole)
    await b.node.set_online(True)
    if state not in ("other mode", "unknown"):
        await mesh.wait_synced()
    with ExitStack() as stack:
        await happen(a, b, stack)
        await sees(a.node, state)
        if is_well:
            await mesh.wait_synced()
        said = await indicators(a.node, 30 if is_well else 0.3)
        assert said == dict.fromkeys(said, is_well), await a.node.doctor(["adopted", "schema", "held"])
        if state == "conflict":

            async def is_a_side():
                return (await a.node.peers())[0].state == "conflict"

            await eventually(is_a_side)
        if whole_here and state in ("current", "open", "unsent changes"):
            assert (await a.file()).may_open == (state == "current")


async def test_a_save_here_does_not_hide_that_the_file_is_open_there(pair):
    a, b = pair

    async def warns():
        file = await a.file()
        return not file.may_open and file.advice == "Do not open it here yet: it is open on b."

    with ExitStack() as stack:
        await open_and_outdated(a, b, stack)
        await eventually(warns)


async def test_a_device_that_cannot_store_changes_is_not_up_to_date(mesh, monkeypatch, caplog):
    a, b = mesh
    await a.add_table("notes", {"id": "INTEGER"}, {"body": "TEXT"})
    await mesh.wait_synced()
    told = asyncio.ensure_future(anext(b.follow_notices(kind="disk-full")))
    monkeypatch.setattr(connection, "FULL_BYTES", 2**62)
    await b.storage.transact(lambda _, tx: tx.execute("PRAGMA max_page_count = 1").fetchall())
    for key in range(20):
        await a.put("notes", {"id": key}, {"body": "x" * 20_000})

    async def is_told():
        return "full" in (await b.status()).summary

    await eventually(is_told)
    assert not (await b.wait(timeout_s=0)).complete
    assert (await asyncio.wait_for(told, 30)).sample.startswith("The disk is full")
    assert caplog.text.count("kind=disk-full") == 1
    monkeypatch.setattr(connection, "FULL_BYTES", 0)
    assert not (await b.status()).disk_full


async def test_a_state_travels_through_a_relay_and_idle_nodes_sign_no_more(tmp_path):
    async with LocalMesh("a", "b", "relay") as mesh:
        *nodes, relay = mesh
        a, b = await sharing(nodes, tmp_path)
        await mesh.wait_synced()
        await a.node.set_online(False)
        await moved_away(a, b, None)
        site = b.node.storage.engine.context.site

        def record_at(node):
            return node.storage.read(lambda tx: schema_records.cut_by(tx, site, *STATES_TABLE))

        async def relay_knows():
            return (await record_at(relay)).databases[0].state == "paused"

        await eventually(relay_knows)
        await b.node.set_online(False)
        await a.node.set_online(True)
        await sees(a.node, "paused")
        result = await a.node.wait(timeout_s=0.3)
        assert (result.unreached, result.notes) == (["b"], ["app.db is not added on relay"])
        assert "app.db is paused on b (as of " in str(result.behind)

        await database_states.publish(b.node._runtime)
        assert await record_at(b.node) == await record_at(a.node)

        a.add("for the relay")
        assert (await a.node.wait(timeout_s=30, sent=True)).complete
        assert (await relay.status()).blobs.stored == (await a.node.status()).blobs.stored == 2
        await relay.set_online(False)
        await a.write("for nobody")
        assert "have not reached" in (await a.node.wait(timeout_s=0, sent=True)).reason


async def test_a_state_travels_through_the_sync_folder(tmp_path):
    homes = await folder.paired(tmp_path, tmp_path / "shared", tmp_path / "shared")
    paths = [execute(tmp_path / "a.db", SCHEMA), tmp_path / "b.db"]
    for home, path in zip(homes, paths, strict=True):
        async with home.on() as node:
            await node.adopt_file(path, whole=True)
            assert (await node.wait(timeout_s=30, sent=True)).complete
    for home in homes:
        await home.visit()
    paths[1].unlink()
    await homes[1].visit()
    async with homes[0].on() as node:
        await folder.sync(node)
        assert await seen_state(node, "device1") == "paused"


async def test_wait_dials_before_it_answers(pair, mesh, monkeypatch):
    a, b = pair
    monkeypatch.setattr(wait, "DIAL_S", 30)
    await mesh.wait_synced()
    await b.node.set_online(False)
    await a.write("while b was off")
    await b.node.set_online(True)
    result = await b.node.wait(timeout_s=30)
    assert (result.complete, result.unreached, b.notes) == (True, [], ["while b was off"])


async def test_a_clean_stop_sends_the_last_save(pair):
    a, b = pair
    a.add("saved on quitting")
    await a.node.close()
    await eventually(lambda: asyncio.to_thread(lambda: b.notes == ["saved on quitting"]))


async def test_a_stop_without_a_connection_says_what_is_unsent(pair, mesh, caplog):
    caplog.set_level("INFO", "meshnode.node")
    a, b = pair
    await mesh.wait_synced()
    await b.node.close()
    assert "unsent" not in [each.split()[0] for each in caplog.messages]
    await a.write("for later")
    await a.node.close()
    assert 'unsent reason="some changes have not reached b"' in caplog.messages


async def test_the_header_shows_changes_that_wait_for_an_absent_device(pair, mesh):
    a, b = pair
    await mesh.wait_synced()
    await mesh.partition()
    assert state_of(await a.node.status()).text == "0 of 1 connected"
    await a.write("unsent")
    assert state_of(await a.node.status()).text == "0 of 1 connected, changes are waiting"
    assert b.notes == []
