"""Installations that were used apart keep all their rows when they pair, and share those that a migration seeded."""

import sqlite3
from contextlib import closing

import pytest
from support.own_database import ENTRIES, LEGS, insert, ledger, memos, sql

pytestmark = pytest.mark.slow


def pair(host, guest, **options):
    guest.join(host.invite().invite, **options)
    for node, peer in (guest, host), (host, guest), (guest, host):
        node.wait_synced(peer.status().name)


def test_only_later_inserts_stay_distinct(mesh, desk, tmp_path):
    nodes, files = (desk, mesh.add("lap", paired=False)), []
    for node, cents in zip(nodes, (12, 34), strict=True):
        with closing(sqlite3.connect(file := tmp_path / f"{cents}.db")) as connection:
            connection.executescript(f"{ENTRIES}; {LEGS}; {insert('Before adoption')}")
        files.append(db := node.database(file))
        sql(db, "BEGIN", insert("Seeded"), "PRAGMA user_version = 2")
        sql(db, "BEGIN", "CREATE TABLE tags (id INTEGER PRIMARY KEY, name)", "INSERT INTO tags (name) VALUES ('Food')")
        sql(db, "CREATE TABLE accounts (id INTEGER PRIMARY KEY, name UNIQUE)")
        sql(db, "INSERT INTO accounts (name) VALUES ('Cash')")
        sql(db, insert("Groceries"), f"INSERT INTO legs (entry, cents) VALUES (last_insert_rowid(), {cents})")
        node.wait_synced()
    pair(*nodes)
    for db in files:
        assert memos(db) == ["Before adoption", "Groceries", "Groceries", "Seeded"]
        assert sql(db, "SELECT sum(cents) FROM legs GROUP BY entry ORDER BY 1") == [(12,), (34,)]
        assert sql(db, "SELECT name FROM accounts UNION ALL SELECT name FROM tags") == [("Cash",), ("Food",)]


def test_rows_stay_distinct_when_a_third_installation_pairs(mesh, desk, tmp_path):
    nodes = [desk, mesh.add("lap", paired=False), mesh.add("pad", paired=False)]
    files = [ledger(node, tmp_path / f"{at}.db") for at, node in enumerate(nodes)]
    for db in files[1:]:
        sql(db, insert("Bus"))
    for guest in nodes[1:]:
        pair(desk, guest)
    assert memos(files[0]) == ["Bus", "Bus"]


def test_a_row_that_two_devices_bring_from_one_mesh_arrives_once(mesh, desk, tmp_path):
    lap, pad = mesh.add("lap"), mesh.add("pad", paired=False)
    here, _, target = (ledger(node, tmp_path / f"{at}.db") for at, node in enumerate((desk, lap, pad)))
    sql(here, insert("Bus"))
    for node in desk, lap:
        node.wait_synced()
    for guest in desk, lap:
        pair(pad, guest, leave_members=True)
    assert memos(target) == ["Bus"]
