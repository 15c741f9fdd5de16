"""A table never syncs without the table that it refers to, unless the user has asked for that."""

import pytest
from msgspec.structs import replace
from support.working_copies import adopted, agreed, devices, sync

from meshnode.app_files.adoption import status
from meshnode.app_files.sqlite import schema
from meshnode.errors import RegistrationError
from meshnode.model.profiles import Profile
from meshnode.store.tables import adopted_files

FOLDER = "CREATE TABLE folder (id INTEGER PRIMARY KEY, label TEXT COLLATE own UNIQUE);"
OTHER = "CREATE TABLE other (id INTEGER PRIMARY KEY);"
PAGE = "CREATE TABLE page (title TEXT, revision INTEGER, body, UNIQUE (title, revision));"


def with_collation(device, script):
    with device.app() as db:
        db.create_collation("own", lambda one, other: (one > other) - (one < other))
        db.executescript(script)


def gaps(device):
    return [problem for problem, _ in device.bench.read(lambda tx: status.schema_gaps(tx, device.home))]


@pytest.mark.parametrize(
    ("column", "rows"),
    [
        ("place REFERENCES folder", ""),
        ("folder_id INTEGER", ""),
        ("fid INTEGER", ""),
        ("mid INTEGER", "INSERT INTO folder VALUES (1700000000001, 'x'); INSERT INTO card VALUES (1, 1700000000001)"),
    ],
)
def test_adopt_refuses_a_child_of_a_table_that_cannot_sync(column, rows, tmp_path):
    (device,) = devices(tmp_path, 1)
    with_collation(device, f"{FOLDER}{OTHER}CREATE TABLE card (id INTEGER PRIMARY KEY, {column}); {rows}")
    before = device.back_up()
    with pytest.raises(RegistrationError, match=r"card\.\w+ .*'folder'.*own collation.*--local card.*--local folder"):
        device.adopt()
    assert device.back_up() == before


@pytest.mark.parametrize(
    ("answer", "tables", "warnings"),
    [
        ({"local": ["card"]}, ["other"], 0),
        ({"local": ["folder"]}, ["card", "other"], 1),
        ({"references": {"card.fid": ""}}, ["card", "other"], 0),
    ],
)
def test_each_answer_to_the_refusal_lets_the_file_be_adopted(answer, tables, warnings, tmp_path):
    (device,) = devices(tmp_path, 1)
    with_collation(device, f"{FOLDER}{OTHER}CREATE TABLE card (id INTEGER PRIMARY KEY, fid INTEGER)")
    proposal = device.adopt(**answer)
    assert (proposal.tables, len(proposal.warnings), gaps(device)) == (tables, warnings, [])
    assert device.adopt().tables == tables


def test_a_column_that_only_shares_the_name_of_a_local_table_is_no_reference(tmp_path):
    (device,) = devices(tmp_path, 1)
    device.do("CREATE TABLE version (number); CREATE TABLE t (id INTEGER PRIMARY KEY, version INTEGER)")
    assert device.adopt().tables == ["t"]


def test_new_tables_stay_local_together(tmp_path):
    (device,) = adopted(tmp_path, OTHER, count=1)
    with_collation(
        device,
        f"{FOLDER}CREATE TABLE card (id INTEGER PRIMARY KEY, folder REFERENCES folder);"
        "CREATE TABLE review (id INTEGER PRIMARY KEY, card REFERENCES card)",
    )
    device.settle()
    assert set(device.copy.session.state.local) == {"folder", "card", "review"}


def test_doctor_reports_a_reference_that_a_migration_has_added(tmp_path):
    (device,) = adopted(tmp_path, OTHER, count=1)
    with_collation(device, f"{FOLDER}ALTER TABLE other ADD COLUMN place REFERENCES folder")
    device.settle()
    (problem,) = gaps(device)
    assert "other.place refers to table 'folder'" in problem


def test_a_unique_index_without_not_null_is_a_key(tmp_path):
    a, b = adopted(tmp_path, PAGE, "INSERT INTO page VALUES ('Home', 1, 'old'), (NULL, 1, 'no key')")
    b.do("UPDATE page SET body = 'new'")
    assert agreed([a, b], "SELECT * FROM page WHERE title NOT NULL") == [("Home", 1, "new")]
    assert a.query("SELECT body FROM page WHERE title IS NULL") == [("no key",)]
    assert "1 row with a null in title, revision" in a.adopt().warnings[0]


def test_an_index_with_not_null_remains_the_key(tmp_path):
    (device,) = devices(tmp_path, 1)
    device.do("CREATE TABLE t (a UNIQUE, b NOT NULL UNIQUE)")
    with device.app() as db:
        assert schema.describe(db, ["t"], Profile())[0][0].key_names == ("b",)


def test_a_file_of_an_earlier_release_keeps_its_tables_until_it_is_adopted_again(tmp_path):
    a, b = adopted(tmp_path, OTHER)

    def downgrade(_, tx):
        (file,) = adopted_files.read_all(tx)
        adopted_files.save(tx, file.path, replace(file.options, nullable_keys=False), file.state)

    for device in (a, b):
        device.transact(downgrade)
        device.do(PAGE)
        device.restart()
    a.do("INSERT INTO page VALUES ('Home', 1, 'text')")
    sync(a, b)
    assert (b.query("SELECT * FROM page"), a.signed()) == ([], [])
    assert "can sync now, and do not: page" in gaps(a)[0]

    a.adopt(), b.adopt()
    assert (agreed([a, b], "SELECT title FROM page"), gaps(a)) == ([("Home",)], [])
