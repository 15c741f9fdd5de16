"""What a migration derives from users' data is never fused with, or replaced by, another device's different result."""

import hashlib
import uuid

import pytest
from support.own_database import sql

pytestmark = pytest.mark.slow


def migrate(db, version, *statements):
    with db.migration(version=version):
        sql(db, *statements)


@pytest.fixture
def files(mesh, desk):
    return [node.database(node.home.path / "a.db", local=["drafts"]) for node in (desk, mesh.add("lap"))]


def reconnect(mesh, files, query):
    """Return the rows that both files end with."""
    mesh.heal()
    for _ in files:  # folding a row takes another exchange
        mesh.wait_synced()
    here, there = (sorted(sql(db, query)) for db in files)
    assert here == there
    return here


DIGESTS = {
    "hexadecimal": lambda text: hashlib.sha256(text.encode()).hexdigest(),
    "name-based UUID": lambda text: str(uuid.uuid5(uuid.NAMESPACE_URL, text)),
}


@pytest.mark.parametrize("digest", DIGESTS.values(), ids=DIGESTS)
def test_rows_that_differ_only_in_a_digest_of_users_data_both_stay(mesh, files, digest):
    mesh.partition()
    for db, title in zip(files, ["Beach", "Hills"], strict=True):
        migrate(db, 1, "CREATE TABLE pages (id INTEGER PRIMARY KEY, title TEXT)")
        sql(db, f"INSERT INTO pages (title) VALUES ('{title}')")
        create = "CREATE TABLE pictures (id INTEGER PRIMARY KEY, checksum TEXT, type TEXT)"
        migrate(db, 2, create, f"INSERT INTO pictures (checksum, type) VALUES ('{digest(title)}', 'png')")
    assert reconnect(mesh, files, "SELECT checksum FROM pictures") == sorted([(digest("Beach"),), (digest("Hills"),)])


@pytest.mark.parametrize("table", ["users", "drafts"])
def test_rows_that_differ_only_in_an_id_of_a_users_row_both_stay(mesh, files, table):
    owners = sorted(str(uuid.UUID(int=each << 90, version=4)) for each in (10, 11))
    mesh.partition()
    for node, db, owner in zip(mesh, files, owners, strict=True):
        migrate(db, 1, *(f"CREATE TABLE {name} (id TEXT PRIMARY KEY NOT NULL)" for name in ("users", "drafts")))
        sql(db, f"INSERT INTO {table} VALUES ('{owner}')")
        node.database(db.path, local=["drafts"], synced=["quotas"])  # a copy of local data would stay local
        create = "CREATE TABLE quotas (id INTEGER PRIMARY KEY, owner TEXT, pages INTEGER)"
        migrate(db, 2, create, f"INSERT INTO quotas (owner, pages) SELECT id, 100 FROM {table}")
    assert reconnect(mesh, files, "SELECT owner FROM quotas") == [(each,) for each in owners]


def test_rows_that_differ_only_in_an_id_from_inside_a_users_text_both_stay(mesh, files):
    owners = sorted(str(uuid.UUID(int=each << 90, version=4)) for each in (10, 11))
    mesh.partition()
    for db, owner in zip(files, owners, strict=True):
        migrate(db, 1, "CREATE TABLE jobs (id INTEGER PRIMARY KEY, options TEXT)")
        sql(db, f"INSERT INTO jobs (options) VALUES (json_object('owner', '{owner}'))")
        create = "CREATE TABLE quotas (id INTEGER PRIMARY KEY, owner TEXT, pages INTEGER)"
        migrate(db, 2, create, "INSERT INTO quotas (owner, pages) SELECT json_extract(options, '$.owner'), 9 FROM jobs")
    assert reconnect(mesh, files, "SELECT owner FROM quotas") == [(each,) for each in owners]


def test_a_starter_row_with_a_random_uuid_still_exists_once_beside_users_rows(mesh, files):
    mesh.partition()
    for number, db in enumerate(files, 10):
        migrate(db, 1, "CREATE TABLE notes (id INTEGER PRIMARY KEY, text TEXT)")
        sql(db, f"INSERT INTO notes (text) VALUES ('note {number}')")
        create = "CREATE TABLE folders (id INTEGER PRIMARY KEY, uid TEXT, name TEXT)"
        uid = uuid.UUID(int=number << 90, version=4)
        migrate(db, 2, create, f"INSERT INTO folders (uid, name) VALUES ('{uid}', 'Inbox')")
    assert reconnect(mesh, files, "SELECT name FROM folders") == [("Inbox",)]


ADD_POSITION = {
    "added": ["ALTER TABLE lists ADD COLUMN position INTEGER NOT NULL DEFAULT 0"],
    "rebuilt": [
        "CREATE TABLE new (id TEXT PRIMARY KEY NOT NULL, position INTEGER NOT NULL DEFAULT 0)",
        "INSERT INTO new (id) SELECT id FROM lists",
        "DROP TABLE lists",
        "ALTER TABLE new RENAME TO lists",
    ],
}


@pytest.mark.parametrize("apart", [False, True])
@pytest.mark.parametrize("add", ADD_POSITION.values(), ids=ADD_POSITION)
def test_a_computed_default_conflicts_with_another_devices_result(mesh, files, add, apart):
    for db in files:
        migrate(db, 1, "CREATE TABLE lists (id TEXT PRIMARY KEY NOT NULL)")
    sql(files[0], "INSERT INTO lists VALUES ('home'), ('work')")
    mesh.wait_synced()
    if apart:
        mesh.partition()
    for db, order in zip(files, [("home", "work"), ("work", "home")], strict=True):
        migrate(db, 2, *add, *(f"UPDATE lists SET position = {n} WHERE id = '{key}'" for n, key in enumerate(order)))
        mesh.wait_synced()
    reconnect(mesh, files, "SELECT * FROM lists")
    for node in mesh:
        assert [{each.ours.value, each.theirs.value} for each in node.conflicts()] == [{0, 1}] * 2


POSITION = "row_number() OVER (ORDER BY note)"
LETTER = f"char(64 + {POSITION})"


def issue_invoices(mesh, files, columns, number, source, apart):
    """Have each device number its entries' invoices. March's is the first on one, and January's on the other."""
    upgrade = [
        f"CREATE TABLE invoices ({columns}, paid INTEGER DEFAULT 0)",
        f"INSERT INTO invoices (number, entry) SELECT {number}, {source} FROM entries",
    ]
    march, january = (uuid.UUID(int=each << 90, version=4) for each in (10, 11))
    for db in files:
        migrate(db, 1, "CREATE TABLE entries (id INTEGER PRIMARY KEY, note TEXT, uid TEXT)")
    sql(files[0], f"INSERT INTO entries (note, uid) VALUES ('March', '{march}')")
    mesh.wait_synced()
    if apart:
        mesh.partition()
    migrate(files[0], 2, *upgrade)
    sql(files[1], f"INSERT INTO entries (note, uid) VALUES ('January', '{january}')")
    mesh.wait_synced()
    migrate(files[1], 2, *upgrade)


INVOICES = {
    "foreign key": ("number INTEGER UNIQUE, entry INTEGER REFERENCES entries", POSITION, "id"),
    "copied text": ("number INTEGER UNIQUE, entry TEXT", POSITION, "note"),
    "number in a text": ("number TEXT UNIQUE, entry TEXT", f"'INV-' || {POSITION}", "note"),
    "copied id": ("number TEXT UNIQUE, entry TEXT", LETTER, "uid"),
}


@pytest.mark.parametrize("apart", [False, True])
@pytest.mark.parametrize(("columns", "number", "source"), INVOICES.values(), ids=INVOICES)
def test_rows_that_share_only_a_computed_number_are_not_fused(mesh, files, columns, number, source, apart):
    issue_invoices(mesh, files, f"id INTEGER PRIMARY KEY, {columns}", number, source, apart)
    sql(files[1], f"UPDATE invoices SET paid = 1 WHERE entry = (SELECT {source} FROM entries WHERE note = 'January')")
    paid = reconnect(mesh, files, f"SELECT note FROM invoices JOIN entries ON entries.{source} = entry WHERE paid")
    assert ("March",) not in paid
    for node in mesh:
        assert [each.kind for each in node.conflicts()] == ["unique"]


@pytest.mark.parametrize("apart", [False, True])
@pytest.mark.parametrize("key", ["id INTEGER PRIMARY KEY, number TEXT UNIQUE", "number TEXT PRIMARY KEY NOT NULL"])
def test_rows_with_one_name_conflict_where_they_began_differently(mesh, files, key, apart):
    issue_invoices(mesh, files, f"{key}, entry TEXT", LETTER, "note", apart)
    reconnect(mesh, files, "SELECT number, entry FROM invoices")
    for node in mesh:
        assert [{each.ours.value, each.theirs.value} for each in node.conflicts()] == [{"January", "March"}]
