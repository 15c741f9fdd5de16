"""No row is hidden, merged or renumbered unasked while a column without a foreign key may refer to it."""

import sqlite3
from contextlib import closing

import pytest
from support.working_copies import adopted, agreed, devices, sync, used_separately

from meshnode.app_files.sqlite.undeclared import Suspects
from meshnode.model.profiles import Profile
from meshnode.store.tables.adopted_files import Existing

pytestmark = pytest.mark.slow

SCHEMA = """
CREATE TABLE items (id INTEGER PRIMARY KEY, title TEXT);
CREATE TABLE attributes (id INTEGER PRIMARY KEY, entity_id INTEGER, key TEXT, value TEXT, UNIQUE (entity_id, key));
"""


def test_a_merge_asks_about_an_id_column_whose_name_fits_no_table(tmp_path):
    a, b = devices(tmp_path)
    for device, title, key in ((a, "One", "mood"), (b, "Two", "rating")):
        device.do(SCHEMA)
        device.do(f"INSERT INTO items VALUES (1, '{title}'); INSERT INTO attributes VALUES (7, 1, '{key}', '')")
    a.do("UPDATE attributes SET id = 8")
    a.adopt()
    b.receive(a)
    b.adopt(existing=Existing.MERGE)

    question = b.settle(strict=False)
    assert "--reference attributes.entity_id=" in question
    assert b.signed() == []

    b.adopt(references={"attributes.entity_id": "items"})
    sync(a, b)
    joined = "SELECT title, key FROM items JOIN attributes ON entity_id = items.id ORDER BY 1, 2"
    assert agreed([a, b], joined) == [("One", "mood"), ("Two", "rating")]


def likely_answers(device):
    """Return the answers that the file's question suggests."""
    device.settle(strict=False)
    return {column: likely for column, likely, _ in device.copy.session.state.suspects}


def merging(folder, schema, rows):
    a, b = devices(folder)
    for device, name in ((a, "a"), (b, "b")):
        device.do(f"{schema}; {rows.format(name)}")
    a.adopt()
    b.receive(a)
    b.adopt(existing=Existing.MERGE)
    return a, b


PEOPLE = "CREATE TABLE people (id INTEGER PRIMARY KEY, name); INSERT INTO people VALUES (1, 'x'), (2, 'y'), (3, 'z');"
PETS = "CREATE TABLE pets (id INTEGER PRIMARY KEY); INSERT INTO pets VALUES (1);"
CHECKS = "CREATE TRIGGER t BEFORE INSERT ON job BEGIN SELECT {}; END"


@pytest.mark.parametrize(
    ("script", "expected"),
    [
        ("CREATE TABLE job (person INTEGER)", {"job.person": "people"}),
        ("CREATE TABLE job (PersonID INTEGER, other_site_person_id)", {"job.PersonID": "people"}),
        ("CREATE TABLE job (site_person_id); INSERT INTO job VALUES (2), (70), (80)", {"job.site_person_id": ""}),
        ("CREATE TABLE job (object_type, object_id); INSERT INTO job VALUES ('x', 1)", {"job.object_id": ""}),
        (PETS + "CREATE TABLE job (entity_id); INSERT INTO job VALUES (1)", {"job.entity_id": ""}),
        (PETS + "CREATE TABLE job (made_by); INSERT INTO job VALUES (1)", {"job.made_by": "people"}),
        ("CREATE TABLE pick (parentid, child, PRIMARY KEY (parentid, child))", {}),
        ("CREATE TABLE job (owner INTEGER); INSERT INTO job VALUES (2)", {"job.owner": "people"}),
        ("CREATE TABLE job (pid TEXT); INSERT INTO job VALUES ('2')", {"job.pid": "people"}),
        ("CREATE TABLE job (who);" + CHECKS.format("1 FROM people WHERE id = NEW.who"), {"job.who": "people"}),
        ("CREATE TABLE job (who);" + CHECKS.format("NEW.who IN (SELECT id FROM people)"), {"job.who": "people"}),
        (
            "CREATE TABLE job (who); CREATE VIEW v AS SELECT 1 FROM job j JOIN people p ON p.id = j.who",
            {"job.who": "people"},
        ),
        ("CREATE TABLE job (rank); INSERT INTO job VALUES (1), (2), (3)", {"job.rank": ""}),
        ("CREATE TABLE job (done, paid, num_people); INSERT INTO job VALUES (1, 1, 2)", {}),
        ("CREATE TABLE job (person REFERENCES people)", {}),
        ("CREATE TABLE pet (pid INTEGER PRIMARY KEY); INSERT INTO pet VALUES (1), (2), (3)", {}),
        ("CREATE TABLE old_person (person_id INTEGER PRIMARY KEY); INSERT INTO old_person VALUES (1)", {}),
        ("CREATE TABLE passport (person_id INTEGER PRIMARY KEY)", {"passport.person_id": "people"}),
        (
            "CREATE TABLE feed (url TEXT PRIMARY KEY); CREATE TABLE item (origin TEXT);"
            "INSERT INTO feed VALUES ('https://a'); INSERT INTO item VALUES ('https://a')",
            {"item.origin": "feed"},
        ),
    ],
)
def test_names_triggers_and_values_give_the_likely_answer(script, expected):
    with closing(sqlite3.connect(":memory:")) as db:
        db.executescript(PEOPLE + script)
        assert {each.name: each.likely for each in Suspects(db, Profile()).plausible} == expected


def test_one_question_covers_every_column_and_its_answer_reaches_the_other_devices(tmp_path):
    schema = """CREATE TABLE albums (id INTEGER PRIMARY KEY, name); CREATE TABLE singers (id INTEGER PRIMARY KEY, name);
    CREATE TABLE credit (id INTEGER PRIMARY KEY, album INTEGER, singer INTEGER); CREATE TABLE plays (album INTEGER)"""
    rows = """INSERT INTO albums VALUES (1, '{0}'); INSERT INTO singers VALUES (1, '{0}');
    INSERT INTO credit VALUES (1, 1, 1); INSERT INTO plays VALUES (1)"""
    a, b = merging(tmp_path, schema, rows)
    answers = likely_answers(b)
    assert answers == {"credit.album": "albums", "credit.singer": "singers", "plays.album": "albums"}

    b.adopt(references=answers)
    credits = (
        "SELECT a.name, s.name FROM credit JOIN albums a ON a.id = album JOIN singers s ON s.id = singer ORDER BY 1"
    )
    assert agreed([a, b], credits) == [("a", "a"), ("b", "b")]
    assert b.query("SELECT name FROM plays JOIN albums ON id = album") == [("b",)]
    assert a.copy.session.options.profile.table("credit").references == {"album": "albums", "singer": "singers"}


def test_a_merge_by_unique_value_asks_about_text_keys(tmp_path):
    schema = (
        "CREATE TABLE tags (uid TEXT PRIMARY KEY, name UNIQUE); CREATE TABLE notes (uid TEXT PRIMARY KEY, tag TEXT)"
    )
    rows = "INSERT INTO tags VALUES ('t{0}', 'same'); INSERT INTO notes VALUES ('n{0}', 't{0}')"
    a, b = merging(tmp_path, schema, rows)
    b.adopt(references=likely_answers(b))
    assert agreed([a, b], "SELECT name FROM notes LEFT JOIN tags ON tags.uid = tag") == [("same",), ("same",)]


def test_a_value_that_never_named_a_row_hides_nothing(tmp_path):
    schema = "CREATE TABLE stage (name TEXT PRIMARY KEY); CREATE TABLE ticket (id INTEGER PRIMARY KEY, stage TEXT)"
    a, b = devices(tmp_path)
    a.do(f"{schema}; INSERT INTO ticket VALUES (1, '')"), b.do(schema)
    a.adopt(), b.adopt(references={"ticket.stage": "stage"})
    b.receive(a)
    b.settle()
    assert (b.query("SELECT * FROM ticket"), b.conflicts()) == ([(1, "")], [])


TAGS = """CREATE TABLE tags (id INTEGER PRIMARY KEY, name UNIQUE, colour);
CREATE TABLE photo_tags (id INTEGER PRIMARY KEY, photo TEXT, tag INTEGER)"""
LINKS = "SELECT photo, name FROM photo_tags LEFT JOIN tags ON tags.id = tag ORDER BY 1"


def add_tag(device, colour="red"):
    device.do(f"INSERT INTO tags (name, colour) VALUES ('new', '{colour}')")


def add_link(device, photo):
    device.do(f"INSERT INTO photo_tags (photo, tag) SELECT '{photo}', id FROM tags")


@pytest.mark.parametrize("colour", ["red", "blue"], ids=["merged", "hidden"])
def test_a_unique_clash_pauses_both_files_with_their_links_intact(colour, tmp_path):
    a, b = adopted(tmp_path, TAGS)
    add_tag(a), add_link(a, "a"), add_tag(b, colour), add_link(b, "b")
    sync(a, b, strict=False)
    assert likely_answers(a) == likely_answers(b) == {"photo_tags.tag": "tags"}
    assert (a.query(LINKS), b.query(LINKS)) == ([("a", "new")], [("b", "new")])

    b.adopt(references={"photo_tags.tag": "tags"})
    sync(a, b, strict=False)
    assert agreed([a, b], LINKS) == [("a", "new"), ("b", "new")][: 2 if colour == "red" else 1]


def test_a_link_that_arrives_after_its_tag_was_merged_is_asked_about(tmp_path):
    a, b = adopted(tmp_path, TAGS)
    add_tag(a), add_tag(b)
    a.settle(), b.settle()
    a.receive(b)
    assert a.settle() == ""
    add_link(b, "b")
    b.settle()
    a.receive(b)
    assert (likely_answers(a), a.query(LINKS)) == ({"photo_tags.tag": "tags"}, [])


def test_a_column_that_is_no_reference_lets_the_row_be_hidden(tmp_path):
    a, b = adopted(tmp_path, TAGS, references={"photo_tags.tag": ""})
    add_tag(a), add_tag(b), add_link(b, "b")
    assert agreed([a, b], LINKS) == [("b", None)]


def test_a_stated_reference_replaces_a_wrong_foreign_key(tmp_path):
    schema = """
        CREATE TABLE file (id INTEGER PRIMARY KEY, path UNIQUE);
        CREATE TABLE track (title PRIMARY KEY, file REFERENCES file (path))
    """
    rows = (f"INSERT INTO file VALUES (1, '{name}'); INSERT INTO track VALUES ('{name}', 1)" for name in "ab")
    profile = 'tables.track.references = { file = "file" }'
    pair = used_separately(tmp_path, "PRAGMA foreign_keys = OFF;" + schema, profile, *rows)
    assert agreed(pair, "SELECT title, path FROM track JOIN file ON file = id ORDER BY 1") == [("a", "a"), ("b", "b")]
