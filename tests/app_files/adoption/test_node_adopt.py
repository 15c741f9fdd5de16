"""`adopt` replicates an application's plain SQL writes, and `release` undoes the adoption."""

import asyncio
import json
import sqlite3
import subprocess
import threading
from contextlib import closing
from pathlib import Path
from typing import Any

import pytest
from sqlcipher3 import dbapi2 as sqlcipher
from support.nodes import PATIENCE_S, Process, free_port, linked, loopback, until
from support.verbs import call, done
from support.waiting import eventually

from meshnode import Home, Node, join
from meshnode.app_files.adoption.rounds.follower import LoopHost
from meshnode.errors import RegistrationError, StoreError, UsageError
from meshnode.testing import LocalMesh

pytestmark = pytest.mark.needs("sqlite3")

SCHEMA = """
CREATE TABLE notes (id TEXT PRIMARY KEY, title TEXT, done INTEGER NOT NULL DEFAULT 0);
CREATE TABLE tags (note TEXT, tag TEXT, PRIMARY KEY (note, tag)) WITHOUT ROWID;
PRAGMA user_version = 7;
PRAGMA application_id = 99;
"""


def shell(path: Path, sql: str) -> str:
    """Run the sqlite3 command-line shell."""
    command = ["sqlite3", "-cmd", ".timeout 5000", str(path), sql]
    return subprocess.run(command, check=True, capture_output=True, text=True).stdout


def rows(path: Path, sql: str) -> list[Any]:
    with closing(sqlite3.connect(path)) as connection:
        return connection.execute(sql).fetchall()


async def adopted_pair(folder: Path, ports: list[int], there: str = "") -> tuple[list[Path], list[Path]]:
    """Create two members with adopted databases. The first database has rows."""
    homes = [folder / "a", folder / "b"]
    async with Node(homes[0], config=loopback(port=ports[0], name="a")) as a:
        await join(homes[1], (await a.invite()).invite, name="b")
    apps = [folder / "desk.db", folder / "lap.db"]
    for app in apps:
        shell(app, SCHEMA)
    shell(apps[0], there)
    for home, app in zip(homes, apps, strict=True):
        await asyncio.to_thread(done, home, "adopt", str(app), "--rows")
    return homes, apps


@pytest.mark.parametrize(
    ("waits", "declared", "profile"),
    [(True, "BLOB", None), (False, "BLOB", None), (True, "", None), (True, "TEXT", None), (True, "BLOB", "trac")],
)
async def test_a_blob_that_is_filled_in_place_syncs(
    tmp_path: Path, waits: bool, declared: str, profile: str | None
) -> None:
    async with LocalMesh("desk", "lap") as mesh:
        apps = [tmp_path / "desk.db", tmp_path / "lap.db"]
        for node, app in zip(mesh, apps, strict=True):
            shell(app, f"CREATE TABLE scans (id INTEGER PRIMARY KEY, image {declared})")
            await node.adopt_file(app, whole=False, profile=profile)
        shell(apps[0], "INSERT INTO scans VALUES (1, zeroblob(4))")
        await mesh.wait_synced()
        with closing(sqlite3.connect(apps[0])) as db, db.blobopen("scans", "image", 1) as blob:
            blob.write(b"scan")
        if waits:
            await mesh.wait_synced()
        else:
            await eventually(lambda: rows(apps[1], "SELECT image FROM scans") == [(b"scan",)])
        assert rows(apps[1], "SELECT image FROM scans") == [(b"scan",)]


async def test_release_is_refused_while_a_row_is_hidden(tmp_path: Path) -> None:
    async with LocalMesh("desk", "lap") as mesh:
        apps = [tmp_path / "desk.db", tmp_path / "lap.db"]
        for node, app in zip(mesh, apps, strict=True):
            shell(app, "CREATE TABLE people (id INTEGER PRIMARY KEY, name TEXT UNIQUE, phone)")
            await node.adopt_file(app, whole=False)
        await mesh.wait_synced()
        await mesh.partition()
        for phone, app in enumerate(apps):
            shell(app, f"INSERT INTO people (name, phone) VALUES ('Ann', 'no. {phone}')")
        await mesh.heal()
        await mesh.wait_synced()
        _, lap = mesh
        with pytest.raises(UsageError, match="1 row"):
            await lap.release_file()
        (conflict,) = await lap.conflicts()
        await lap.acknowledge_conflict(conflict.id)
        assert (await lap.release_file()).tables == ["people"]


async def test_two_plain_sql_applications_sync(tmp_path: Path) -> None:
    ports = [free_port(), free_port()]
    there = "INSERT INTO notes VALUES ('n1', 'Milk', 0), ('n2', 'Bread', 1); INSERT INTO tags VALUES ('n1', 'a')"
    homes, apps = await adopted_pair(tmp_path, ports, there)
    one, two = [
        Node(home, config=loopback(other, port=port))
        for home, port, other in zip(homes, ports, reversed(ports), strict=True)
    ]
    async with one, two:
        await linked(one, two)

        async def both(sql: str, expected: list[Any]) -> None:
            async def holds() -> bool:
                return all(rows(app, sql) == expected for app in apps)

            await until(one, holds)

        await both("SELECT * FROM notes ORDER BY id", [("n1", "Milk", 0), ("n2", "Bread", 1)])
        readers = [sqlite3.connect(app, isolation_level=None) for app in apps]
        for reader in readers:  # a long-running reader
            reader.execute("BEGIN")
            assert reader.execute("SELECT title FROM notes WHERE id = 'n2'").fetchall() == [("Bread",)]
        await both("SELECT * FROM tags", [("n1", "a")])
        shell(apps[1], "UPDATE notes SET done = 1 WHERE id = 'n1'; REPLACE INTO notes (id, title) VALUES ('n2', 'Rye')")
        shell(apps[0], "DELETE FROM tags; INSERT INTO tags VALUES ('n2', x'00ff'), ('n2', 'b')")
        await both("SELECT * FROM notes ORDER BY id", [("n1", "Milk", 1), ("n2", "Rye", 0)])
        await both("SELECT * FROM tags ORDER BY tag", [("n2", "b"), ("n2", b"\x00\xff")])
        for reader in readers:
            assert reader.execute("SELECT title FROM notes WHERE id = 'n2'").fetchall() == [("Bread",)]
            reader.close()
        quiet = [rows(home / "meshnode.db", "SELECT max(position) FROM meshnode_log") for home in homes]
        await asyncio.sleep(0.2)  # an echo would be on its way by now
        assert [rows(home / "meshnode.db", "SELECT max(position) FROM meshnode_log") for home in homes] == quiet
    assert shell(apps[0], "PRAGMA user_version; PRAGMA application_id; PRAGMA integrity_check") == "7\n99\nok\n"
    shown = shell(apps[0], "SELECT * FROM notes; SELECT * FROM tags")
    await asyncio.to_thread(done, homes[0], "release")
    assert shell(apps[0], "SELECT * FROM notes; SELECT * FROM tags") == shown
    assert shell(apps[0], "SELECT name FROM sqlite_master WHERE name LIKE '%meshnode%'") == ""
    assert shell(apps[0], "PRAGMA journal_mode") == "delete\n"
    assert b"meshnode" not in apps[0].read_bytes()
    assert Home.load(homes[0]).database_path == homes[0] / "meshnode.db"
    shell(apps[0], "UPDATE notes SET title = 'meanwhile' WHERE id = 'n1'; INSERT INTO notes VALUES ('n3', 'New', 0)")
    await asyncio.to_thread(done, homes[0], "adopt", str(apps[0]), "--rows", "--table", "notes")
    columns = await asyncio.to_thread(done, homes[0], "get", "notes", "id=n1", "--output", "json")
    assert '"meanwhile"' in columns.out


class Application:
    """Writes one row per transaction until stopped."""

    def __init__(self, path: Path, name: str) -> None:
        self.written = 0
        self._stopping = threading.Event()
        self._path, self._name = path, name

    def run(self) -> None:
        """Write rows. Raises if the database stays locked for more than a second."""
        with closing(sqlite3.connect(self._path, isolation_level=None, timeout=1)) as app:
            while not self._stopping.wait(0.01):
                key = f"{self._name}{self.written}"
                app.execute("BEGIN IMMEDIATE")
                app.execute("INSERT INTO notes (id, title) VALUES (?, 'new')", (key,))
                app.execute("UPDATE notes SET title = ? WHERE id = ?", (f"title of {key}", key))
                app.execute("COMMIT")
                self.written += 1

    def stop(self) -> None:
        """Stop after the current transaction."""
        self._stopping.set()


def count(app: Path) -> int:
    """Return the row count."""
    return int(rows(app, "SELECT count(*) FROM notes")[0][0])


async def until_count(app: Path, number: int) -> None:
    await eventually(lambda: count(app) >= number)


async def test_killing_nodes_during_writes_loses_nothing(tmp_path: Path) -> None:
    ports = [free_port(), free_port()]
    homes, apps = await adopted_pair(tmp_path, ports)
    writers = [Application(app, name) for app, name in zip(apps, "ab", strict=True)]
    async with Process.on_loopback(homes[0], ports[0]) as a, Process.on_loopback(homes[1], ports[1], ports[0]) as b:
        writing = [asyncio.create_task(asyncio.to_thread(writer.run)) for writer in writers]
        for node, app in ((a, apps[1]), (b, apps[0])):
            await until_count(app, count(app) + 20)
            await node.kill()
            await until_count(app, count(app) + 5)
            await node.start()
        for writer in writers:
            writer.stop()
        await asyncio.gather(*writing)
        total = sum(writer.written for writer in writers)
        for app in apps:
            await until_count(app, total)
    one, two = (rows(app, "SELECT * FROM notes ORDER BY id") for app in apps)
    assert one == two
    assert all(title == f"title of {key}" for key, title, _ in one)
    assert [rows(home / "meshnode.db", "SELECT count(*) FROM meshnode_log") for home in homes] == [
        [(total,)],
        [(total,)],
    ]


def test_a_dry_run_lists_what_would_sync_and_change(tmp_path: Path) -> None:
    home, app = tmp_path / "n", tmp_path / "app.db"
    done(home, "init", "--name", "desk")
    shell(app, "CREATE TABLE people (id INTEGER PRIMARY KEY, mail TEXT UNIQUE); CREATE TABLE log (line TEXT)")
    before = app.read_bytes()
    view = json.loads(done(home, "adopt", str(app), "--rows", "--dry-run", "--output", "json").out)
    assert (view["tables"], list(view["local"]), view["backup"]) == (["people"], ["log"], "")
    assert {"switch to WAL mode", "add AUTOINCREMENT to people"} < set(view["changes"])
    refused = call(home, "adopt", str(app), "--rows", "--table", "log", "--table", "people")
    assert (refused.code, "table 'log': it has no primary key" in refused.err) == (2, True)
    assert (app.read_bytes(), json.loads(done(home, "status", "--output", "json").out)["files"]) == (before, [])
    backup = json.loads(done(home, "adopt", str(app), "--rows", "--output", "json").out)["backup"]
    assert "meshnode" not in shell(Path(backup), ".schema") != ""
    assert "table log stays local" in done(home, "status").out


async def test_a_running_node_adopts_two_files_and_shows_its_own_tables_in_the_first(tmp_path: Path) -> None:
    home, apps = tmp_path / "n", [tmp_path / "one.db", tmp_path / "two.db"]
    for app in apps:
        shell(app, f"CREATE TABLE t (id INTEGER PRIMARY KEY, v); INSERT INTO t VALUES (1, '{app.stem}')")
    schema = shell(apps[0], ".schema")

    async def run(*words: str) -> Any:
        return await asyncio.to_thread(call, home, *words, "--output", "json")

    await run("init")
    async with Process.on_loopback(home, free_port()):
        assert (await run("adopt", str(apps[0]), "--rows")).code == 0
        assert "--schema" in (await run("adopt", str(apps[1]), "--rows")).err
        assert json.loads((await run("adopt", str(apps[1]), "--rows", "--schema", "two")).out)["tables"] == ["two.t"]
        assert json.loads((await run("get", "two.t", "id:=1")).out) == {"id": 1, "v": "two"}
        await run("table", "add", "own", "--key", "id:TEXT")
        await run("put", "own", "id=o")
        await run("put", "t", "id:=1", "v=put")
        await run("rm", "two.t", "id:=1")
        assert (shell(apps[0], "SELECT * FROM t, own"), shell(apps[1], "SELECT * FROM t")) == ("1|put|o\n", "")
        assert "several databases" in (await run("release")).err
        assert json.loads((await run("release", str(apps[0]))).out)["tables"] == ["t"]
        assert (shell(apps[0], ".schema"), json.loads((await run("get", "own", "id=o")).out)) == (schema, {"id": "o"})


async def test_hidden_rows_are_listed_and_resolved_like_other_conflicts(tmp_path: Path) -> None:
    ports, apps = [free_port(), free_port()], [tmp_path / "a.db", tmp_path / "b.db"]
    async with Node(tmp_path / "a", config=loopback(port=ports[0], name="a")) as a:
        await join(tmp_path / "b", (await a.invite()).invite, name="b")
        async with Node(tmp_path / "b", config=loopback(ports[0], port=ports[1], name="b")) as b:

            async def synced(sql: str) -> Any:
                for node in (a, b, a, b):
                    await node.wait_synced()
                assert rows(apps[0], sql) == rows(apps[1], sql)
                return rows(apps[0], sql)

            async def apart(*scripts: str) -> None:
                await b.set_online(False)
                for node, app, script in zip((a, b), apps, scripts, strict=True):
                    shell(app, script)
                    await node.query("SELECT 1")
                await b.set_online(True)

            for node, app in zip((a, b), apps, strict=True):
                shell(app, "CREATE TABLE t (id INTEGER PRIMARY KEY, name UNIQUE, v)")
                await node.adopt_file(app, whole=False)
            await apart("INSERT INTO t VALUES (NULL, 'x', 'of a')", "INSERT INTO t VALUES (NULL, 'x', 'of b')")
            assert await synced("SELECT v FROM t") == [("of a",)]
            (hidden,) = await b.conflicts("t")
            assert (hidden.kind, hidden.shown, list(hidden.key), hidden.ours.value["v"]) == (
                "unique",
                "theirs",
                ["id"],
                "of b",
            )
            assert (await b.status()).conflicts.certain == 1
            assert (await b.resolve_conflict(hidden.id[:8], prefer="b")).status == "resolved"
            assert (await synced("SELECT v FROM t"), await b.conflicts()) == ([("of b",)], [])
            assert await a.conflicts() == []
            await apart("UPDATE t SET v = 'edited'", "DELETE FROM t")
            assert await synced("SELECT v FROM t") == [("of a",)]
            (lost,) = await a.conflicts()
            shell(apps[0], "UPDATE t SET name = 'y'")
            await a.resolve_conflict(lost.id, prefer="a")
            assert await synced("SELECT name, v FROM t ORDER BY 1") == [("x", "edited"), ("y", "of a")]


async def test_wait_says_why_a_file_is_not_current(tmp_path: Path) -> None:
    app = tmp_path / "app.db"
    shell(app, SCHEMA)
    async with Node(tmp_path / "n", config=loopback()) as node:
        await node.adopt_file(app, whole=False)
        app.rename(tmp_path / "moved.db")
        result = await node.wait(timeout_s=0)
        assert (result.complete, f"there is no database {app}" in result.reason, app.exists()) == (False, True, False)
        assert (await node.status()).files[0].problem in result.reason
        (tmp_path / "moved.db").rename(app)
        assert (await node.wait(timeout_s=PATIENCE_S)).complete
    shell(app, "INSERT INTO notes VALUES ('n1', 'Milk', 0)")
    stopped = await asyncio.to_thread(call, tmp_path / "n", "wait", "--timeout", "0")
    assert (stopped.code, "not signed yet" in stopped.err) == (2, True)


def test_forget_erases_a_row_from_the_file_and_the_store(tmp_path: Path) -> None:
    home, app = tmp_path / "n", tmp_path / "app.db"
    done(home, "init")
    shell(app, "CREATE TABLE t (id INTEGER PRIMARY KEY, v UNIQUE)")
    done(home, "adopt", str(app), "--rows")
    shell(app, "INSERT INTO t VALUES (1, 'first secret'), (2, 'kept')")
    done(home, "put", "t", "id:=1", "v=second secret")
    done(home, "forget", "t", "id:=1")
    assert shell(app, "SELECT v FROM t") == "kept\n"
    assert [
        each
        for each in tmp_path.rglob("*")
        if each.is_file() and b"t secret" in each.read_bytes().replace(b"d secret", b"t secret")
    ] == []
    done(home, "forget", "t", "id:=1", "--undo")
    done(home, "release")
    assert "no table 't' syncs on this device" in call(home, "forget", "t", "id:=2").err


async def test_an_embedded_node_adopts_tables_in_its_database(tmp_path: Path) -> None:
    home = Home(tmp_path / "n")
    home.prepare()
    home.config_path.write_text(f'database = "{tmp_path}/app.db"\n')
    home.config_path.chmod(0o600)
    shell(tmp_path / "app.db", SCHEMA)
    async with Node(home.path, config=loopback(name="desk")) as node:
        assert await node.adopt() == ["notes", "tags"]
        shell(tmp_path / "app.db", "INSERT INTO notes VALUES ('n1', 'Milk', 0)")

        async def signed() -> bool:
            return await node.get("notes", {"id": "n1"}) is not None and (await node.status()).events == 1

        await until(node, signed)
        shell(tmp_path / "app.db", "CREATE TABLE bad (x)")
        with pytest.raises(RegistrationError, match="no primary key"):
            await node.adopt("bad", "notes")


OWN_NAMES = """
CREATE TABLE notes (id TEXT PRIMARY KEY, title TEXT);
CREATE TABLE meshnode_mine (x); INSERT INTO meshnode_mine VALUES (1);
CREATE TABLE Meshnode_Too (x);
CREATE TRIGGER meshnode_capture_mine AFTER INSERT ON notes BEGIN INSERT INTO meshnode_mine VALUES (2); END;
"""


def test_tables_and_triggers_of_the_application_stay_whatever_their_names(tmp_path: Path) -> None:
    home, app = tmp_path / "n", tmp_path / "app.db"
    done(home, "init", "--name", "desk")
    shell(app, OWN_NAMES)
    before = shell(app, ".schema")
    done(home, "adopt", str(app), "--rows")
    shell(app, "INSERT INTO notes VALUES ('n1', 'Milk'); CREATE TABLE meshnode_later (x)")
    done(home, "release")
    assert shell(app, "SELECT x FROM meshnode_mine; DROP TABLE meshnode_later") == "1\n2\n"
    assert shell(app, ".schema") == before


@pytest.mark.parametrize(
    ("sql", "told"),
    [
        (b'CREATE TABLE "\xe9" (id TEXT PRIMARY KEY)', "not UTF-8"),
        (b'CREATE TABLE t (id TEXT PRIMARY KEY, "\xe9")', "not UTF-8"),
        (b'CREATE TABLE t ("\xe9" TEXT PRIMARY KEY)', "not UTF-8"),
        (b"CREATE TABLE t (id TEXT PRIMARY KEY, a DEFAULT '\xe9')", "not UTF-8"),
        (b'CREATE TABLE t (id TEXT PRIMARY KEY, a); CREATE UNIQUE INDEX "\xe9" ON t (a)', "not UTF-8"),
        (b"CREATE TABLE t (id INTEGER PRIMARY KEY /* \xe9 */)", "not UTF-8"),
    ],
    ids=["table", "column", "key", "default", "index", "comment"],
)
def test_a_non_utf8_schema_gives_a_clear_error(sql: bytes, told: str, tmp_path: Path) -> None:
    home, app = tmp_path / "n", tmp_path / "app.db"
    done(home, "init", "--name", "desk")
    subprocess.run(["sqlite3", str(app)], input=sql, check=True)
    before = app.read_bytes()
    refused = call(home, "adopt", str(app), "--rows")
    assert refused.code == 2
    assert told in refused.err
    assert app.read_bytes() == before


STOPS = {
    "adopt": (
        "adoption.adopting.backups.back_up",
        "adoption.state.bindings.bind",
        "sqlite.setup.install",
        "adoption.state.bindings.finish_scans",
        "adoption.authoring.signing.sign",
    ),
    "release": ("adoption.state.bindings.unbind", "sqlite.setup.uninstall", "sqlite.setup.restore_journal_mode"),
}


@pytest.mark.parametrize("stop", STOPS["release"])
def test_an_interrupted_release_resumes(stop: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    home, app = tmp_path / "n", tmp_path / "app.db"
    done(home, "init", "--name", "desk")
    shell(app, SCHEMA + "INSERT INTO notes VALUES ('n1', 'Milk', 0)")
    done(home, "adopt", str(app), "--rows")
    stopped(monkeypatch, stop, home, "release", str(app))
    shell(app, "UPDATE notes SET title = 'between'")
    done(home, "release", str(app))
    assert (
        shell(app, "SELECT name FROM sqlite_master WHERE name LIKE '%meshnode%'; SELECT title FROM notes")
        == "between\n"
    )
    assert done(home, "status").code == 0
    done(home, "adopt", str(app), "--rows", "--table", "notes")
    assert '"between"' in done(home, "get", "notes", "id=n1", "--output", "json").out


@pytest.mark.parametrize("stop", STOPS["adopt"])
def test_an_interrupted_adopt_resumes(stop: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    home, app = tmp_path / "n", tmp_path / "app.db"
    done(home, "init", "--name", "desk")
    done(home, "table", "add", "own", "--key", "id:TEXT")
    done(home, "put", "own", "id=o1")
    shell(app, SCHEMA + "INSERT INTO notes VALUES ('n1', 'Milk', 0)")
    stopped(monkeypatch, stop, home, "adopt", str(app), "--rows", "--table", "notes")
    done(home, "put", "own", "id=o2")
    done(home, "adopt", str(app), "--rows", "--table", "notes")
    assert shell(app, "SELECT count(*) FROM own") == "2\n"
    assert rows(home / "meshnode.db", "SELECT count(*) FROM meshnode_log") == [(3,)]
    done(home, "check")


async def test_adoption_reports_progress_and_lets_the_application_write(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    app, seen = tmp_path / "app.db", []
    numbers = "WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n WHERE i < 300)"
    shell(app, f"{SCHEMA} INSERT INTO notes {numbers} SELECT i, 'old', 0 FROM n")
    monkeypatch.setattr("meshnode.app_files.adoption.rounds.reading.PAGE_ROWS", 100)
    monkeypatch.setattr("meshnode.app_files.adoption.authoring.signing.PAGE_ROWS", 100)
    loop, report = asyncio.get_running_loop(), LoopHost.progress
    async with Node(tmp_path / "n", config=loopback()) as node:

        def observe(host: LoopHost, *progress: Any) -> None:
            report(host, *progress)
            (file,) = asyncio.run_coroutine_threadsafe(node.adopted_files(), loop).result()
            seen.append((file.phase, file.done, file.total))
            if seen[-1] in (("reading", 100, 300), ("signing", 100, 300)):
                with closing(sqlite3.connect(app, timeout=0)) as connection, connection:
                    connection.execute("INSERT INTO tags VALUES (?, '')", (file.phase,))

        monkeypatch.setattr(LoopHost, "progress", observe)
        view = await node.adopt_file(app, whole=False)
        monkeypatch.undo()
    assert (view.signed, seen[0][0]) == (302, "copying")
    assert {(phase, done, 300) for phase in ("reading", "signing") for done in (0, 100, 200, 300)} <= set(seen)


def test_an_encrypted_database_is_rejected(tmp_path: Path) -> None:
    home, app, noise = tmp_path / "n", tmp_path / "app.db", tmp_path / "noise.db"
    done(home, "init")
    with closing(sqlcipher.connect(str(app))) as connection:
        connection.execute("PRAGMA key = 'of the application'")
        connection.execute("CREATE TABLE notes (id TEXT PRIMARY KEY)")
    noise.write_text("no database " * 1000)
    for path in (app, noise):
        before = path.read_bytes()
        refused = call(home, "adopt", str(path), "--rows")
        assert refused.code == 2
        assert "is encrypted or is not a database, and cannot be adopted" in refused.err
        assert "node.database" not in refused.err  # a user who picks the wrong file is not a programmer
        assert path.read_bytes() == before
    assert not list(tmp_path.glob("app.db-*"))


def stopped(monkeypatch: pytest.MonkeyPatch, name: str, *arguments: Any) -> None:
    """Run a command that crashes at the given step."""

    def die(*_arguments: Any, **_named: Any) -> None:
        raise StoreError("killed")

    with monkeypatch.context() as patch:
        patch.setattr(f"meshnode.app_files.{name}", die)
        assert call(*arguments).code == 1


def test_readopting_finds_changes_made_while_released(tmp_path: Path) -> None:
    home, app = tmp_path / "home", tmp_path / "app.db"
    done(home, "init", "--name", "desk")
    numbers = "WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n WHERE i < 300)"
    shell(app, f"{SCHEMA} INSERT INTO notes {numbers} SELECT i, 'old', 0 FROM n; INSERT INTO tags VALUES ('1', 'a')")
    done(home, "adopt", str(app), "--rows")
    done(home, "release")
    shell(app, "DELETE FROM tags; DELETE FROM notes WHERE id = '7'; ALTER TABLE notes ADD COLUMN more")
    shell(app, "UPDATE notes SET title = 'new', more = 1")
    done(home, "adopt", str(app), "--rows")
    assert rows(app, "SELECT * FROM tags") == []
    assert rows(app, "SELECT title, more, count(*) FROM notes GROUP BY 1, 2") == [("new", 1, 299)]
    done(home, "check")
