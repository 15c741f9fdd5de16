"""Devices choose different ids, and two rows that get the same one never merge."""

import pytest
from support.engines import members
from support.records import site_key
from support.working_copies import adopted, agreed, devices, listed, sync, with_profile

from meshnode.app_files.sqlite.id_blocks import slot_of
from meshnode.engine.apply.local_changes import LocalChange
from meshnode.model.scope import Scope

DECLARED = """CREATE TABLE album (id INTEGER PRIMARY KEY, title);
CREATE TABLE item (id INTEGER PRIMARY KEY, name, album_id REFERENCES album);
CREATE TABLE cover (album_id INTEGER PRIMARY KEY REFERENCES album, picture)"""
UNDECLARED = DECLARED.replace("album_id REFERENCES album", "album_id INTEGER")
ALBUMS = """SELECT title, name, picture FROM album
JOIN item ON item.album_id = album.id JOIN cover USING (album_id) ORDER BY 1"""
SHELVES = """CREATE TABLE shelf (id INTEGER PRIMARY KEY, name);
CREATE TABLE item (id TEXT PRIMARY KEY, shelf REFERENCES shelf)"""
SHELVED = "SELECT item.id, name FROM item JOIN shelf ON shelf.id = shelf"


def add_album(device, title, album_id=None):
    with device.app() as db:
        album_id = db.execute("INSERT INTO album VALUES (?, ?)", (album_id, title)).lastrowid
        db.execute("INSERT INTO item VALUES (NULL, ?, ?)", (title, album_id))
        db.execute("INSERT INTO cover VALUES (?, ?)", (album_id, title))
    return album_id


def whole(*titles):
    return [(title, title, title) for title in sorted(titles)]


@pytest.mark.slow
def test_offline_inserts_keep_their_own_children_without_foreign_keys(tmp_path):
    mesh, titles = adopted(tmp_path, UNDECLARED, count=3), []
    for turn in range(3):
        for device in mesh * 2:
            titles.append(f"{turn} {len(titles)}")
            add_album(device, titles[-1])
        assert agreed(mesh, ALBUMS) == whole(*titles)
    assert [device.conflicts() for device in mesh] == [[], [], []]


def test_every_member_of_a_full_mesh_has_its_own_slot():
    membership = members(site_key(number).public_key for number in range(1, 257))
    assert {slot_of(membership, site) for site in membership.by_site} == set(range(256))


@pytest.mark.slow
def test_small_blocks_keep_ids_low_and_an_overflow_moves_to_the_next_one(tmp_path):
    a, b = adopted(tmp_path, DECLARED, id_block=16)
    for _ in range(20):
        add_album(a, "a")
        a.settle()
        add_album(b, "b")
        b.settle()
    for device, title in ((a, "a"), (b, "b")):
        ids = [each for (each,) in device.query("SELECT id FROM album WHERE title = ?", title)]
        assert all(map(device.copy.session.blocks.owns, ids))
    assert agreed([a, b], "SELECT count(*), max(id) < 3 * 4096 FROM album") == [(40, 1)]


def test_the_sequence_is_set_again_after_a_rebuild(tmp_path):
    _, b = adopted(tmp_path, DECLARED, "INSERT INTO album VALUES (1, '')")
    rebuild = "CREATE TABLE n (id INTEGER PRIMARY KEY, title); INSERT INTO n SELECT * FROM album; DROP TABLE album"
    b.do(f"{rebuild}; ALTER TABLE n RENAME TO album", foreign_keys=False)
    b.settle()
    assert b.copy.session.blocks.owns(add_album(b, "b"))


def test_the_largest_possible_id_does_not_stop_inserts(tmp_path):
    a, b = adopted(tmp_path, "CREATE TABLE t (id INTEGER PRIMARY KEY)", f"INSERT INTO t VALUES ({2**63 - 1})")
    for device in (a, b):
        device.do("INSERT INTO t VALUES (NULL)")
    assert agreed([a, b], "SELECT count(*) FROM t") == [(3,)]


@pytest.mark.slow
@pytest.mark.parametrize("resolver", [0, 1])
def test_rows_with_one_id_stay_apart_and_resolving_renumbers_the_younger(resolver, tmp_path):
    mesh = adopted(tmp_path, DECLARED)
    add_album(mesh[1], "older", 7)
    add_album(mesh[0], "younger", 7)
    assert agreed(mesh, ALBUMS) == whole("older")
    (conflict,) = (each for each in mesh[resolver].conflicts() if each.detail.kind == "id")
    mesh[resolver].resolve(conflict, first=True)
    assert agreed(mesh, ALBUMS) == whole("older", "younger")
    assert [device.conflicts() for device in mesh] == [[], []]


@pytest.mark.slow
def test_a_collision_pauses_the_file_if_an_undeclared_reference_may_be_affected(tmp_path):
    a, b = adopted(tmp_path, UNDECLARED)
    add_album(a, "older", 7)
    add_album(b, "younger", 7)
    sync(a, b, strict=False)
    assert "--reference item.album_id=album" in b.settle(strict=False)
    assert (a.query(ALBUMS), b.query(ALBUMS)) == (whole("older"), whole("younger"))
    for device in (a, b):
        device.adopt(references={"item.album_id": "album"})
    sync(a, b)
    b.resolve(next(each for each in b.conflicts() if each.detail.kind == "id"), first=True)
    assert agreed([a, b], ALBUMS) == whole("older", "younger")


def test_an_edit_of_a_deleted_row_does_not_land_on_the_row_that_reuses_its_id(tmp_path):
    a, b = adopted(tmp_path, "CREATE TABLE t (id INTEGER PRIMARY KEY, url, tag)", "INSERT INTO t VALUES (1, 'one', '')")
    a.do("DELETE FROM t; INSERT INTO t VALUES (1, 'two', '')")
    b.do("UPDATE t SET tag = 'about one'")
    assert agreed([a, b], "SELECT * FROM t") == [(1, "two", "")]


def test_replace_keeps_a_row_the_same_row(tmp_path):
    a, b = adopted(tmp_path, "CREATE TABLE t (id INTEGER PRIMARY KEY, url, tag)", "INSERT INTO t VALUES (1, 'one', '')")
    a.do("REPLACE INTO t VALUES (1, 'new', '')")
    b.do("UPDATE t SET tag = 'tagged'")
    assert agreed([a, b], "SELECT * FROM t") == [(1, "new", "tagged")]


def test_rows_are_addressed_by_their_plain_id(tmp_path):
    a, b = adopted(tmp_path, DECLARED)
    add_album(a, "first", 1)
    sync(a, b)
    writes = [("album", 2, {"title": "second"}), ("item", 1, {"album_id": 2}), ("album", 1, {"title": "edited"})]
    b.bench.engine.write([LocalChange("main", table, {"id": key}, columns) for table, key, columns in writes])
    assert agreed([a, b], "SELECT title, name FROM album LEFT JOIN item ON album_id = album.id") == [
        ("edited", None),
        ("second", "first"),
    ]
    assert a.bench.get({"id": 2}, "album") == {"title": "second"}


def test_a_scope_names_a_numbered_table_by_its_plain_name(tmp_path):
    a, b = adopted(tmp_path, DECLARED)
    add_album(a, "first")
    a.settle()
    verdicts = b.bench.deliver([event for _, event in a.own_log()], peer=1, scope=Scope(("*.*", "!main.album")))
    assert sorted(verdicts) == ["applied", "applied", "dropped:scope"]


def test_a_device_follows_the_key_form_that_the_mesh_uses(tmp_path):
    a, b = adopted(tmp_path, "CREATE TABLE other (id TEXT PRIMARY KEY)")
    for device in (a, b):
        device.do("CREATE TABLE t (id INTEGER PRIMARY KEY, a)")
    a.do("INSERT INTO t VALUES (1, 'one')")
    a.adopt(own_numbers=True)
    b.adopt()
    assert agreed([a, b], "SELECT * FROM t") == [(1, "one")]
    assert a.own_log()[0][1].key == {"id": 1}


def test_the_later_of_two_key_forms_is_reported_until_its_device_adopts_again(tmp_path):
    a, b = devices(tmp_path)
    for device in (a, b):
        device.do(f"CREATE TABLE t (id INTEGER PRIMARY KEY, a); INSERT INTO t VALUES ({device.number}, 0)")
        device.adopt(own_numbers=device is a)
    sync(a, b, strict=False)
    assert (a.settle(), "with `--own-numbers`" in b.settle(strict=False)) == ("", True)
    b.release(strict=False)
    b.adopt(own_numbers=True)
    assert agreed([a, b], "SELECT id FROM t") == [(1,), (2,)]


def test_a_row_that_takes_the_id_of_one_that_replace_removed_does_not_get_its_children(tmp_path):
    schema = """CREATE TABLE album (id INTEGER PRIMARY KEY, title, slot UNIQUE);
        CREATE TABLE track (id INTEGER PRIMARY KEY, album REFERENCES album ON DELETE CASCADE)"""
    a, b = members = adopted(tmp_path, schema, "INSERT INTO album VALUES (1, 'Old', 7)")
    a.do("REPLACE INTO album VALUES (2, 'Rival', 7); INSERT INTO album VALUES (1, 'Unrelated', 8)")
    b.do("INSERT INTO track (album) VALUES (1)")
    sync(*members)
    assert agreed(members, "SELECT 1 FROM track JOIN album ON album = album.id WHERE title = 'Unrelated'") == []
    assert listed(members)


def do_later(everyone, device, script):
    device.time.now_ms = max(each.time.now_ms for each in everyone) + 60_000
    device.do(script)
    device.settle()


def with_two_shelves_of_one_id(tmp_path):
    """Return three devices with a lamp on shelf 1. The third has an older shelf 2 than the second."""
    three = a, b, c = with_profile(tmp_path, SHELVES, None, count=3)
    a.do("INSERT INTO shelf VALUES (1, 'hall'); INSERT INTO item VALUES ('lamp', 1)")
    sync(*three)
    do_later(three, c, "INSERT INTO shelf VALUES (2, 'cellar')")
    do_later(three, b, "INSERT INTO shelf VALUES (2, 'attic')")
    return three


@pytest.mark.parametrize("then", ["", "INSERT INTO shelf VALUES (1, 'shed')"])
def test_a_moved_child_keeps_its_new_parent_although_another_device_has_removed_the_former(tmp_path, then):
    three = a, b, _ = with_two_shelves_of_one_id(tmp_path)
    do_later(three, b, "UPDATE item SET shelf = 2")
    do_later(three, a, "PRAGMA foreign_keys = OFF; DELETE FROM shelf")
    do_later(three, a, then)
    assert agreed(three, SHELVED) == [("lamp", "attic")]


def test_a_move_that_repeats_an_unseen_one_keeps_its_parent_against_a_third(tmp_path):
    three = a, b, c = with_two_shelves_of_one_id(tmp_path)
    sync(a, b)
    do_later(three, b, "UPDATE item SET shelf = 2")
    do_later(three, c, "UPDATE item SET shelf = NULL")
    a.receive(b)
    do_later(three, a, "UPDATE item SET shelf = 2")
    assert agreed(three, SHELVED) == [("lamp", "attic")]
