"""Reading and replacing an application's file, whatever state the application has left it in."""

import os
import sqlite3
import subprocess
import sys
import time
from contextlib import ExitStack, closing, nullcontext
from subprocess import PIPE

import pytest
from support.waiting import wait_until
from support.whole_files import BALLAST, SCHEMA, crash, execute, notes, query

from meshnode.app_files.sqlite.access import InUseError
from meshnode.app_files.whole_files import inspection, replacement, snapshots
from meshnode.app_files.whole_files.handles import open_all
from meshnode.app_files.whole_files.replacement import Replacement
from meshnode.app_files.whole_files.state import Defect
from meshnode.app_files.whole_files.versions import Content
from meshnode.errors import BusyError, CodecError
from meshnode.util import file_use

ADD = "INSERT INTO note VALUES ('{}');"
NEW = f"{SCHEMA}; {ADD.format('new')}"
on_linux = pytest.mark.needs("linux", "/proc", "OFD locks")  # for file leases


@pytest.fixture
def path(tmp_path):
    (tmp_path / "files").mkdir()
    return execute(tmp_path / "files" / "app.db", SCHEMA)


@pytest.fixture
def copy(tmp_path):
    return tmp_path / "copy"


def read(path, copy):
    copy.unlink(missing_ok=True)
    return snapshots.take(path, copy, lambda *_: None)


@pytest.fixture
def stage(copy, tmp_path):
    """Return a function that stages a new database for a path."""
    with ExitStack() as stack:

        def stage(path, script=NEW):
            content = read(execute(tmp_path / "new.db", script), copy)
            job = stack.enter_context(Replacement({path: snapshots.stamp_of(path)}))
            job.stage(path, inspection.chunks_of(copy), content, lambda *_: None)
            return job

        yield stage


def test_only_data_changes_the_digest(path, copy):
    first = read(path, copy)
    execute(path, "PRAGMA journal_mode = WAL; SELECT * FROM note; PRAGMA schema_version = 77")
    assert read(path, copy).digest == first.digest
    assert query(copy, "SELECT * FROM pragma_schema_version, pragma_journal_mode") == [(77, "wal")]
    execute(path, "PRAGMA user_version = 1")
    assert read(path, copy).digest != first.digest


def test_commits_in_a_leftover_wal_are_included(path, copy):
    crash(path, f"PRAGMA journal_mode = WAL; {ADD.format('committed')} BEGIN; {ADD.format('not committed')}")
    assert snapshots.stamp_of(path).wal
    read(path, copy)
    assert notes(copy) == ["committed"]


def test_a_hot_journal_is_rolled_back(path, copy):
    before = read(path, copy)
    crash(path, f"PRAGMA cache_size = 1; BEGIN; {BALLAST.format(100)}")
    assert path.stat().st_size > before.size
    assert read(path, copy) == before


@pytest.mark.needs("OFD locks")
def test_an_exclusive_lock_is_not_damage(path, copy):
    with closing(sqlite3.connect(path)) as app:
        app.executescript(f"PRAGMA locking_mode = EXCLUSIVE; {ADD.format('x')}")
        with pytest.raises(BusyError):
            read(path, copy)


@on_linux
def test_an_application_in_this_process_keeps_its_locks(path, copy, stage):
    probe = "import sqlite3, sys; sqlite3.connect(sys.argv[1], timeout=0).execute('BEGIN IMMEDIATE')"
    with closing(sqlite3.connect(path)) as app:
        app.execute("BEGIN IMMEDIATE")
        assert isinstance(read(path, copy), Content)
        with pytest.raises(InUseError):
            stage(path).install()
        assert b"locked" in subprocess.run([sys.executable, "-IS", "-c", probe, path], capture_output=True).stderr


def with_application_code(path):
    with closing(sqlite3.connect(path)) as db:
        db.create_collation("reversed", lambda left, right: (left < right) - (left > right))
        db.create_function("fold", 1, str.lower, deterministic=True)
        db.executescript(
            """CREATE TABLE word(text TEXT COLLATE reversed PRIMARY KEY CHECK (fold(text) <> '')) WITHOUT ROWID;
            CREATE TABLE tag(name, folded AS (fold(name))); CREATE INDEX by_fold ON tag(fold(name) COLLATE reversed);
            INSERT INTO word VALUES ('a'), ('b'); INSERT INTO tag VALUES ('A')"""
        )


def with_unknown_module(path):
    row = "'table', 'vectors', 'vectors', 0, 'CREATE VIRTUAL TABLE vectors USING vec0(x)'"
    execute(path, f"PRAGMA writable_schema = ON; INSERT INTO sqlite_master VALUES ({row})")


def with_later_syntax(path):
    change = "UPDATE sqlite_master SET sql = sql || ' WITH FUTURE OPTION' WHERE name = 'note'"
    execute(path, f"PRAGMA writable_schema = ON; {change}")


@pytest.mark.parametrize("extend", [with_application_code, with_unknown_module, with_later_syntax])
def test_what_only_the_application_understands_neither_is_damage_nor_hides_it(path, copy, extend):
    execute(path, BALLAST.format(20))
    (root,) = query(path, "SELECT rootpage FROM sqlite_master WHERE name = 'photo'")[0]
    extend(path)
    assert isinstance(read(path, copy), Content)
    with path.open("r+b") as file:
        file.seek(root * 4096)
        file.write(b"\xff" * 4096 * 3)
    assert read(path, copy) is Defect.DAMAGED


def test_defects(path, copy):
    execute(path, BALLAST.format(20))
    os.truncate(path, 5 * 4096)
    assert read(path, copy) is Defect.DAMAGED
    path.write_bytes(b"not a database" * 100)
    assert read(path, copy) is Defect.DAMAGED
    path.write_bytes(b"")
    assert read(path, copy) is Defect.EMPTY
    assert read(execute(path, "PRAGMA journal_mode = WAL"), copy) is Defect.EMPTY
    assert not read(execute(path, "CREATE VIRTUAL TABLE search USING fts5(text)"), copy).has_rows
    path.unlink()
    assert read(path, copy) is Defect.MISSING


def test_a_draft_must_match_its_digest(path, copy):
    expected = read(path, copy)
    read(execute(path, ADD.format("other")), copy)
    with Replacement({}) as job, pytest.raises(CodecError, match="digest"):
        job.stage(path, inspection.chunks_of(copy), expected, lambda *_: None)


@pytest.mark.needs("posix")
def test_replacing_keeps_permissions_and_links_and_removes_journals(path, stage, tmp_path):
    link = tmp_path / "link.db"
    link.symlink_to(path)
    path.chmod(0o640)
    for suffix, data in (("-wal", b""), ("-shm", b"stale"), ("-journal", bytes(512))):
        path.with_name(path.name + suffix).write_bytes(data)
    (job := stage(link)).install()
    assert job.new_stamps == {link: snapshots.stamp_of(path)}
    assert link.is_symlink()
    assert path.stat().st_mode & 0o777 == 0o640
    assert [each.name for each in path.parent.glob("app*")] == ["app.db"]
    assert notes(link) == ["new"]


@pytest.mark.needs("posix")
def test_a_change_that_keeps_the_mtime_prevents_replacing(path, stage):
    time.sleep(snapshots.settles_in_s([stamp := snapshots.stamp_of(path)]))
    job = stage(path)
    execute(path, ADD.format("mine"))
    os.utime(path, ns=(stamp.database[2],) * 2)
    with pytest.raises(replacement.ChangedError):
        job.install()
    assert notes(path) == ["mine"]


@on_linux
def test_an_application_that_starts_just_before_the_lock_keeps_its_file(path, stage, monkeypatch):
    script = "import sqlite3, sys; sqlite3.connect(sys.argv[1]).executescript(sys.argv[2])"
    lock, started = replacement._lock_exclusively, []

    def start_application_first(handle):
        if not started:
            started.append(subprocess.Popen([sys.executable, "-IS", "-c", script, path, ADD.format("mine")]))
            wait_until(lambda: file_use.is_awaited(path))
        lock(handle)

    monkeypatch.setattr(replacement, "_lock_exclusively", start_application_first)
    with pytest.raises(InUseError):
        stage(path).install()
    assert started[0].wait() == 0
    assert notes(path) == ["mine"]


@pytest.mark.parametrize("mode", ["delete", "truncate", "persist", "memory"])
def test_a_commit_during_the_copy_succeeds_and_spoils_the_copy(path, copy, mode):
    with closing(sqlite3.connect(path, timeout=0)) as app:
        app.execute(f"PRAGMA journal_mode = {mode}")
        with pytest.raises(BusyError, match="changed"):
            snapshots.take(path, copy, lambda *_: app.executescript(ADD.format("meanwhile")))
        read(path, copy)
    assert notes(copy) == ["meanwhile"]


def test_space_after_the_last_page_is_no_part_of_a_version(path, copy):
    before = read(path, copy)
    os.truncate(path, before.size + 10_000)
    assert read(path, copy) == before


def test_a_file_keeps_its_inode_and_so_its_mounts_and_acl(path, stage, tmp_path):
    os.link(path, mounted := tmp_path / "mounted.db")
    stage(path).install()
    execute(mounted, ADD.format("in the container"))
    assert notes(path) == ["new", "in the container"]


def test_a_read_only_connection_prevents_replacing(path, stage):
    job = stage(path)
    with closing(sqlite3.connect(f"{path.as_uri()}?mode=ro", uri=True)), pytest.raises(InUseError):
        job.install()


@on_linux
def test_nothing_is_written_through_a_descriptor_that_may_be_the_applications(path, stage, monkeypatch):
    job = stage(path)
    monkeypatch.setattr(file_use, "lease", lambda *_: nullcontext(True))
    with path.open("r+b"), pytest.raises(InUseError):
        job.install()


def test_a_connection_that_was_overlooked_drops_its_pages_and_its_schema(path, stage, monkeypatch):
    job = stage(path, f"CREATE TABLE setting(value); CREATE TABLE note(body); {ADD.format('new')}")  # equal counters
    monkeypatch.setattr(file_use, "is_open", lambda _path: False)
    monkeypatch.setattr(file_use, "is_awaited", lambda _path: False)
    monkeypatch.setattr(file_use, "lease", lambda *_: nullcontext(True))
    script = """import sqlite3, sys
db = sqlite3.connect(sys.argv[1]); print(db.execute("SELECT * FROM note").fetchall()); db.executescript(input())"""
    with subprocess.Popen([sys.executable, "-uISc", script, path], stdin=PIPE, stdout=PIPE, text=True) as app:
        assert app.stdout.readline() == "[]\n"
        job.install()
        app.communicate(ADD.format("mine"))
    assert notes(path) == ["new", "mine"]


@pytest.mark.parametrize("mode", ["delete", "wal"])
@pytest.mark.parametrize(("page_size", "photos"), [(4096, 1), (4096, 40), (512, 3), (65536, 30)])
def test_sqlite_rolls_back_an_interrupted_replacement(path, stage, monkeypatch, mode, page_size, photos):
    before = execute(path, f"PRAGMA journal_mode = {mode}; {BALLAST.format(20)}").read_bytes()
    job = stage(path, f"PRAGMA page_size = {page_size}; {SCHEMA}; {BALLAST.format(photos)}")
    monkeypatch.setattr(replacement, "sync_to_disk", sys.exit)
    with pytest.raises(SystemExit):
        job.install()
    assert path.read_bytes() != before
    assert query(path, "SELECT count(*) FROM photo") == [(20,)]
    assert path.read_bytes() == before


def test_an_old_file_that_release_0_3_0_has_left_is_removed(path, stage):
    (left := path.with_name(".meshnode-draft.0123456789abcdef.old")).touch()
    os.utime(left, (10**9, 10**9))
    stage(path)
    assert not left.exists()


@pytest.mark.needs("posix")
@pytest.mark.parametrize("is_reused", [False, True])
def test_a_file_stays_readable_when_another_connection_of_the_process_closes(path, tmp_path, is_reused):
    header = path.read_bytes()[:100]
    with ExitStack() as stack:
        with open(os.devnull):  # leaves a lower number free for the handle's own descriptor
            other = sqlite3.connect(path)
        handle = stack.enter_context(open_all([path]))[path]
        other.close()
        if is_reused:
            stack.enter_context((tmp_path / "unrelated").open("w+b"))
        assert handle.header() == header
        snapshots._check_at_rest(handle, header)
