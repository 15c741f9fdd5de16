"""Finding out who has a file open, and delaying a program that opens it."""

import sqlite3
import subprocess
import sys
from contextlib import closing, contextmanager
from pathlib import Path
from types import SimpleNamespace

import pytest
from support.waiting import wait_until

from meshnode.app_files.sqlite import app_file
from meshnode.app_files.sqlite.access import InUseError, open_if_closed
from meshnode.util import file_use, private_files

CONNECT = "import sqlite3, sys; db = sqlite3.connect(sys.argv[1], timeout=0, isolation_level=None)"

needs_proc_on_linux = pytest.mark.needs(*(["/proc"] if sys.platform == "linux" else []))


@pytest.fixture
def path(tmp_path):
    with closing(sqlite3.connect(tmp_path / "app.db")) as db:
        db.execute("CREATE TABLE t (x)")
    return tmp_path / "app.db"


def program(path, code):
    pipes = dict.fromkeys(("stdin", "stdout", "stderr"), subprocess.PIPE)
    return subprocess.Popen([sys.executable, "-c", f"{CONNECT}; {code}", path], text=True, **pipes)


@contextmanager
def open_elsewhere(path):
    with program(path, "print(flush=True); sys.stdin.read()") as other:
        other.stdout.readline()
        yield


def is_closed(path):
    try:
        with open_if_closed(path, 60):
            return True
    except InUseError:
        return False


@needs_proc_on_linux
def test_a_program_that_holds_no_lock_is_found(path):
    with open_elsewhere(path):
        assert not is_closed(path)
    assert is_closed(path)


@needs_proc_on_linux
def test_looking_leaves_this_process_its_locks(path):
    with closing(sqlite3.connect(path)) as db:
        db.execute("BEGIN EXCLUSIVE")
        assert not is_closed(path)
        assert "database is locked" in program(path, "db.execute('SELECT * FROM t')").communicate()[1]


@pytest.mark.parametrize(("result", "is_open"), [(4, True), (0, False), (-1, False)])
def test_macos_reports_the_bytes_of_the_process_ids_that_it_found(path, monkeypatch, result, is_open):
    monkeypatch.setattr(file_use, "sys", SimpleNamespace(platform="darwin"))
    monkeypatch.setattr("ctypes.CDLL", lambda _name: SimpleNamespace(proc_listpidspath=lambda *_: result))
    assert file_use.is_open(path) is is_open


if sys.platform == "linux":

    def leases(path):
        lines = Path("/proc/locks").read_text().splitlines()
        return [line.split()[2] for line in lines if "LEASE" in line and f":{path.stat().st_ino} " in line]

    @pytest.mark.needs("/proc")
    def test_a_program_without_a_busy_timeout_is_delayed_instead_of_locked_out(path):
        with open_if_closed(path, 60) as db:
            db.executescript("BEGIN EXCLUSIVE; INSERT INTO t VALUES (7)")
            other = program(path, "print(db.execute('SELECT * FROM t').fetchall())")
            wait_until(lambda: other.poll() is not None or "BREAKING" in leases(path))
            db.execute("COMMIT")
        assert other.communicate() == ("[(7,)]\n", "")

    @pytest.mark.needs("/proc")
    def test_a_lease_ends_in_time_for_code_that_the_holder_waits_for(path):
        with open_if_closed(path, 0.1), private_files.open_file(path) as file:
            assert (file.read(6), leases(path)) == (b"SQLite", [])

    @pytest.mark.needs("/proc")
    def test_the_holder_can_open_the_file_again(path):
        with open_if_closed(path, 60):
            assert leases(path) == ["ACTIVE"]
            with app_file.open_file(path):
                assert leases(path) == []

    @pytest.mark.needs("/proc")
    def test_processes_are_searched_where_no_lease_is_granted(path, monkeypatch):
        monkeypatch.setattr(file_use, "_take_lease", lambda _descriptor: PermissionError())
        with open_elsewhere(path):
            assert not is_closed(path)
        assert is_closed(path)
