"""A program that changes process-wide settings and then uses two nodes: `host_program.py FOLDER before|after`."""

import asyncio
import csv
import decimal
import enum
import locale
import logging
import multiprocessing
import os
import socket
import sqlite3
import stat
import sys
import warnings
from contextlib import closing, suppress
from dataclasses import dataclass
from decimal import Decimal
from pathlib import Path

from meshnode import BlockingNode, open_database

LONG_TEXT = "x" * 100_000


@dataclass
class Account:
    id: str
    balance: Decimal
    is_open: bool = True


def set_gui_policy():
    class GuiPolicy(asyncio.DefaultEventLoopPolicy):
        """Has one loop for the whole process, as the policies of GUI toolkits do."""

        def new_event_loop(self):
            raise AssertionError("the node asked for the GUI's loop")

        def set_event_loop(self, loop):
            raise AssertionError("the node replaced the GUI's loop")

    asyncio.set_event_loop_policy(GuiPolicy())


def change_settings(folder):
    for kind in (int, float, str, bytes, bytearray, memoryview, type(None), enum.Enum, enum.IntEnum, enum.StrEnum):
        sqlite3.register_adapter(kind, lambda _: "adapted")
    sqlite3.register_adapter(bool, lambda value: "true" if value else "false")
    for name in ("integer", "int", "text", "blob", "real"):
        sqlite3.register_converter(name, lambda _: "converted")
    with warnings.catch_warnings(action="ignore"):  # policies are deprecated
        set_gui_policy()
    for context in decimal.getcontext(), decimal.DefaultContext:
        context.prec, context.capitals, context.traps[decimal.Inexact] = 2, 0, True
    for name in ("de_DE.UTF-8", "tr_TR.UTF-8"):
        with suppress(locale.Error):
            locale.setlocale(locale.LC_ALL, name)
    socket.setdefaulttimeout(0.000001)
    os.umask(0)
    warnings.simplefilter("error")
    warnings.filterwarnings("ignore", "Column 'is_open' .* may be taken for another row's id")
    csv.field_size_limit(10)
    sys.set_int_max_str_digits(640)
    multiprocessing.set_start_method("spawn")
    logging.basicConfig(level=logging.DEBUG, filename=folder / "log")
    os.environ.update(dict.fromkeys(("http_proxy", "https_proxy", "all_proxy"), "http://127.0.0.1:9"))


def commit(db, sql, parameters=(), **options):
    with closing(sqlite3.connect(db.path, factory=db.connection_class, **options)) as connection, connection:
        return connection.execute(sql, parameters).fetchall()


def sync(nodes):
    for node in (*nodes, *nodes):
        node.wait_synced(timeout_s=30)


def edit_own_database(nodes, here, there):
    types = {"detect_types": sqlite3.PARSE_DECLTYPES | sqlite3.PARSE_COLNAMES}
    commit(here, "INSERT INTO tasks (title, done) VALUES ('Water', ?)", [True], **types)
    commit(here, "INSERT INTO tasks (title, done) VALUES ('Feed', ?)", [False], **types)
    commit(here, "UPDATE tasks SET title = 'Sweep' WHERE title = 'Feed'", **types)
    here.undo()
    sync(nodes)
    assert commit(there, "SELECT title, done FROM tasks ORDER BY 1") == [("Feed", "false"), ("Water", "true")]
    assert there.query("SELECT title FROM tasks WHERE done = ?", [True]) == [{"title": "Water"}]
    with closing(sqlite3.connect(there.path)) as writer:
        writer.execute("DELETE FROM tasks")  # in a shared cache, this would lock the table
        assert len(there.query("SELECT * FROM tasks")) == 2
    assert commit(there, "SELECT title FROM tasks LIMIT 1", **types) == [("converted",)]


def count_two_edits(nodes):
    accounts = [node.table("accounts", Account).create(key="id") for node in nodes]
    accounts[0].upsert(Account("cash", Decimal("1000.01")))
    accounts[0].upsert(Account("round", Decimal("1E+3"), is_open=False))
    sync(nodes)
    nodes[1].set_online(False)
    for table, balance in zip(accounts, ("1000.02", "1234.56"), strict=True):
        table.patch("cash", balance=Decimal(balance))
    nodes[1].set_online(True)
    sync(nodes)
    nodes[0].settle_conflicts([nodes[0].conflicts()[0].id], choice="count")
    sync(nodes)
    found = nodes[1].query("SELECT balance, is_open FROM accounts ORDER BY id")
    assert found == [{"balance": "1234.57", "is_open": 1}, {"balance": "1E+3", "is_open": 0}], found


def store_values(nodes, folder):
    nodes[0].add_table("cells", {"id": "INTEGER"}, {"size": "REAL", "data": "BLOB", "note": "TEXT"})
    nodes[0].put("cells", {"id": 1}, {"size": 2.5, "data": b"bytes", "note": None})
    (folder / "more.csv").write_text(f"id,note\n2,{LONG_TEXT}\n", encoding="utf-8")
    list(nodes[0].import_table("cells", folder / "more.csv"))
    sync(nodes)
    found = [tuple(row.values()) for row in nodes[1].query("SELECT id, size, data, note FROM cells ORDER BY id")]
    assert found == [(1, 2.5, b"bytes", None), (2, None, None, LONG_TEXT)]
    assert csv.field_size_limit() == 10
    with closing(open_database(nodes[1].home)) as connection:
        assert connection.execute("SELECT ?", [True]).fetchall() == [("true",)]


def main(folder, when):
    os.chdir(folder)
    if when == "before":
        change_settings(folder)
    with (
        BlockingNode.open("desk", name="desk", listen="127.0.0.1", mdns_enabled=False, control=True) as desk,
        BlockingNode.open("lap", name="lap", listen="127.0.0.1", mdns_enabled=False) as lap,
    ):
        nodes, databases = (desk, lap), [desk.database("desk.db"), lap.database("lap.db")]
        for db in databases:
            with db.migration(version=1):
                commit(db, "CREATE TABLE tasks (id INTEGER PRIMARY KEY, title TEXT, done TEXT)")
        os.chdir(folder.parent)
        if when == "after":
            change_settings(folder)
        lap.join(desk.invite().invite)
        edit_own_database(nodes, *databases)
        store_values(nodes, folder)
        count_two_edits(nodes)
        for node in nodes:
            assert node.check().count == 0
            assert os.name == "nt" or stat.S_IMODE(node.home.path.stat().st_mode) == 0o700
    assert not [line for line in (folder / "log").read_text().splitlines() if line.startswith("ERROR")]


if __name__ == "__main__":
    main(Path(sys.argv[1]), sys.argv[2])
