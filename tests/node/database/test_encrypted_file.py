"""In an encrypted home, an application's own file leaves no readable byte, and otherwise works like a plain one."""

import shutil
import sqlite3
from contextlib import closing
from datetime import date
from decimal import Decimal

import pytest
from support.encrypted_files import MARK, NOTES, command, files_with_mark, notes, open_node, run_program, write_notes
from support.own_database import sql, until

from meshnode import open_database, restore
from meshnode.app_files.adoption.showing import deferred_values
from meshnode.errors import UsageError

pytestmark = [pytest.mark.slow, pytest.mark.needs("sqlcipher3")]

KILLED_WHILE_WRITING = f"""
import os, sys
from support.encrypted_files import open_node
node = open_node(sys.argv[1])
connection = node.database(sys.argv[2]).connect()
with connection:
    connection.execute("INSERT INTO notes (text) VALUES ('{MARK} committed')")
connection.execute("PRAGMA cache_size = 5")
connection.executemany("INSERT INTO notes (text) VALUES (?)", [["{MARK}" * 200]] * 500)
os._exit(9)
"""


@pytest.fixture
def db(tmp_path):
    with open_node(tmp_path / "home", encrypt=True) as node:
        yield node.database(tmp_path / "a.db")


@pytest.mark.parametrize("encrypt", [True, False])
def test_no_file_shows_a_value_after_edits_a_migration_a_conflict_a_backup_and_a_kill(tmp_path, encrypt):
    """The plain home is the control, which shows that the search works."""
    ours, theirs = tmp_path / "ours", tmp_path / "theirs"
    home, file = ours / "home", ours / "a.db"
    ours.mkdir()
    theirs.mkdir()
    with closing(sqlite3.connect(file)) as used:
        used.executescript(f"{NOTES}; INSERT INTO notes (text) VALUES ('{MARK} first')")

    with open_node(home, encrypt=encrypt) as desk, open_node(theirs / "home", invite=desk.invite().invite) as lap:
        here, there = desk.database(file), lap.database(theirs / "a.db")
        for each in here, there:
            with each.migration(version=1):
                sql(each, NOTES, "ALTER TABLE notes ADD COLUMN tag TEXT")
        until(lambda: notes(there) == [f"{MARK} first"])
        lap.set_online(False)
        sql(here, f"UPDATE notes SET text = '{MARK} here'")
        sql(there, f"UPDATE notes SET text = '{MARK} there'")
        lap.set_online(True)
        until(lambda: desk.conflicts() and notes(here) == notes(there))
        assert desk.backup(ours / "backup").adopted == [str(file)]
        assert desk.check().count == 0
        synced = notes(here)
    assert bool(files_with_mark(ours)) != encrypt

    killed = run_program(KILLED_WHILE_WRITING, home, file)
    assert killed.returncode == 9, killed.stderr
    assert file.with_name("a.db-wal").stat().st_size > 500_000
    assert list((home / "before-adopt").iterdir())
    assert bool(files_with_mark(ours)) != encrypt
    with open_node(home) as desk:
        assert notes(desk.database(file)) == sorted([*synced, f"{MARK} committed"])


def test_large_values_are_checked_out_whole_and_stay_unreadable(tmp_path, monkeypatch):
    monkeypatch.setattr(deferred_values, "_HELD_BYTES", 0)  # each is read back from the store, as in a large checkout
    body = f"'{MARK}é' || hex(randomblob(%d))"
    changes = [
        f"INSERT INTO photo VALUES (1, 'a', 0, {body % 3000}), (2, 'b', 0, CAST({body % 3000} AS BLOB))",
        f"INSERT INTO photo VALUES (3, 'c', 0, CAST({body % 700_000} AS BLOB))",  # too large for an event
        "UPDATE photo SET seen = 1",
        "UPDATE photo SET body = CAST(body AS BLOB) WHERE id = 1",
        "UPDATE photo SET name = NULL; UPDATE photo SET name = char(100 - id)",  # two rows swap a unique value
        "UPDATE photo SET id = id + 10",
        "DELETE FROM photo WHERE id = 11",
    ]
    with (
        open_node(tmp_path / "desk", encrypt=True) as desk,
        open_node(tmp_path / "lap", encrypt=True, invite=desk.invite().invite) as lap,
    ):
        here, there = desk.database(tmp_path / "desk.db"), lap.database(tmp_path / "lap.db")
        for each in here, there:
            with each.migration():
                sql(each, "CREATE TABLE photo (id INTEGER PRIMARY KEY, name TEXT UNIQUE, seen INTEGER, body)")

        def are_equal():
            return sql(there, "SELECT * FROM photo ORDER BY id") == sql(here, "SELECT * FROM photo ORDER BY id")

        for change in changes:
            sql(here, *change.split("; "))
            until(are_equal)
        here.undo()
        until(are_equal)
        desk.wait_synced()
        assert sql(there, "SELECT id, typeof(body), length(body) FROM photo ORDER BY id") == [
            (11, "blob", 6013),
            (12, "blob", 6013),
            (13, "blob", 1_400_013),
        ]
        assert (lap.conflicts(), lap.check().count) == ([], 0)
        assert not files_with_mark(tmp_path)


def test_a_backup_restores_the_file_encrypted(tmp_path):
    home, file = tmp_path / "home", tmp_path / "a.db"
    with open_node(home, encrypt=True) as node:
        write_notes(node.database(file), "kept")
        node.backup(tmp_path / "backup")
    shutil.rmtree(home)
    file.unlink()

    assert restore(tmp_path / "backup", home).adopted == [str(file)]
    assert not files_with_mark(tmp_path)
    with open_node(home) as node:
        assert notes(node.database(file)) == [f"{MARK} kept"]


def test_commands_in_another_process_read_check_and_repair_the_file(tmp_path):
    home, file = tmp_path / "home", tmp_path / "a.db"
    with open_node(home, encrypt=True) as node:
        write_notes(node.database(file), *(f"{number} {'x' * 500}" for number in range(200)))
        assert node.check().count == 0  # signs the writes
    assert "200" in command(home, "query", "SELECT count(*) FROM notes").stdout
    assert command(home, "check").returncode == 0
    assert "part of an adopted database" in command(home, "backup", file, "--force").stderr

    with file.open("r+b") as damaged:
        damaged.seek(20 * 4096 + 100)
        damaged.write(bytes(100))
    assert command(home, "check").returncode == 1
    repaired = command(home, "check", "--repair")
    assert repaired.returncode == 0, repaired
    assert not files_with_mark(tmp_path)
    with open_node(home) as node:
        assert len(notes(node.database(file))) == 200


def test_the_file_stays_readable_after_a_new_identity_and_a_lost_store(tmp_path):
    home, file = tmp_path / "home", tmp_path / "a.db"
    with open_node(tmp_path / "desk") as desk:
        with open_node(home, encrypt=True, invite=desk.invite().invite) as node:
            write_notes(node.database(file), "kept")
        renewed = command(home, "identity", "renew", "-", stdin=desk.invite().invite)
        assert renewed.returncode == 0, renewed
    assert MARK in command(home, "query", "SELECT text FROM notes").stdout

    for each in home.glob("meshnode.db*"):
        each.unlink()
    command(home, "check", "--repair")
    with closing(open_database(home)) as connection:
        assert connection.execute("SELECT text FROM notes").fetchall() == [(f"{MARK} kept",)]


def test_used_devices_pair_while_a_connection_is_open(tmp_path):
    with open_node(tmp_path / "desk", encrypt=True) as desk, open_node(tmp_path / "lap", encrypt=True) as lap:
        here, there = desk.database(tmp_path / "desk" / "a.db"), lap.database(tmp_path / "lap" / "a.db")
        write_notes(here, "desk")
        write_notes(there, "lap")
        with closing(there.connect()) as connection:
            lap.join(desk.invite().invite)
            until(lambda: connection.execute("SELECT count(*) FROM notes").fetchall() == [(2,)])
        until(lambda: notes(here) == [f"{MARK} desk", f"{MARK} lap"])
        assert not files_with_mark(tmp_path)


def test_a_moved_installation_finds_its_file(tmp_path):
    (old := tmp_path / "old").mkdir()
    with open_node(old / "home", encrypt=True) as node:
        write_notes(node.database(old / "a.db"), "moved")
    new = old.rename(tmp_path / "new")
    with open_node(new / "home") as node:
        assert [each.database for each in node.status().files] == [str(new / "a.db")]
        assert notes(node.database(new / "a.db")) == [f"{MARK} moved"]


def test_another_program_s_file_is_still_refused(tmp_path):
    with closing(sqlite3.connect(tmp_path / "other.db")) as other:
        other.execute(NOTES)
    with open_node(tmp_path / "home", encrypt=True) as node, pytest.raises(UsageError, match="lack the key"):
        node.adopt_file(tmp_path / "other.db", tables=["notes"])


def test_a_connection_has_the_errors_rows_adapters_and_converters_of_sqlite3(db, monkeypatch):
    monkeypatch.setitem(sqlite3.adapters, (Decimal, sqlite3.PrepareProtocol), str)
    monkeypatch.setitem(sqlite3.converters, "MONEY", lambda data: Decimal(data.decode()))
    with closing(sqlite3.connect(db.path, factory=db.connection_class, detect_types=sqlite3.PARSE_DECLTYPES)) as own:
        own.row_factory = sqlite3.Row
        own.execute("CREATE TABLE prices (name TEXT PRIMARY KEY, amount MONEY TEXT)")
        own.execute("INSERT INTO prices VALUES (:name, :amount)", {"name": "tea", "amount": Decimal("1.10")})
        assert dict(own.execute("SELECT * FROM prices").fetchone()) == {"name": "tea", "amount": Decimal("1.10")}
        with pytest.raises(sqlite3.IntegrityError, match="UNIQUE") as raised:
            own.execute("INSERT INTO prices VALUES ('tea', 2)")
        assert raised.value.sqlite_errorcode & 0xFF == sqlite3.SQLITE_CONSTRAINT
        assert any("'tea'" in line for line in own.iterdump())


def test_a_copy_is_encrypted_or_refused(db, tmp_path):
    write_notes(db, "copied")
    with closing(db.connect()) as own, closing(sqlite3.connect(tmp_path / "plain.db")) as plain:
        own.execute("VACUUM INTO ?", [str(tmp_path / "copy.db")])
        with pytest.raises(sqlite3.NotSupportedError, match="VACUUM INTO"):
            own.backup(plain)
        with pytest.raises(sqlite3.NotSupportedError, match="blobopen"):
            own.blobopen("notes", "text", 1)
    assert (tmp_path / "copy.db").stat().st_size
    assert not files_with_mark(tmp_path)


@pytest.mark.needs("sqlalchemy")
def test_sqlalchemy(db):
    from sqlalchemy import URL, create_engine, exc, select
    from sqlalchemy.orm import DeclarativeBase, Mapped, Session, mapped_column

    class Base(DeclarativeBase):
        pass

    class Day(Base):
        __tablename__ = "days"
        id: Mapped[int] = mapped_column(primary_key=True)
        day: Mapped[date] = mapped_column(unique=True)

    engine = create_engine(URL.create("sqlite", database=str(db.path)), connect_args={"factory": db.connection_class})
    with db.migration():
        Base.metadata.create_all(engine)
    with Session(engine) as session:
        session.add_all([Day(day=date(2027, 1, 1)), Day(day=date(2027, 1, 2))])
        session.commit()
        session.add(Day(day=date(2027, 1, 1)))
        with pytest.raises(exc.IntegrityError):
            session.commit()
        session.rollback()
        assert [each.day.day for each in session.scalars(select(Day).order_by(Day.day))] == [1, 2]
    engine.dispose()
    db.undo()
    assert db.query("SELECT * FROM days") == []


@pytest.mark.needs("peewee")
def test_peewee(db):
    import peewee

    class Price(peewee.Model):
        amount = peewee.DecimalField(unique=True)

    orm = peewee.SqliteDatabase(db.path, factory=db.connection_class)
    Price.bind(orm)
    with orm.connection_context():
        with db.migration():
            Price.create_table()
        with orm.atomic("IMMEDIATE"):
            Price.create(amount=Decimal("1.5"))
        with pytest.raises(peewee.IntegrityError):
            Price.create(amount=Decimal("1.5"))
        assert [each.amount for each in Price.select()] == [Decimal("1.5")]


DJANGO = f"""
import sys, django
from django.conf import settings
from django.core.management import call_command
from django.db import IntegrityError
from support.encrypted_files import open_node
with open_node(sys.argv[1], encrypt=True) as node:
    db = node.database(sys.argv[2])
    options = {{"factory": db.connection_class, "transaction_mode": "IMMEDIATE"}}
    settings.configure(
        INSTALLED_APPS=["django.contrib.auth", "django.contrib.contenttypes"],
        DATABASES={{"default": {{"ENGINE": "django.db.backends.sqlite3", "NAME": db.path, "OPTIONS": options}}}},
    )
    django.setup()
    with db.migration():
        call_command("migrate", verbosity=0)
    from django.contrib.auth.models import User
    made = User.objects.create(username="{MARK}")
    found = User.objects.get()
    assert (found.date_joined, found.is_active) == (made.date_joined, True)
    try:
        User.objects.create(username="{MARK}")
    except IntegrityError:
        print("refused")
"""


@pytest.mark.needs("django")
def test_django(tmp_path):
    done = run_program(DJANGO, tmp_path / "home", tmp_path / "a.db")
    assert (done.returncode, done.stdout) == (0, "refused\n"), done.stderr
    assert not files_with_mark(tmp_path)
