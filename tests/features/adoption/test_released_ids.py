"""A new row that has taken a deleted row's id in a released file does not get that row's children."""

import pytest
from support.working_copies import agreed, open_conflicts, with_profile

SCHEMA = """CREATE TABLE album (id INTEGER PRIMARY KEY {}, title, format DEFAULT '');
    CREATE TABLE track (id INTEGER PRIMARY KEY, album REFERENCES album ON DELETE CASCADE, title)"""
ALBUMS = "INSERT INTO album VALUES (1, 'Blue', 'vinyl'), (2, 'Harvest', 'vinyl');"
TRACK = "INSERT INTO track (album, title) VALUES (2, '{}');"
TRACKS = "SELECT album.title, track.title FROM track JOIN album ON album.id = album ORDER BY 1, 2"


@pytest.mark.parametrize("profile", [None, 'tables.album.ids = "dense"'], ids=["blocks", "dense"])
def test_a_reused_id_is_a_new_row(profile, tmp_path):
    members = a, b = with_profile(tmp_path, SCHEMA.format(""), profile, ALBUMS + TRACK.format("Old Man"))
    b.release()
    a.do(TRACK.format("Words"))
    b.do("DELETE FROM album WHERE id = 2; INSERT INTO album VALUES (NULL, 'Low', 'vinyl');" + TRACK.format("Warszawa"))
    b.adopt()
    assert agreed(members, TRACKS) == [("Harvest", "Words"), ("Low", "Warszawa")]
    (delete,) = open_conflicts(a, b)
    b.resolve(delete, first=True)
    assert agreed(members, "SELECT title FROM album ORDER BY 1") == [("Blue",), ("Low",)]


@pytest.mark.parametrize(
    ("keyword", "rows", "title"),
    [
        ("AUTOINCREMENT", "", "Low"),
        ("", "INSERT INTO album (title) VALUES ('Kid A')", "Low"),
        ("", TRACK.format("Old Man"), "Low"),
        ("", "", "Harvest Moon"),
        ("", "UPDATE album SET title = 'Untitled'", "Low"),
    ],
    ids=["ids are never reused", "a later row is left", "a child is left", "similar text", "common text"],
)
def test_an_edit_of_the_only_text_keeps_the_row(keyword, rows, title, tmp_path):
    members = a, b = with_profile(tmp_path, SCHEMA.format(keyword), None, ALBUMS + rows)
    b.release()
    a.do(TRACK.format("Words"))
    b.do(f"UPDATE album SET title = '{title}' WHERE id = 2")
    b.adopt()
    assert (agreed(members, TRACKS)[-1], open_conflicts(a, b)) == ((title, "Words"), [])


def test_a_new_subtree_with_reused_ids_keeps_its_own_parents_and_links(tmp_path):
    schema = """CREATE TABLE t (id INTEGER PRIMARY KEY, name, up REFERENCES t);
        CREATE TABLE link (t REFERENCES t ON DELETE CASCADE, tag, PRIMARY KEY (t, tag))"""
    subtree = "INSERT INTO t (name, up) VALUES ('{}', 1), ('{}', 2); INSERT INTO link VALUES (3, '{}')"
    rows = "INSERT INTO t VALUES (1, 'root', NULL);" + subtree.format("work", "taxes", "old")
    members = _, b = with_profile(tmp_path, schema, None, rows)
    b.release()
    b.do("DELETE FROM t WHERE id > 1;" + subtree.format("home", "garden", "new"))
    b.adopt()
    paths = "SELECT p.name, t.name, tag FROM link JOIN t ON t.id = link.t JOIN t p ON p.id = t.up ORDER BY 1"
    assert agreed(members, paths) == [("home", "garden", "new"), ("work", "taxes", "old")]
