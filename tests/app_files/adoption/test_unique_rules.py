"""A profile's `unique` rules hide or merge rows, whether the schema declares them or not."""

import pytest
from support.working_copies import adopted, agreed, listed, migrate, open_conflicts, sync, used_separately, with_profile

from meshnode.app_files.adoption.state import base_rows
from meshnode.codec import cbor
from meshnode.engine.apply.local_changes import LocalChange
from meshnode.engine.apply.local_writes import write_changes
from meshnode.mesh.retention import eviction

pytestmark = pytest.mark.slow

FEED = """CREATE TABLE article (id INTEGER PRIMARY KEY, guid TEXT {}, title TEXT, unread INT DEFAULT 1, plays INT);
CREATE TABLE note (id INTEGER PRIMARY KEY, article INT, text);
CREATE TABLE scroll (article INT, line)"""
MERGE = """[tables.note]
references = { article = "article" }
[tables.scroll]
references = { article = "article" }
[tables.article]
unique = [{ columns = ["guid"], on_clash = "merge" }]
"""
SUMS = MERGE + 'merge = { plays = "sum" }'
FETCH = "INSERT INTO article (guid, title) VALUES ('g', '{}');"
NOTE = "INSERT INTO note (article, text) SELECT id, '{}' FROM article; INSERT INTO scroll SELECT id, 7 FROM article;"
TITLES = "SELECT title FROM article ORDER BY 1"
NOTES = "SELECT text FROM note JOIN article ON article.id = article ORDER BY 1"


@pytest.fixture(params=["", "UNIQUE"], ids=["undeclared", "declared"])
def three(tmp_path, request):
    return with_profile(tmp_path, FEED.format(request.param), MERGE, count=3)


@pytest.fixture
def two(tmp_path):
    return with_profile(tmp_path, FEED.format(""), MERGE)


def test_equal_rows_merge_without_an_event_and_references_follow(three):
    for device in three:
        device.do(FETCH.format("t") + NOTE.format(device.number))
    assert agreed(three, TITLES) == [("t",)]
    assert agreed(three, NOTES) == [("1",), ("2",), ("3",)]
    assert agreed(three, "SELECT line FROM scroll JOIN article ON id = article") == [(7,)]
    assert [len(each.signed()) for each in three] == [2, 2, 2]
    assert not open_conflicts(*three)


@pytest.mark.parametrize("reader", [0, 1])
def test_edit_beats_the_value_that_both_rows_began_with(two, reader):
    for device in two:
        device.do(FETCH.format("t")), device.settle()
        if device is two[reader]:
            device.do("UPDATE article SET unread = 0")
    assert agreed(two, "SELECT unread FROM article") == [(0,)]
    two[0].do("UPDATE article SET unread = 1")
    assert agreed(two, "SELECT unread FROM article") == [(1,)]
    assert not open_conflicts(*two)


@pytest.mark.parametrize("latest", ["a", "b"])
def test_differing_cell_is_one_conflict_on_every_device(three, latest):
    a, b, _ = three
    a.do(FETCH.format("a" if latest == "b" else "draft")), a.settle(), b.do(FETCH.format("b"))
    a.do("UPDATE article SET title = 'a'")
    assert agreed(three, TITLES) == [(latest,)]
    assert [[{*map(cbor.decode_untrusted, each)} for each in open_conflicts(device)] for device in three] == [
        [{"a", "b"}]
    ] * 3


@pytest.mark.parametrize(("inserted", "compacts"), [(5, 1), (1, 0)], ids=["by the author", "by the other device"])
def test_merge_ends_everywhere_after_the_shown_rows_insert_was_compacted(two, inserted, compacts):
    a, b = two
    a.do(f"INSERT INTO article (guid, title, unread) VALUES ('draft', 't', {inserted})"), sync(a, b)
    a.do("UPDATE article SET guid = 'old', title = 'edited'"), sync(a, b)
    a.do("UPDATE article SET unread = 0"), sync(a, b)
    sweep = eviction.compaction(two[compacts].bench.engine.context, "main", "article")
    while sweep.step():
        pass
    sweep.finish(), sync(a, b)
    a.do("UPDATE article SET guid = 'g'"), a.settle()
    b.do(FETCH.format("edited" if compacts else "t"))
    assert agreed(two, "SELECT title, unread FROM article") == [("edited", 0)]
    assert not open_conflicts(*two)


def test_values_of_an_absent_author_are_listed_and_can_be_chosen(three):
    a, b, c = three
    a.do(FETCH.format("a")), b.do(FETCH.format("b") + NOTE.format("kept")), sync(b, c), a.receive(b)
    assert agreed([a, c], TITLES) == [("a",)]
    assert agreed([a, c], NOTES) == [("kept",)]
    assert [each.detail.first.value["title"] for each in open_conflicts(a, c)] == ["b", "b"]
    c.resolve(c.conflicts()[0], first=True)
    assert agreed(three, TITLES) == [("b",)]
    assert not open_conflicts(*three)


def test_late_edit_and_child_of_the_hidden_row_reach_the_shown_one(three):
    a, b, c = three
    a.do(FETCH.format("t")), b.do(FETCH.format("t")), sync(b, c), sync(a, b)
    c.do("UPDATE article SET title = 'late';" + NOTE.format("late"))
    assert agreed(three, TITLES) == agreed(three, NOTES) == [("late",)]
    assert not open_conflicts(*three)


@pytest.mark.parametrize(
    ("parent_key", "folder_column"),
    [
        ("id INTEGER PRIMARY KEY, folder REFERENCES folder", "folder"),
        ("id INTEGER PRIMARY KEY REFERENCES folder", "id"),
    ],
    ids=["own id", "one-to-one"],
)
def test_edit_keeps_a_child_whose_parent_and_grandparent_were_merged(tmp_path, parent_key, folder_column):
    schema = f"""CREATE TABLE folder (id INTEGER PRIMARY KEY, name UNIQUE);
        CREATE TABLE list ({parent_key}, name UNIQUE);
        CREATE TABLE task (id INTEGER PRIMARY KEY, list REFERENCES list, text)"""
    three = adopted(tmp_path, schema, count=3)
    for device in three:
        device.do("INSERT INTO folder (name) VALUES ('home')"), device.settle()
    for device in three[1:]:  # so the shown list refers to a hidden folder
        device.do(f"INSERT INTO list ({folder_column}, name) SELECT id, 'chores' FROM folder"), device.settle()
        device.do("INSERT INTO task (list, text) SELECT id, 'draft' FROM list")
    sync(*three)
    three[0].do("UPDATE task SET text = 'edited'")
    assert agreed(three, "SELECT text FROM task JOIN list ON list.id = list") == [("edited",)] * 2


def test_delete_of_one_row_before_the_merge_leaves_the_other(three):
    a, b, c = three
    a.do(FETCH.format("t") + NOTE.format("a")), b.do(FETCH.format("t")), sync(b, c), sync(a, b)
    c.do("DELETE FROM article")
    assert agreed(three, NOTES) == [("a",)]
    assert not open_conflicts(*three)


def test_row_that_was_deleted_while_its_values_were_carried_over_stays_deleted(three):
    a, b, c = three
    a.do("INSERT INTO article (guid) VALUES ('g')"), b.do(FETCH.format("b")), sync(b, c)
    c.do("DELETE FROM article"), b.do(""), sync(a, b)
    assert agreed(three, TITLES) == [("b",)]
    assert not open_conflicts(*three)


@pytest.mark.parametrize(("keep", "tags"), [(True, [("b",)]), (False, [])])
def test_value_that_is_carried_over_during_a_delete_is_listed_once(keep, tags, tmp_path):
    schema = "CREATE TABLE p (id INTEGER PRIMARY KEY); CREATE TABLE link (x, p REFERENCES p, tag, PRIMARY KEY (x, p))"
    a, b, c = three = with_profile(tmp_path, schema, 'tables.p.ids = "dense"', "INSERT INTO p VALUES (1)", count=3)
    a.do("INSERT INTO link VALUES (1, 1, 'a')"), a.settle(), b.do("INSERT INTO link VALUES (1, 1, 'b')"), b.settle()
    c.receive(a), c.receive(b), c.settle(), c.do("DELETE FROM link"), c.settle()
    b.do(""), sync(a, b)
    (conflict,) = (each for each in listed(three) if each.column is None)
    a.resolve(conflict, first=conflict.sides[0].is_write is keep)
    assert agreed(three, "SELECT tag FROM link") == tags
    assert all(each.column for each in listed(three))


def test_local_children_of_a_row_that_lost_its_id_follow_when_it_merges(tmp_path):
    a, b, c = with_profile(tmp_path, FEED.format(""), MERGE + 'ids = "dense"', count=3)
    a.do("INSERT INTO article (guid) VALUES ('other')"), b.do(FETCH.format("t")), sync(b, c)
    c.do("INSERT INTO scroll VALUES (1, 7)"), sync(a, c)
    a.do(FETCH.format("t")), sync(a, c)
    assert c.query("SELECT guid FROM scroll JOIN article ON id = article") == [("g",)]


def test_row_that_is_moved_on_one_device_and_merged_on_another_has_no_conflict(tmp_path):
    a, b, c = three = with_profile(tmp_path, FEED.format(""), MERGE + 'ids = "dense"', count=3)
    a.do("INSERT INTO article (guid) VALUES ('other')"), a.settle(), a.do(FETCH.format("t")), a.settle()
    b.do(FETCH.format("t")), sync(b, c), c.do("UPDATE article SET title = 'c'"), sync(b, c)
    b.receive(a, 1), b.settle(), c.do(""), sync(a, c)
    assert agreed(three, "SELECT title FROM article WHERE guid = 'g'") == [("c",)]
    assert not open_conflicts(*three)


def test_merged_row_is_renamed_and_deleted_as_one(three):
    for device in three:
        device.do(FETCH.format("t"))
    sync(*three), three[1].do("UPDATE article SET guid = 'h', title = 'new'")
    assert agreed(three, "SELECT guid, title FROM article") == [("h", "new")]
    three[2].do("DELETE FROM article")
    assert agreed(three, TITLES) == []
    assert not open_conflicts(*three)


def test_delete_keeps_values_that_were_never_shown_in_a_conflict(two):
    a, b = two
    a.do(FETCH.format("a")), b.do(FETCH.format("b")), b.settle(), a.receive(b), a.settle()
    a.do("DELETE FROM article")
    assert agreed(two, TITLES) == []
    assert [len(open_conflicts(each)) for each in two] == [1, 1]


def test_sums_add_up_once(tmp_path):
    a, b, c = three = with_profile(tmp_path, FEED.format(""), SUMS, count=3)
    for device in a, b:
        device.do("INSERT INTO article (guid, plays) VALUES ('g', 0)"), device.settle()
        device.do("UPDATE article SET plays = 2")
    assert agreed(three, "SELECT plays FROM article") == [(4,)]
    c.do("UPDATE article SET plays = plays + 1")
    assert agreed(three, "SELECT plays FROM article") == [(5,)]
    assert not open_conflicts(*three)


@pytest.mark.parametrize("on_clash", ["hide", "merge", "renumber"])
def test_rows_that_one_file_holds_side_by_side_stay(tmp_path, on_clash):
    profile = f'tables.t.unique = [{{ columns = ["n"], on_clash = "{on_clash}" }}]'
    rows = "INSERT INTO t (n) VALUES (1), (1), (2)"
    a, b = two = with_profile(tmp_path, "CREATE TABLE t (id INTEGER PRIMARY KEY, n, x)", profile, rows)
    b.do("INSERT INTO t (n) VALUES (1), (3), (3)"), sync(a, b)
    a.do("UPDATE t SET n = 3 WHERE n = 2; UPDATE t SET x = 0")
    assert agreed(two, "SELECT n, count(*) FROM t GROUP BY 1") == [(1, 3), (3, 3)]
    assert not open_conflicts(*two)


def test_undeclared_rule_hides_the_later_claim(tmp_path):
    a, b = two = with_profile(tmp_path, FEED.format(""), MERGE.replace('"merge"', '"hide"'))
    a.do(FETCH.format("a")), b.do(FETCH.format("b"))
    assert agreed(two, TITLES) == [("a",)]
    b.resolve(b.conflicts()[0], first=True)
    assert agreed(two, TITLES) == [("b",)]


def test_rule_reaches_beyond_a_partial_index(tmp_path):
    schema = FEED.format("") + "; CREATE UNIQUE INDEX read ON article (guid) WHERE NOT unread"
    a, b = two = with_profile(tmp_path, schema, MERGE)
    a.do(FETCH.format("t")), b.do(FETCH.format("t"))
    assert agreed(two, TITLES) == [("t",)]


def test_texts_merge_from_the_one_that_both_began_with(tmp_path):
    two = with_profile(tmp_path, FEED.format(""), MERGE + 'merge = { title = "text" }')
    for device, text in zip(two, ["A\nb\nc\n", "a\nb\nC\n"], strict=True):
        device.do(FETCH.format("a\nb\nc\n")), device.settle()
        device.do(f"UPDATE article SET title = '{text}'")
    assert agreed(two, TITLES) == [("A\nb\nC\n",)]
    assert not open_conflicts(*two)


def test_rule_takes_effect_when_it_is_added_and_removed(tmp_path):
    without = MERGE.partition("[tables.article]")[0]
    a, b = two = with_profile(tmp_path, FEED.format(""), without)
    a.do(FETCH.format("t") + "INSERT INTO article (guid, title) VALUES ('twice', 'x'), ('twice', 'y')")
    b.do(FETCH.format("t")), sync(a, b)
    a.adopt(profile=MERGE)
    assert agreed(two, TITLES) == [("t",), ("x",), ("y",)]
    b.adopt(profile=without)
    assert agreed(two, TITLES) == [("t",), ("t",), ("x",), ("y",)]
    assert not open_conflicts(*two)


def test_first_contact_follows_merge_rules(tmp_path):
    rows = "INSERT INTO article (guid, plays) VALUES ('g', {0});" + NOTE.format("{0}")
    two = used_separately(tmp_path, FEED.format(""), SUMS, rows.format(2), rows.format(3))
    assert agreed(two, "SELECT id, plays FROM article") == [(1, 5)]
    assert agreed(two, NOTES) == [("2",), ("3",)]
    assert not open_conflicts(*two)


def test_two_books_become_one(tmp_path):
    schema = """CREATE TABLE book (guid TEXT PRIMARY KEY, root TEXT);
    CREATE TABLE account (guid TEXT PRIMARY KEY, parent TEXT, name TEXT, kind TEXT);
    CREATE TABLE slot (id INTEGER PRIMARY KEY, owner TEXT, text)"""
    profile = """tables.slot.references = { owner = ["account", "book"] }
    tables.book = { references = { root = "account" }, unique = [{ columns = [], on_clash = "merge" }] }
    tables.account.references = { parent = "account" }
    tables.account.unique = [
      { columns = [], where = { kind = "root" }, on_clash = "merge" },
      { columns = ["parent", "name"], on_clash = "merge" },
    ]"""
    rows = """INSERT INTO account VALUES ('bank#', 'root#', 'Bank', ''), ('root#', NULL, '', 'root'),
    ('own#', 'bank#', '#', ''); INSERT INTO book VALUES ('book#', 'root#');
    INSERT INTO slot (owner, text) VALUES ('book#', #), ('bank#', #), ('other#', #)"""
    two = used_separately(tmp_path, schema, profile, rows.replace("#", "1"), rows.replace("#", "2"))
    assert agreed(two, "SELECT * FROM book") == [("book1", "root1")]
    parents = dict(agreed(two, "SELECT guid, parent FROM account ORDER BY 1"))
    assert parents == {"root1": None, "bank1": "root1", "own1": "bank1", "own2": "bank1"}
    two[1].do("UPDATE slot SET text = 3 WHERE text = 2")
    assert agreed(two, "SELECT owner FROM slot WHERE text = 3 ORDER BY 1") == [("bank1",), ("book1",), ("other2",)]
    assert not open_conflicts(*two)


@pytest.mark.parametrize("ids", ["blocks", "dense"])
@pytest.mark.parametrize("guid", ["i", "i || '#'", "''"], ids=["same", "other", "side by side"])
def test_work_is_linear_in_the_rows(tmp_path, monkeypatch, ids, guid):
    def rows_read(count):
        (folder := tmp_path / str(count)).mkdir()
        two = with_profile(folder, FEED.format(""), f'{MERGE}ids = "{ids}"')
        numbers = f"WITH n (i) AS (SELECT 1 UNION SELECT i + 1 FROM n LIMIT {count})"
        for each in two:
            each.do(
                f"{numbers} INSERT INTO article (guid, title) SELECT {guid}, # FROM n".replace("#", str(each.number))
            )
        read.clear(), sync(*two)
        return len(read)

    read, decode = [], base_rows.read
    monkeypatch.setattr(base_rows, "read", lambda tx, stored: read.append(None) or decode(tx, stored))
    assert rows_read(80) < 4.5 * rows_read(20)


@pytest.mark.parametrize(("editor", "has_conflict"), [(0, False), (1, False), (0, True)])
@pytest.mark.parametrize("edit", ["name = NULL", "deleted = 1"])
def test_two_equal_rows_stay_one_when_an_edit_gives_up_their_unique_value(tmp_path, editor, edit, has_conflict):
    schema = """CREATE TABLE tag (id INTEGER PRIMARY KEY, name, colour, deleted DEFAULT 0);
    CREATE UNIQUE INDEX live_names ON tag (name) WHERE NOT deleted;
    CREATE TABLE note (id INTEGER PRIMARY KEY, tag REFERENCES tag, text)"""
    notes = "SELECT text FROM note JOIN tag ON tag.id = tag ORDER BY 1"
    pair = with_profile(tmp_path, schema, None)
    for device in pair:
        device.do(f"INSERT INTO tag (name) VALUES ('work'); INSERT INTO note SELECT NULL, id, {device.number} FROM tag")
    assert agreed(pair, "SELECT count(*) FROM tag") == [(1,)]
    for device in pair if has_conflict else ():
        device.do(f"UPDATE tag SET colour = {device.number}")
    sync(*pair)
    pair[editor].do(f"UPDATE tag SET {edit}")
    pair[editor].settle()
    assert pair[editor].query(notes) == [(1,), (2,)]
    assert agreed(pair, "SELECT count(*) FROM tag") == [(1,)]
    assert agreed(pair, notes) == [(1,), (2,)]
    assert [{each.ours.value, each.theirs.value} for each in listed(pair)] == [{1, 2}] * has_conflict


def test_a_value_that_was_carried_over_is_carried_over_again_when_it_is_written_again(two):
    a, b = two
    a.do(FETCH.format("first"))
    b.do(FETCH.format("second"))
    b.settle()
    ((_, insert),) = b.own_log()
    assert agreed(two, TITLES) == [("second",)]
    for title in ("third", "second"):  # as the decisions on a conflict in the hidden row do
        change = LocalChange(insert.schema, insert.table, insert.key, {"title": title})
        b.transact(lambda context, tx, change=change: write_changes(context, tx, [change]))
        assert agreed(two, TITLES) == [(title,)]


@pytest.mark.parametrize("rule", ["", 'merge = { title = "text" }'], ids=["no rule", "text"])
@pytest.mark.parametrize("reuses_key", [0, 1], ids=["shown", "hidden"])
def test_a_value_of_a_deleted_row_with_the_same_key_is_not_taken_for_an_older_version(tmp_path, rule, reuses_key):
    schema = "CREATE TABLE t (id TEXT PRIMARY KEY, guid TEXT, title TEXT)"
    two = with_profile(tmp_path, schema, f'[tables.t]\nunique = [{{ columns = ["guid"], on_clash = "merge" }}]\n{rule}')
    titles = ["a", "b"]
    two[reuses_key].do(f"INSERT INTO t VALUES ('{reuses_key}', 'old', '{titles[1 - reuses_key]}')"), sync(*two)
    two[reuses_key].do("DELETE FROM t"), sync(*two)
    for key, device in enumerate(two):
        device.do(f"INSERT INTO t VALUES ('{key}', 'g', '{titles[key]}')"), device.settle()
    ((title,),) = agreed(two, "SELECT title FROM t")
    if rule:
        assert sorted(title.split()) == titles
    else:
        assert [{each.ours.value, each.theirs.value} for each in listed(two)] == [{*titles}]


def test_a_duplicate_follows_an_edit_although_a_newer_version_has_deleted_it(two):
    a, b = two
    b.do(FETCH.format("t"))
    b.settle()
    a.time.now_ms = b.time.now_ms + 1000
    a.do(FETCH.format("t"))
    a.settle()
    b.receive(a)
    b.settle()
    migrate(a, "ALTER TABLE note ADD color")
    a.do("DELETE FROM article")
    a.settle()
    b.receive(a)
    b.settle()
    b.do("UPDATE article SET guid = 'h'")
    b.settle()
    assert b.query("SELECT guid FROM article") == [("h",)]


@pytest.mark.parametrize("clearer", [0, 1], ids=["shown", "hidden"])
@pytest.mark.parametrize(("column", "empty"), [("plays", None), ("unread", 1)])
def test_a_cleared_cell_conflicts_with_an_edit_of_a_row_that_began_empty(two, clearer, column, empty):
    a, b = two
    first, then = [empty, empty], [7, 7]
    first[clearer], then[clearer] = 5, empty
    for statement, values in (
        (f"INSERT INTO article (guid, {column}) VALUES ('g', ?)", first),
        (f"UPDATE article SET {column} = ?", then),
    ):
        for device, value in zip(two, values, strict=True):
            device.time.now_ms = max(a.time.now_ms, b.time.now_ms) + 60_000
            device.query(statement, value), device.settle()
    assert agreed(two, f"SELECT {column} FROM article") == [(then[1],)]
    assert [{each.ours.value, each.theirs.value} for each in listed(two)] == [{empty, 7}]
