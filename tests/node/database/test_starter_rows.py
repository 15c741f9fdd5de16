"""The rows that an application's migrations insert exist once, however its devices meet."""

import zlib
from contextlib import closing, nullcontext

import pytest
from support.own_database import signed, until

from meshnode.app_files.adoption.rounds.follower import LoopHost
from meshnode.app_files.adoption.row_identity import starter_lists
from meshnode.app_files.adoption.row_identity.originals import Original, digest
from meshnode.errors import MembershipError

pytestmark = pytest.mark.slow

NOW = "strftime('%Y-%m-%d %H:%M:%f', 'now')"
RANDOM = "lower(hex(randomblob(16)))"
KEYS = {"numbered": ("INTEGER", "NULL"), "random": ("TEXT", RANDOM), "chosen": ("TEXT", "lower(column1)")}
NAMES = "SELECT name FROM folder"
NOTES = "SELECT body, name FROM note LEFT JOIN folder ON folder.id = folder"
HINT = "INSERT INTO note (body) VALUES ('Hint')"


def folders(keys="numbered"):
    kind, new_key = KEYS[keys]
    return f"""
    CREATE TABLE folder (id {kind} PRIMARY KEY NOT NULL, name TEXT, colour TEXT, created TEXT DEFAULT ({NOW}));
    CREATE TABLE note (id INTEGER PRIMARY KEY, folder {kind} REFERENCES folder ON DELETE CASCADE, body TEXT);
    INSERT INTO folder (id, name) SELECT {new_key}, column1 FROM (VALUES ('Inbox'), ('Work'), ('Samples'), ('Old'));
    {add_note("Welcome", "Inbox")}; {add_note("Example", "Samples")}; {add_note("Hint", "Old")}
    """


def add_note(body, folder):
    return f"INSERT INTO note (folder, body) SELECT id, '{body}' FROM folder WHERE name = '{folder}'"


class App:
    def __init__(self, node, local=()):
        self.node, self.db, self.version = node, node.database(node.home.path / "app.db", local=local), 0

    def migrate(self, *releases, declared=True):
        self.version += len(releases)
        with self.db.migration(version=self.version) if declared else nullcontext():
            self.run(*releases)
        return self

    def run(self, *statements):
        with closing(self.db.connect()) as sql:
            sql.executescript(f"BEGIN IMMEDIATE; {'; '.join(statements)}; COMMIT")

    def rows(self, query):
        with closing(self.db.connect()) as sql:
            return sorted((row if len(row) > 1 else row[0] for row in sql.execute(query)), key=str)


def assert_synced(mesh, apps, expected, conflicts=0):
    """Assert that every file has the same rows, and the `expected` result for each query."""
    for _ in range(3):  # a repair may follow another device's
        mesh.wait_synced()
    for app in apps:
        assert {query: app.rows(query) for query in expected} == expected
        assert app.rows("PRAGMA foreign_key_check") == []
        for table in app.rows("SELECT name FROM sqlite_master WHERE type = 'table'"):
            if not table.startswith(("meshnode_", "sqlite_")):
                assert app.rows(f"SELECT * FROM {table}") == apps[0].rows(f"SELECT * FROM {table}")
        assert len(app.node.conflicts()) == conflicts, app.node.conflicts()


class Devices:
    """Desk and lap. Lap installs after it has "paired" and caught up, while they are "apart", or before a "join"."""

    def __init__(self, mesh, meeting):
        self._mesh, self.meeting = mesh, meeting
        self.desk = App(next(iter(mesh)))
        if meeting == "apart":
            self._node = mesh.add("lap")
            mesh.wait_synced()
            mesh.partition()

    def install(self, *releases, declared=True, local=()):
        if self.meeting != "apart":
            self._node = self._mesh.add("lap", paired=self.meeting == "paired")
            self._mesh.wait_synced()
        self.lap = App(self._node, local).migrate(*releases, declared=declared)
        return self.lap

    def meet(self, expected, conflicts=0):
        if self.meeting == "join":
            self._node.join(self.desk.node.invite().invite)
        elif self.meeting == "apart":
            self._mesh.heal()
        assert_synced(self._mesh, [self.desk, self.lap], expected, conflicts)


@pytest.fixture(params=["paired", "apart", "join"])
def devices(request, mesh):
    return Devices(mesh, request.param)


only_unconnected = pytest.mark.parametrize("devices", ["apart", "join"], indirect=True)
every_key = pytest.mark.parametrize("keys", ["numbered", "random", "chosen"])


@every_key
def test_untouched_rows_yield_to_a_compacted_rename_and_delete(devices, keys):
    desk = devices.desk.migrate(folders(keys))
    desk.run("UPDATE folder SET name = 'Office' WHERE name = 'Work'", "DELETE FROM folder WHERE name = 'Samples'")
    signed(desk.db)
    desk.node.compact()
    devices.install(folders(keys))
    devices.meet({NAMES: ["Inbox", "Office", "Old"], NOTES: [("Hint", "Old"), ("Welcome", "Inbox")]})


@every_key
@only_unconnected
def test_edits_and_children_of_both_devices_stay(devices, keys):
    desk = devices.desk.migrate(folders(keys))
    desk.run("UPDATE folder SET name = 'Office' WHERE name = 'Work'", "DELETE FROM folder WHERE name = 'Samples'")
    lap = devices.install(folders(keys))
    lap.run(add_note("Mine", "Samples"), add_note("Plan", "Work"), "DELETE FROM folder WHERE name = 'Old'")
    lap.run(
        "UPDATE folder SET colour = 'red' WHERE name = 'Work'", "UPDATE folder SET name = 'In' WHERE name = 'Inbox'"
    )
    devices.meet(
        {
            "SELECT name, colour FROM folder": [("In", None), ("Office", "red"), ("Samples", None)],
            NOTES: [("Mine", "Samples"), ("Plan", "Office"), ("Welcome", "In")],
        }
    )


@only_unconnected
def test_two_renames_conflict(devices):
    devices.desk.migrate(folders()).run("UPDATE folder SET name = 'Office' WHERE name = 'Work'")
    devices.install(folders()).run("UPDATE folder SET name = 'Job' WHERE name = 'Work'")
    devices.meet({NAMES: ["Inbox", "Office", "Old", "Samples"]}, conflicts=1)
    assert "Job" in repr(devices.desk.node.conflicts())


@pytest.mark.parametrize("devices", ["apart"], indirect=True)
def test_a_delete_right_after_a_fold_has_seen_the_twin(devices):
    desk = devices.desk.migrate(folders())
    lap = devices.install(folders())
    signed(lap.db)
    devices.meet({NAMES: ["Inbox", "Old", "Samples", "Work"]})
    before = desk.node.conflicts(everything=True)
    lap.run("DELETE FROM folder WHERE name = 'Work'")
    devices.meet({NAMES: ["Inbox", "Old", "Samples"]})
    assert desk.node.conflicts(everything=True) == before


def test_rows_seeded_with_their_table_need_no_block(devices):
    desk = devices.desk.migrate(folders(), declared=False)
    desk.run("UPDATE folder SET name = 'Office' WHERE name = 'Work'", "DELETE FROM folder WHERE name = 'Samples'")
    devices.install(folders(), declared=False)
    devices.meet({NAMES: ["Inbox", "Office", "Old"], NOTES: [("Hint", "Old"), ("Welcome", "Inbox")]})


def test_one_block_meets_several_releases(devices):
    releases = [
        folders(),
        f"""ALTER TABLE folder ADD COLUMN uuid TEXT; UPDATE folder SET uuid = {RANDOM};
        UPDATE folder SET name = 'Archive' WHERE name = 'Old'; INSERT INTO folder (name) VALUES ('Trash')""",
        f"{add_note('Tip', 'Trash')}; {add_note('More', 'Samples')}; ALTER TABLE note RENAME COLUMN body TO text",
    ]
    desk = devices.desk.migrate(releases[0])
    desk.run("INSERT INTO folder (name) VALUES ('Own')", "DELETE FROM folder WHERE name = 'Samples'")
    desk.run("UPDATE folder SET name = 'Office' WHERE name = 'Work'")
    desk.migrate(releases[1]).migrate(releases[2])
    devices.install(*releases)
    notes = [("Hint", "Archive"), ("Tip", "Trash"), ("Welcome", "Inbox")]
    devices.meet({NAMES: ["Archive", "Inbox", "Office", "Own", "Trash"], NOTES.replace("body", "text"): notes})


def test_links_and_extensions_follow_rows_with_other_ids(devices):
    def release(order):
        return f"""
        CREATE TABLE role (id INTEGER PRIMARY KEY, name TEXT UNIQUE);
        CREATE TABLE detail (role INTEGER PRIMARY KEY REFERENCES role, text TEXT, made DEFAULT ({NOW}));
        CREATE TABLE implies (one INTEGER REFERENCES role, other INTEGER REFERENCES role, PRIMARY KEY (one, other));
        INSERT INTO role (name) SELECT column1 FROM (VALUES ('a'), ('b'), ('c')) ORDER BY 1 {order};
        INSERT INTO detail (role, text) SELECT id, upper(name) FROM role;
        INSERT INTO implies SELECT x.id, y.id FROM role x, role y WHERE x.name < y.name"""

    desk = devices.desk.migrate(release("ASC"))
    desk.run("DELETE FROM implies WHERE one = 2", "UPDATE detail SET text = 'edited' WHERE role = 1")
    devices.install(release("DESC"))
    devices.meet(
        {
            "SELECT name, text FROM role JOIN detail ON role = id": [("a", "edited"), ("b", "B"), ("c", "C")],
            "SELECT x.name || y.name FROM implies JOIN role x ON x.id = one JOIN role y ON y.id = other": ["ab", "ac"],
        }
    )


def test_different_rows_stay_under_one_id(devices):
    release = "CREATE TABLE visit (id INTEGER PRIMARY KEY, day TEXT); INSERT INTO visit (day) VALUES ('{}')"
    days = ["2001-05-06 10:00", "2001-05-07 10:00"]  # no migration has generated these times
    devices.desk.migrate(release.format(days[0]))
    devices.install(release.format(days[1]))
    devices.meet({"SELECT day FROM visit": days})


def test_rows_outside_a_block_are_no_starter_rows(devices):
    first_use = "CREATE TABLE folder (id INTEGER PRIMARY KEY, name TEXT); INSERT INTO folder (name) VALUES ('{}')"
    devices.desk.migrate("SELECT 1").run(first_use.format("Harbour"))
    devices.desk.run("UPDATE folder SET name = 'Port'")
    devices.install("SELECT 1").run(first_use.format("Harbour"))
    devices.meet({NAMES: ["Harbour", "Port"]})


PEOPLE = """
CREATE TABLE person (id INTEGER PRIMARY KEY, name TEXT NOT NULL UNIQUE);
INSERT INTO person (name) SELECT DISTINCT owner FROM card ORDER BY owner;
ALTER TABLE card ADD COLUMN person INTEGER REFERENCES person;
UPDATE card SET person = (SELECT id FROM person WHERE name = owner)
"""
CARDS = "CREATE TABLE card (id INTEGER PRIMARY KEY, owner TEXT)"
OWNERS = "SELECT owner, name FROM card LEFT JOIN person ON person.id = person"


def test_three_devices_number_a_lookup_table_differently(mesh, desk):
    apps = [App(node).migrate(CARDS) for node in (desk, mesh.add("lap"), mesh.add("phone"))]
    apps[0].run("INSERT INTO card (owner) VALUES ('c'), ('d')")
    mesh.wait_synced()
    mesh.partition()
    for app, owners in zip(apps, ["('e')", "('b')", "('a'), ('b')"], strict=True):
        app.run(f"INSERT INTO card (owner) VALUES {owners}")
        app.migrate(PEOPLE)
    mesh.heal()
    # One device may fold its row into a twin that another is moving, which counts as an edit of the old key.
    for _ in range(3):
        mesh.wait_synced()
    for each in desk.conflicts("person"):
        desk.settle_conflicts([each.id], choice="delete")
    assert_synced(mesh, apps, {OWNERS: [(each, each) for each in "abbcde"], "SELECT name FROM person": [*"abcde"]})


def test_a_late_migration_does_not_revive_a_parent_that_it_assigns(mesh, desk):
    here, there = (App(node).migrate(CARDS) for node in (desk, mesh.add("lap")))
    here.run("INSERT INTO card (owner) VALUES ('a'), ('b')")
    mesh.wait_synced()
    here.migrate(PEOPLE).run("UPDATE card SET person = 2", "DELETE FROM person WHERE id = 1")
    mesh.wait_synced()
    there.migrate(PEOPLE)
    assert_synced(mesh, [here, there], {OWNERS: [("a", "b"), ("b", "b")], "SELECT name FROM person": ["b"]})


def test_a_third_device_writes_to_a_row_that_is_folded_meanwhile(mesh, desk):
    here, there, third = (App(node) for node in (desk, mesh.add("lap"), mesh.add("phone")))
    mesh.wait_synced()
    mesh.partition(desk)
    for app in here, there, third:
        app.migrate(folders())
        mesh.wait_synced()
    mesh.partition(desk, there.node)
    third.run(add_note("Plan", "Work"), "UPDATE folder SET name = 'Office' WHERE name = 'Work'")
    assert_synced(mesh, [here, there], {NAMES: ["Inbox", "Old", "Samples", "Work"]})
    mesh.heal()
    assert_synced(mesh, [here, there, third], {NAMES: ["Inbox", "Old", "Samples", "Work"]}, conflicts=1)
    desk.resolve_conflict(desk.conflicts()[0].id, prefer="phone")
    notes = [("Example", "Samples"), ("Hint", "Old"), ("Plan", "Office"), ("Welcome", "Inbox")]
    assert_synced(mesh, [here, there, third], {NAMES: ["Inbox", "Office", "Old", "Samples"], NOTES: notes})


def test_a_row_that_is_seeded_if_missing_returns_as_in_a_plain_file(devices):
    desk = devices.desk.migrate(folders())
    desk.run("DELETE FROM folder WHERE name = 'Work'")
    with desk.db.migration(version=1):
        desk.run("INSERT INTO folder (name) VALUES ('Work')")
    devices.install(folders())
    devices.meet({NAMES: ["Inbox", "Old", "Samples", "Work"]})


def test_rows_that_no_device_lists_are_found_in_the_log(devices, monkeypatch):
    with monkeypatch.context() as patch:  # such rows are signed as by release 0.3.0
        patch.setattr("meshnode.app_files.adoption.starters.capturing.LISTED_CELLS", 0)
        desk = devices.desk.migrate(folders(), declared=False)
        signed(desk.db)
    desk.run("UPDATE folder SET name = 'Office' WHERE name = 'Work'", "DELETE FROM folder WHERE name = 'Samples'")
    devices.install(folders(), declared=False)
    devices.meet({NAMES: ["Inbox", "Office", "Old"], NOTES: [("Hint", "Old"), ("Welcome", "Inbox")]})


def test_a_delete_arrives_after_the_rows_were_folded(mesh, desk):
    here, there = App(desk), App(mesh.add("lap"))
    relay = mesh.add("relay")
    mesh.wait_synced()
    mesh.partition(there.node)
    here.migrate(folders())
    mesh.wait_synced()
    there.migrate(folders()).run(add_note("Mine", "Old"))
    mesh.partition(there.node, relay)
    here.run("DELETE FROM folder WHERE name IN ('Samples', 'Old')")
    assert_synced(mesh, [there], {NAMES: ["Inbox", "Old", "Samples", "Work"]})
    mesh.heal()
    assert_synced(
        mesh, [here, there], {NAMES: ["Inbox", "Old", "Work"], NOTES: [("Mine", "Old"), ("Welcome", "Inbox")]}
    )


@only_unconnected
def test_a_log_that_refers_to_a_starter_row_does_not_pause_the_file(devices):
    release = f"{folders()}; CREATE TABLE log (id INTEGER PRIMARY KEY, folder_id INTEGER)"
    devices.desk.migrate(release).run("INSERT INTO log (folder_id) VALUES (2)")
    devices.install(release)
    devices.meet({"SELECT name FROM log JOIN folder ON folder.id = folder_id": ["Work"]})


@pytest.mark.parametrize("devices", ["apart"], indirect=True)
def test_an_edit_in_a_block_that_only_changes_rows_does_not_yield(devices):
    devices.desk.migrate(folders())
    lap = devices.install(folders())
    with lap.db.migration(version=1):
        lap.run("UPDATE folder SET name = 'Job' WHERE name = 'Work'", "INSERT INTO folder (name) VALUES ('New')")
    devices.meet({NAMES: ["Inbox", "Job", "New", "Old", "Samples"]})


def test_an_invalid_or_oversized_list_counts_as_empty():
    oversized = b"\x91\x91\x93\xc6\x01\0\0\0" + bytes(2**24) + b"\0\x80"
    for data in b"text", zlib.compress(b"\x91\x01"), zlib.compress(oversized):
        assert starter_lists.unpack(data) == starter_lists.StarterList()


def test_a_long_list_is_cut_to_fit_in_a_record():
    originals = [Original(digest(n), n, {"name": digest(-n)}) for n in range(12_000)]
    kept = starter_lists.unpack(starter_lists.pack(starter_lists.StarterList(originals))).originals
    assert starter_lists.LISTED_CELLS // 2 < len(kept) < len(originals)
    assert kept == originals[: len(kept)]


@pytest.mark.parametrize("devices", ["apart"], indirect=True)
@pytest.mark.parametrize(
    ("values", "copy", "removal"),
    [
        ((RANDOM, RANDOM), "secret", "ALTER TABLE account DROP COLUMN secret"),
        ((RANDOM, RANDOM), "upper(secret)", "DELETE FROM account"),
        (("datetime('now', '1 hour')", "datetime('now', '2 hours')"), "unixepoch(secret)", "DROP TABLE account"),
        ((RANDOM, RANDOM), "secret", "UPDATE account SET secret = NULL"),
        ((RANDOM, RANDOM), "secret || 'ff'", "DELETE FROM account"),
        (("unixepoch() + 100", "unixepoch() + 200"), "secret + 7200", "UPDATE account SET secret = 0"),
    ],
    ids=["column", "row", "table", "cell", "changed id", "changed time"],
)
def test_a_users_value_that_a_migration_moves_does_not_count_as_generated(devices, values, copy, removal):
    first = "CREATE TABLE account (id INTEGER PRIMARY KEY, secret TEXT)"
    second = f"""
    CREATE TABLE vault (id INTEGER PRIMARY KEY, secret);
    INSERT INTO vault (secret) SELECT {copy} FROM account; {removal}
    """
    apps, secrets = (devices.desk.migrate(first), devices.install(first)), []
    for app, value in zip(apps, values, strict=True):
        app.run(f"INSERT INTO account (secret) VALUES ({value})")
        secrets += app.rows(f"SELECT {copy} FROM account")
        app.migrate(second)
    # `vault` may be `account` under a new name, and each file may have deleted the row that it lacks.
    may_be_deleted = removal == "DROP TABLE account" and devices.meeting == "apart"
    devices.meet({"SELECT secret FROM vault": sorted(secrets)}, conflicts=int(may_be_deleted))


@pytest.mark.parametrize("devices", ["apart"], indirect=True)
def test_the_time_of_a_migration_counts_as_generated_although_it_removes_users_times(devices):
    first = "CREATE TABLE visit (id INTEGER PRIMARY KEY, at)"
    apps = devices.desk.migrate(first), devices.install(first)
    for seconds, app in enumerate(apps):
        app.run("INSERT INTO visit (at) VALUES (datetime('now', '-1 hour'))")
        app.migrate(f"""
            CREATE TABLE folder (id INTEGER PRIMARY KEY, name, at); DELETE FROM visit;
            INSERT INTO folder (name, at) VALUES ('Inbox', unixepoch() - {seconds * 30})""")
    devices.meet({"SELECT name FROM folder": ["Inbox"]})


@every_key
def test_a_reader_can_join_with_starter_rows_but_not_with_its_own(mesh, desk, keys):
    first = App(desk).migrate(folders(keys))
    first.run("UPDATE folder SET name = 'Job' WHERE name = 'Work'", "DELETE FROM folder WHERE name = 'Old'")
    reader = App(mesh.add("lap", paired=False)).migrate(folders(keys))
    reader.node.join(desk.invite(role="reader").invite)
    assert_synced(mesh, [first, reader], {NAMES: ["Inbox", "Job", "Samples"]})

    used = App(mesh.add("pad", paired=False)).migrate(folders(keys))
    used.run(add_note("Mine", "Inbox"))
    with pytest.raises(MembershipError, match="reader"):
        used.node.join(desk.invite(role="reader").invite)
    assert ("Mine", "Inbox") in used.rows(NOTES)


@pytest.mark.parametrize("role", ["reader", "member"])
@pytest.mark.parametrize("release", [folders(), folders().split("INSERT")[0] + HINT], ids=["seeded", "empty"])
def test_a_migration_between_a_join_and_its_first_sync_adds_no_twin(mesh, desk, monkeypatch, role, release):
    trash = "INSERT INTO folder (name) VALUES ('Trash')"
    first = App(desk).migrate(release).migrate(trash)
    names = first.rows(NAMES)
    late = App(mesh.add("lap", paired=False)).migrate(release)
    own = ["Mine"] if role == "member" else []
    late.run(*(f"INSERT INTO folder (name) VALUES ('{name}')" for name in own), "SELECT 1")
    signed(late.db)
    with monkeypatch.context() as slow_peer:
        slow_peer.setattr(LoopHost, "caught_up", lambda _host, everyone=False: False)
        late.node.join(desk.invite(role=role).invite)
        late.migrate(trash)
    assert_synced(mesh, [first, late], {NAMES: sorted(names + own)})


@pytest.mark.parametrize("created", [NOW, "NULL"], ids=["dated", "equal"])
def test_a_delete_between_a_join_and_its_first_sync_holds(mesh, desk, monkeypatch, created):
    release = folders().replace(NOW, created)
    first = App(desk).migrate(release)
    first.run("UPDATE folder SET name = 'Office' WHERE name = 'Work'")
    late = App(mesh.add("lap", paired=False)).migrate(release)
    late.run(add_note("Mine", "Inbox"))
    signed(late.db)
    with monkeypatch.context() as slow_peer:
        slow_peer.setattr(LoopHost, "caught_up", lambda _host, everyone=False: False)
        late.node.join(desk.invite().invite)
        late.run("DELETE FROM folder WHERE name IN ('Samples', 'Work')")
    notes = [("Hint", "Old"), ("Mine", "Inbox"), ("Welcome", "Inbox")]
    assert_synced(mesh, [first, late], {NAMES: ["Inbox", "Office", "Old"], NOTES: notes})


@pytest.fixture
def with_reader(mesh):
    """Desk and the reader lap, which have synced a first release and are now apart."""
    devices = Devices(mesh, "apart")
    tags = "CREATE TABLE tag (id INTEGER PRIMARY KEY, name TEXT UNIQUE, salt TEXT)"
    devices.desk.migrate(tags)
    devices.install(tags, local=["pin"])
    mesh.heal()
    mesh.wait_synced()
    devices.desk.node.set_role("lap", "reader")
    mesh.wait_synced()
    mesh.partition()
    return devices


def migrate_in_turn(apps, *releases):
    for app in apps:
        for release in releases:
            signed(app.migrate(release).db)


@every_key
def test_a_reader_that_migrates_first_gets_the_writers_rows(with_reader, keys):
    desk, lap = with_reader.desk, with_reader.lap
    *tables, inserts = folders(keys).split(";", 2)
    migrate_in_turn([lap, desk], ";".join(tables), inserts)
    desk.run("UPDATE folder SET name = 'Office' WHERE name = 'Work'", "DELETE FROM folder WHERE name = 'Samples'")
    with_reader.meet({NAMES: ["Inbox", "Office", "Old"], NOTES: [("Hint", "Old"), ("Welcome", "Inbox")]})


def test_a_reader_recognizes_rows_that_its_next_migration_has_changed(with_reader):
    releases = "INSERT INTO tag (name) VALUES ('new')", "UPDATE tag SET name = upper(name)"
    migrate_in_turn([with_reader.lap], *releases)
    with_reader.desk.migrate(*releases)
    with_reader.meet({"SELECT name FROM tag": ["NEW"]})


def test_a_readers_local_children_follow_to_the_writers_row(with_reader, mesh):
    lap = with_reader.lap
    migrate_in_turn([lap, with_reader.desk], "INSERT INTO tag (name) VALUES ('new')")
    lap.run("CREATE TABLE pin (tag REFERENCES tag ON DELETE CASCADE)", "INSERT INTO pin SELECT id FROM tag")
    mesh.heal()
    mesh.wait_synced()
    assert lap.rows("SELECT tag FROM pin") == with_reader.desk.rows("SELECT id FROM tag")


def test_a_reader_lists_a_value_in_which_its_row_began_differently(with_reader, mesh):
    desk, lap = with_reader.desk, with_reader.lap
    for app, salt in ((lap, "sea"), (desk, "rock")):
        migrate_in_turn([app], f"INSERT INTO tag (name, salt) VALUES ('new', '{salt}')")
    mesh.heal()
    mesh.wait_synced()
    assert lap.rows("SELECT salt FROM tag") == ["rock"]
    assert [(each.ours.value, each.theirs.value) for each in lap.node.conflicts()] == [("sea", "rock")]


@pytest.mark.parametrize("is_promoted", [False, True])
def test_a_readers_edits_keep_its_rows_until_they_are_undone_or_signed(with_reader, mesh, is_promoted):
    desk, lap = with_reader.desk, with_reader.lap
    *tables, inserts = folders("random").split(";", 2)
    migrate_in_turn([lap, desk], ";".join(tables), inserts)
    lap.run("UPDATE folder SET name = 'Office' WHERE name = 'Work'", add_note("Mine", "Old"))
    mesh.heal()
    until(lambda: lap.rows(NAMES) == ["Inbox", "Office", "Old", "Old", "Samples", "Work"])
    notes = [("Example", "Samples"), ("Hint", "Old"), ("Mine", "Old"), ("Welcome", "Inbox")]
    assert lap.rows(NOTES) == notes
    if is_promoted:
        desk.node.set_role("lap", "member")
        until(lambda: ("Mine", "Old") in desk.rows(NOTES))
        with_reader.meet({NAMES: ["Inbox", "Office", "Old", "Samples"], NOTES: notes})
    else:
        lap.run("DELETE FROM note WHERE body = 'Mine'")
        until(lambda: lap.rows(NAMES).count("Old") == 1)
        lap.run("UPDATE folder SET name = 'Work' WHERE name = 'Office'")
        with_reader.meet({NAMES: ["Inbox", "Old", "Samples", "Work"]})
