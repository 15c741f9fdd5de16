"""`doctor` on real healthy and damaged homes: it reports problems, runs all checks and changes nothing."""

import asyncio
import codecs
import os
import shutil
import socket
import sqlite3
import tempfile
import time
from collections.abc import Callable, Iterator
from contextlib import closing, contextmanager
from pathlib import Path

import pytest
from support.damage import execute
from support.nodes import (
    COLUMNS,
    KEY,
    PATIENCE_S,
    TABLE,
    add_notes,
    free_port,
    linked,
    loopback,
    note,
    pair_of_homes,
    until,
)
from support.seeded import random_bytes
from support.verbs import done

from meshnode import Home, Node
from meshnode.admin.doctor.context import DiagnosticContext
from meshnode.admin.doctor.database import DISK_LOW_BYTES, WAL_LONG_BYTES, evaluate_database, scan_database
from meshnode.admin.doctor.ports import process_at
from meshnode.admin.doctor.service import CHECKS, Check, diagnose
from meshnode.api.views.common import Status
from meshnode.api.views.doctor import DoctorView, worst
from meshnode.errors import ConfigError, DamagedError, NotAllowedError, UsageError
from meshnode.home.config import Config
from meshnode.home.database_file import database_of
from meshnode.home.lock import locks_file
from meshnode.home.move_marker import MoveMarker, mark_moved
from meshnode.home.passphrase import Passphrase
from meshnode.node.local import LocalNode, open_local
from meshnode.node.offline_doctor import diagnose_offline
from meshnode.runtime.bootstrap import create_mesh
from meshnode.runtime.storage import Storage

NOBODY = 65534  # an unprivileged uid
HEALTHY_S = 2.0  # CPU seconds, which machine load barely affects
NAMES = [check.name for check in CHECKS]


@pytest.fixture(scope="module")
def pristine(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """A stopped loopback node with one table and one row."""
    path = tmp_path_factory.mktemp("doctor") / "n"

    async def make() -> None:
        home = Home(path, Config(name="desk", listen="127.0.0.1", port=free_port(), mdns_enabled=False))
        home.prepare()
        home.write_config(home.config)
        await create_mesh(home, name="desk")
        async with open_local(home, writing=True) as node:
            await add_notes(node)
            await node.import_rows(TABLE, [note(1)])

    asyncio.run(make())
    return path


@pytest.fixture
def path(pristine: Path, tmp_path: Path) -> Path:
    """A copy of the pristine home."""
    return Path(shutil.copytree(pristine, tmp_path / "n"))


def contents(path: Path) -> dict[str, bytes]:
    """Return a home's files, except those that SQLite creates while the database is open."""
    return {file.name: file.read_bytes() for file in path.iterdir() if not file.name.endswith(("-shm", "-wal"))}


def of(view: DoctorView, check: str) -> tuple[str, str]:
    """Return a check's verdict and message."""
    found = [each for each in view.findings if each.check == check]
    assert found, check
    return worst(found), " | ".join(f"{each.found}: {each.todo}" for each in found)


async def test_healthy_stopped_node_is_checked_without_changes(path: Path) -> None:
    before = contents(path)
    told: list[str] = []
    started = time.process_time()
    view = await diagnose_offline(path, tell=told.append)
    assert time.process_time() - started < HEALTHY_S
    assert (view.running, view.verdict, told) == (False, "warn", NAMES)
    amiss = {each.check for each in view.findings if each.verdict != "pass"}
    assert amiss == {"recovery", "node"}
    assert contents(path) == before


def open_to_all(path: Path) -> None:
    path.chmod(0o755)
    (path / "recovery.key").chmod(0o644)


def truncated(path: Path) -> None:
    os.truncate(path / "meshnode.db", 30_000)


def overwritten(path: Path) -> None:
    (path / "meshnode.db").write_bytes(random_bytes(100_000))


def emptied(path: Path) -> None:
    os.truncate(path / "meshnode.db", 0)


def scribbled(path: Path) -> None:
    """Corrupt the log's root page, leaving intact the pages that are read first."""
    with closing(sqlite3.connect(path / "meshnode.db", isolation_level=None)) as connection:
        root = connection.execute("SELECT rootpage FROM sqlite_master WHERE name = 'meshnode_log'").fetchone()[0]
        size = connection.execute("PRAGMA page_size").fetchone()[0]
    with (path / "meshnode.db").open("r+b") as file:
        file.seek((root - 1) * size)
        file.write(b"\xa5" * size)


def of_the_future(path: Path) -> None:
    with closing(sqlite3.connect(path / "meshnode.db", isolation_level=None)) as connection:
        connection.execute("UPDATE meshnode_meta SET value = 99 WHERE name = 'format'")


def foreign_key(path: Path) -> None:
    (path / "site.key").unlink()
    Home(path, Config()).write_site_key(bytes(32))


def no_more_a_table(path: Path) -> None:
    with closing(sqlite3.connect(path / "meshnode.db", isolation_level=None)) as connection:
        connection.execute("DROP TABLE notes")


def folder_for_config(path: Path) -> None:
    (path / "config.toml").unlink()
    (path / "config.toml").mkdir()


def put(name: str, data: bytes) -> Callable[[Path], None]:
    return lambda path: (path / name).write_bytes(data) and None


def without(name: str) -> Callable[[Path], None]:
    return lambda path: (path / name).unlink()


DAMAGE: dict[str, tuple[Callable[[Path], None], str, str]] = {  # damage, failing check, expected text
    "open to others": (open_to_all, "home", "/recovery.key`; if the key"),
    "settings that are no TOML": (put("config.toml", b"port = [\n"), "config", "invalid TOML"),
    "settings with a wrong name": (put("config.toml", b"prot = 4747\n"), "config", "did you mean 'port'?"),
    "settings that are a folder": (folder_for_config, "config", "cannot read"),
    "a key of another kind": (put("site.key", b"\xa1 no key"), "key", "is not a device key"),
    "a key gone": (without("site.key"), "key", "restore it"),
    "the key of another": (foreign_key, "key", "matching key and database"),
    "an incarnation gone": (without("incarnation"), "identity", "incarnation file is missing"),
    "an incarnation damaged": (put("incarnation", b"zz"), "identity", "cannot read"),
    "a database truncated": (truncated, "database", "backup"),
    "a database overwritten": (overwritten, "database", "encrypted or is not a SQLite database"),
    "a database of another kind": (put("meshnode.db", b"hello"), "database", "is not a database"),
    "a database emptied": (emptied, "database", "is empty"),
    "a database scribbled over": (scribbled, "database", "damaged"),
    "a database gone": (without("meshnode.db"), "database", "missing"),
    "a database of the future": (of_the_future, "database", "upgrade"),
    "a table gone": (no_more_a_table, "schema", "notes"),
}


@pytest.mark.slow
@pytest.mark.parametrize("damage", DAMAGE)
async def test_damage_is_reported_and_other_checks_still_run(path: Path, damage: str) -> None:
    do, check, named = DAMAGE[damage]
    do(path)
    view = await diagnose_offline(path)
    verdict, said = of(view, check)
    assert (view.verdict, verdict) == ("fail", "fail"), said
    assert named in said
    assert list(dict.fromkeys(each.check for each in view.findings)) == NAMES
    assert of(view, "disk")[0] == "pass"
    assert not any("internal error" in each.found for each in view.findings), view.findings


SIGNS: dict[str, tuple[str, str, str, str]] = {  # database change, check, verdict, expected text
    "a twin": ("INSERT INTO meshnode_meta VALUES ('twin', 1)", "identity", "fail", "two copies"),
    "an invite that expired": (
        "INSERT INTO meshnode_invites (invite_id, secret, expires_ms) VALUES (x'01', x'5ec7e7', 5)",
        "membership",
        "warn",
        "1 invite expired",
    ),
    "a notice": (
        "INSERT INTO meshnode_notices (kind, site, table_name, count, first_ms, last_ms, sample)"
        " VALUES ('quota', x'', '', 3, 1, 1, 'full')",
        "notices",
        "warn",
        "quota ×3",
    ),
    "a row that is withheld": (
        "UPDATE meshnode_rows SET reason = 'NOT NULL constraint failed'",
        "withheld",
        "warn",
        "1 row of table notes",
    ),
    "a clock ahead": (
        f"UPDATE meshnode_meta SET value = x'{2**45:016x}{0:016x}' WHERE name = 'clock'",
        "clock",
        "fail",
        "went back",
    ),
}


@pytest.mark.parametrize("sign", SIGNS)
async def test_problems_recorded_in_the_database_are_reported(path: Path, sign: str) -> None:
    statement, check, verdict, named = SIGNS[sign]
    with closing(sqlite3.connect(path / "meshnode.db", isolation_level=None)) as connection:
        connection.execute(statement)
    view = await diagnose_offline(path, [check])
    assert of(view, check)[0] == verdict
    assert named in of(view, check)[1]
    assert "5ec7e7" not in repr(view)


async def test_checks_are_skipped_if_the_store_cannot_be_opened(path: Path) -> None:
    truncated(path)
    view = await diagnose_offline(path, ["links", "notices"])
    assert [(each.check, each.verdict) for each in view.findings] == [("links", "warn"), ("notices", "warn")]
    assert all("skipped" in each.found for each in view.findings)


async def test_corruption_found_by_another_check_fails_the_database_check(path: Path) -> None:
    """`quick_check` misses this damage."""

    class Reading(LocalNode):
        async def status(self) -> Status:
            raise DamagedError("database disk image is malformed")

    home = Home(path)
    storage = Storage.open(database_of(home), None)
    try:
        for asked in (["database", "links"], ["links"]):
            view = await diagnose(DiagnosticContext(home, 0, home.config, Reading(home, storage)), asked)
            assert [(each.check, each.verdict) for each in view.findings] == [("database", "fail"), ("links", "warn")]
            assert "malformed" in of(view, "database")[1]
            assert "the database check" in of(view, "links")[1]
    finally:
        await storage.close()


@contextmanager
def unwritable(pristine: Path) -> Iterator[Path]:
    """Yield a home of mode 500, dropping root privileges so that the mode applies."""
    user = os.geteuid()
    codecs.lookup("ascii")  # as in `shut`
    with tempfile.TemporaryDirectory() as folder:  # other users cannot reach pytest's tmp_path
        Path(folder).chmod(0o755)
        path = Path(shutil.copytree(pristine, Path(folder) / "n"))
        if user == 0:
            for each in (path, *path.iterdir()):
                os.chown(each, NOBODY, NOBODY)
        path.chmod(0o500)
        if user == 0:
            os.setresuid(NOBODY, NOBODY, 0)  # access checks use the real uid
        try:
            yield path
        finally:
            if user == 0:
                os.setresuid(0, 0, 0)
            path.chmod(0o700)


async def test_read_only_home_is_checked(pristine: Path) -> None:
    with unwritable(pristine) as path:
        view = await diagnose_offline(path, ["database", "key", "disk"])
        with pytest.raises(NotAllowedError, match="meshnode doctor home disk"):
            database_of(Home(path)).writer()
    assert [each.verdict for each in view.findings] == ["pass", "pass", "fail"], view.findings
    assert "not writable" in of(view, "disk")[1]


async def test_missing_unfinished_or_non_folder_home_is_reported(tmp_path: Path) -> None:
    nothing = await diagnose_offline(tmp_path / "none")
    assert "meshnode init" in of(nothing, "home")[1]
    assert {each.check for each in nothing.findings} == {"home", "versions", "interfaces", "mdns"}
    assert not (tmp_path / "none").exists()
    (tmp_path / "file").write_text("")
    (tmp_path / "begun").mkdir(mode=0o700)
    (tmp_path / "begun" / "unfinished").write_bytes(b"joining\n")
    assert "`meshnode join INVITE` again" in of(await diagnose_offline(tmp_path / "begun"), "home")[1]
    assert "not a folder" in of(await diagnose_offline(tmp_path / "file"), "home")[1]


@contextmanager
def shut(path: Path) -> Iterator[None]:
    """Make the folder inaccessible to this process."""
    user = os.geteuid()
    codecs.lookup("ascii")  # load it now: a lookup without access to Python's files fails and is cached
    path.chmod(0)
    if user == 0:
        os.seteuid(NOBODY)
    try:
        yield
    finally:
        os.seteuid(user)
        path.chmod(0o700)


async def test_inaccessible_home_is_reported(path: Path) -> None:
    with shut(path):
        view = await diagnose_offline(path)
        with pytest.raises(ConfigError, match="as the user who owns it"):
            Home(path, Config()).refuse_empty()
    assert f"cannot list {path}: Permission denied" in of(view, "home")[1]


async def test_untrusted_networks_are_reported_for_a_stopped_node(path: Path) -> None:
    home = Home(path, Config())
    config = Config(announce_on_untrusted_wifi=False, announce_on_wired_networks=False)
    view = await diagnose(DiagnosticContext(home, 0, config), ["interfaces", "mdns"])
    assert [of(view, check)[0] for check in ("interfaces", "mdns")] == ["warn", "warn"]


async def test_moved_device_and_interrupted_renewal_are_reported(path: Path) -> None:
    home = Home(path)
    mark_moved(home, MoveMarker(file="/usb/desk", draft="", day="1 May"))
    home.write_renewed_key(bytes(32))
    view = await diagnose_offline(path, ["identity"])
    assert [each.verdict for each in view.findings] == ["fail", "warn"]
    assert "/usb/desk" in of(view, "identity")[1]


def long_wal(path: Path) -> None:
    (path / "meshnode.db-wal").touch(0o600)
    os.truncate(path / "meshnode.db-wal", WAL_LONG_BYTES + 1)


def adopted_and_written(path: Path) -> None:
    execute(path / "a.db", "CREATE TABLE t (id TEXT PRIMARY KEY)")
    done(path, "adopt", str(path / "a.db"), "--rows")
    execute(path / "a.db", "INSERT INTO t VALUES ('new')")


@pytest.mark.parametrize(
    ("change", "check", "verdict", "named"),
    [
        (without("config.toml"), "config", "warn", "config set"),
        (without("recovery.key"), "recovery", "pass", "recovery key is not in"),
        (open_to_all, "recovery", "warn", "off this device"),
        (lambda path: (path / "site.key").chmod(0o644), "key", "fail", "`home`"),
        (put("incarnation", b"00" * 16), "identity", "fail", "identity renew"),
        (truncated, "identity", "pass", "no other copy"),
        (put("config.toml", b'database = "gone/a.db"'), "disk", "fail", "is it mounted?"),
        (long_wal, "wal", "warn", "start the node"),
        (adopted_and_written, "adopted", "warn", "a.db is not current"),
    ],
)
async def test_the_state_of_a_file_is_reported(path: Path, change, check: str, verdict: str, named: str) -> None:
    await asyncio.to_thread(change, path)
    found = of(await diagnose(DiagnosticContext(Home(path), 0), [check]), check)
    assert (found[0], named in found[1]) == (verdict, True), found


@pytest.mark.parametrize(("name", "check"), [("config.toml", "config"), ("incarnation", "identity")])
async def test_an_unreadable_file_is_blamed_on_permissions(path: Path, monkeypatch, name: str, check: str) -> None:
    (path / name).write_text("?")
    monkeypatch.setattr(os, "access", lambda *_: False)
    assert "`home`" in of(await diagnose(DiagnosticContext(Home(path, Config()), 0), [check]), check)[1]


@pytest.mark.parametrize(("free", "size"), [(DISK_LOW_BYTES, 0), (2**33, 2**33)])
async def test_a_disk_without_room_for_a_copy_warns(path: Path, monkeypatch, free: int, size: int) -> None:
    os.truncate(path / "meshnode.db", size)
    monkeypatch.setattr(shutil, "disk_usage", lambda _: shutil._ntuple_diskusage(2**40, 0, free))
    assert of(await diagnose(DiagnosticContext(Home(path), 0), ["disk"]), "disk")[0] == "warn"


async def test_full_disk_fails(path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(shutil, "disk_usage", lambda _: shutil._ntuple_diskusage(2**40, 2**40, 0))
    view = await diagnose_offline(path, ["disk"])
    assert of(view, "disk")[0] == "fail"


async def test_scan_timeout_warns(path: Path) -> None:
    home = Home(path)
    with closing(sqlite3.connect(path / "meshnode.db", isolation_level=None)) as connection:
        connection.execute("CREATE TABLE big AS WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n"
                           " LIMIT 20000) SELECT i, hex(randomblob(8)) AS text FROM n")  # fmt: skip
    facts = scan_database(DiagnosticContext(home, 0, home.config), 0.0)
    assert (facts.finished, facts.problems) == (False, ())
    (finding,) = evaluate_database(facts)
    assert (finding.verdict, "timed out" in finding.found) == ("warn", True)
    assert scan_database(DiagnosticContext(home, 0, home.config), 60.0).finished


@pytest.mark.needs("sqlcipher3")
@pytest.mark.usefixtures("cheap_passphrases")
async def test_missing_passphrase_warns_and_a_wrong_one_fails(tmp_path: Path) -> None:
    home = Home(tmp_path / "n", loopback(), passphrase="correct horse", encrypt=True)
    home.prepare()
    await create_mesh(home, name="desk")
    asked: list[str] = []

    def typed(question: str) -> str | None:
        asked.append(question)
        return None

    view = await diagnose_offline(home.path, passphrase=Passphrase(ask=typed))
    assert (of(view, "key")[0], of(view, "database")[0], len(asked)) == ("warn", "warn", 1)
    view = await diagnose_offline(
        home.path, ["key", "database", "versions", "membership"], passphrase=Passphrase("correct horse")
    )
    assert [each.verdict for each in view.findings] == ["pass"] * 4
    assert "encrypted" in of(view, "database")[1]
    wrong = await diagnose_offline(home.path, passphrase=Passphrase("wrong horse"))
    assert of(wrong, "key")[0] == "fail"
    assert "horse" not in repr(view) + repr(wrong)


@pytest.mark.needs("/proc")
async def test_udp_port_in_use_warns(path: Path) -> None:
    with closing(socket.socket(socket.AF_INET, socket.SOCK_DGRAM)) as taking:
        taking.bind(("127.0.0.1", Home(path).config.port))
        verdict, said = of(await diagnose_offline(path, ["port"]), "port")
    assert verdict == "warn"
    assert f"process {os.getpid()} (" in said
    assert of(await diagnose_offline(path, ["port"]), "port")[0] == "pass"


@pytest.mark.needs("/proc")
async def test_metrics_port_in_use_is_reported(path: Path) -> None:
    with closing(socket.create_server(("127.0.0.1", 0))) as taking:
        config = Config(metrics_port=taking.getsockname()[1], dashboard_port=free_port())
        context = DiagnosticContext(Home(path), 0, config)
        said = of(await diagnose(context, ["port"]), "port")[1]
    assert "(`metrics_port`) is taken by process" in said
    assert "dashboard_port" not in said
    assert "metrics_port" not in of(await diagnose(context, ["port"]), "port")[1]


async def test_crashing_check_does_not_stop_the_others(path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    async def broken(_patient: DiagnosticContext) -> None:
        raise ZeroDivisionError("oh")

    checks = (Check("disk", broken), *(check for check in CHECKS if check.name != "disk"))
    monkeypatch.setattr("meshnode.admin.doctor.service.CHECKS", checks)
    home = Home(path)
    view = await diagnose(DiagnosticContext(home, 0, home.config), ["disk", "config"])
    assert [(each.check, each.verdict) for each in view.findings] == [("disk", "fail"), ("config", "pass")]
    assert "ZeroDivisionError" in view.findings[0].found


async def test_unknown_check_name_gets_a_suggestion(path: Path) -> None:
    with pytest.raises(UsageError, match="did you mean 'disk'"):
        await diagnose_offline(path, ["disc"])


async def test_running_node_reports_connections_clocks_and_streams(tmp_path: Path) -> None:
    """Start with healthy connected nodes, then disconnect one and skew its clock."""
    ports = free_port(), free_port()
    homes = await pair_of_homes(tmp_path, ports)
    async with Node(homes[0], config=loopback(port=ports[0])) as a:
        async with Node(homes[1], config=loopback(ports[0], port=ports[1])) as b:
            await linked(b, a)
            async with asyncio.timeout(PATIENCE_S):  # the peer's table list arrives after the link is up
                while (view := await b.doctor()).verdict != "pass":  # noqa: ASYNC110
                    await asyncio.sleep(0.05)
            assert view.running
            told = {each.check: each.verdict for each in view.findings if each.check != "recovery"}
            assert of(await a.doctor(["membership"]), "membership")[0] == "warn"  # only the one authority can act
            assert set(told.values()) == {"pass"}, view.findings
            assert str(ports[1]) in of(view, "port")[1]
            b.home.config_path.write_text("port = what")
            assert of(await b.doctor(["config"]), "config")[0] == "fail"
            in_home = await diagnose_offline(homes[0], ["node", "port"])
            assert of(in_home, "node")[0] == "pass"
            assert "an embedded Node" in of(in_home, "node")[1]
            await a.set_config({"auto_create_tables": False})
            await b.add_table("plans", KEY, COLUMNS)
            await b.put("plans", {"id": "p1"}, {"done": 1})

            async def held() -> bool:
                return bool((await a.status()).held)

            await until(a, held)
            assert "meshnode table add plans" in of(await a.doctor(["held"]), "held")[1]

        async def gone() -> bool:
            return not a._runtime.peers.linked

        await until(a, gone)
        alone = await a.doctor(["links", "clock"])
        assert of(alone, "links")[0] == "warn"
        with closing(sqlite3.connect(a.home.database_path, isolation_level=None, timeout=10)) as connection:
            connection.execute("UPDATE meshnode_peers SET clock_offset_ms = 400000")
            connection.execute("UPDATE meshnode_outbound SET epoch = 'no epoch'")
        amiss = await a.doctor(["clock", "streams"])
        assert (of(amiss, "clock")[0], of(amiss, "streams")[0]) == ("fail", "fail"), amiss.findings
        assert "stalled" in of(amiss, "streams")[1]
        await a.set_online(False)
        cut = await a.doctor(["links", "port"])
        assert ("paused" in of(cut, "links")[1], of(cut, "port")[0]) == (True, "pass")


@pytest.mark.needs("/proc")
def test_a_process_is_found_by_its_port() -> None:
    with closing(socket.socket(socket.AF_INET6, socket.SOCK_DGRAM)) as taking:
        taking.bind(("::", 0))
        port = taking.getsockname()[1]
        assert process_at(port) == os.getpid()
    assert process_at(port) is None


def test_lock_holder_is_parsed_from_proc_locks() -> None:
    lines = ["1: FLOCK  ADVISORY  WRITE 3817 08:01:4711 0 EOF", "2: POSIX", ""]
    assert locks_file(lines, 3817, 4711)
    assert not locks_file(lines, 3817, 711)
    assert not locks_file(lines, 817, 4711)
