"""The migration to format 17 rewrites the records that earlier releases stored in another form."""

import sqlite3
from contextlib import closing

import pytest
from msgspec.msgpack import decode, encode

from meshnode.app_files.adoption.state.base_rows import Hidden
from meshnode.app_files.sqlite.schema import NO_KEY
from meshnode.app_files.whole_files import state as whole_file_state
from meshnode.model.conflict import Detail, Version
from meshnode.model.declarations import Declarations
from meshnode.model.profiles import Ids, Profile, TableProfile
from meshnode.store.blobs.content import Problem
from meshnode.store.sqlite import meta, migrations, old_records
from meshnode.store.sqlite.database import Tx, no_fault
from meshnode.store.tables import adopted_files, row_states, withholding
from meshnode.store.tables.adopted_files import FileOptions, Wait
from meshnode.store.tables.whole_files import WholeFile
from meshnode.store.tables.withholding import Cause


@pytest.fixture
def tx():
    """An empty database of format 16."""
    with closing(sqlite3.connect(":memory:", isolation_level=None)) as db:
        db.executescript("".join(migrations.MIGRATIONS[:16]))
        db.execute("INSERT INTO meshnode_meta VALUES ('format', 16)")
        yield Tx(db, no_fault)


def migrated_file(tx, options=None, state=None):
    tx.execute("INSERT INTO meshnode_files VALUES (1, 'a.db', ?, ?)", (encode(options or {}), encode(state or {})))
    migrations.migrate(tx)
    (file,) = adopted_files.read_all(tx)
    old_records.convert(tx)  # as a rebuild does
    assert adopted_files.read_all(tx) == [file]
    return file


@pytest.mark.parametrize(
    ("cause", "sentence"),
    [
        (Cause.NO_CONTENT, "the content of a large value is missing or damaged"),
        (Cause.UNTRIED, "not tried yet: other rows of the table rolled back the whole batch"),
    ],
)
def test_a_withheld_row_gets_its_code(tx, cause, sentence):
    reasons = [cause.value, sentence, f"{sentence}; its old values stay", f"a trigger said: {sentence}", None]
    tx.executemany("INSERT INTO meshnode_rows VALUES (1, ?, x'', ?)", enumerate(reasons))
    migrations.migrate(tx)
    stored = [reason for (reason,) in tx.execute("SELECT reason FROM meshnode_rows ORDER BY key")]
    assert row_states.withheld_because(tx, 1, cause, -1) == [0, 1, 2]
    assert [withholding.cause_of(each) for each in stored] == [cause, cause, cause, None, None]
    assert [withholding.describe(each) for each in stored] == [sentence, *reasons[1:4], ""]


@pytest.mark.parametrize(
    ("stored", "problem"),
    [
        ("the blob quota or the disk is full: see `meshnode notices`", Problem.NO_ROOM),
        ("no connected member has the content, and members that download on demand", Problem.UNAVAILABLE),
        *((each.value, each) for each in Problem),
    ],
)
def test_a_blob_problem_gets_its_code(tx, stored, problem):
    tx.execute("INSERT INTO meshnode_blobs (size, missing, problem) VALUES (1, 1, ?)", (stored,))
    migrations.migrate(tx)
    assert tx.execute("SELECT problem FROM meshnode_blobs").fetchall() == [(problem.value,)]


@pytest.mark.parametrize(
    ("stored", "wait"),
    [
        ({"problem": "its rows are not signed until this device has caught up with another member"}, Wait.PEER),
        ({"problem": "some rows wait for the rest of a transaction"}, Wait.CHANGESET),
        ({"problem": "the database /a.db is locked by another program"}, Wait.LOCK),
        ({"problem": "there is no database /a.db"}, Wait.NONE),
        ({"problem": "there is no database /it is locked by another program", "wait": ""}, Wait.NONE),
    ],
)
def test_a_paused_file_gets_what_it_waits_for(tx, stored, wait):
    assert migrated_file(tx, state=stored).state.wait is wait


@pytest.mark.parametrize(
    ("sentence", "code"),
    [
        ("it lacks the synced rows of 't', because it has no such table: run `meshnode release`", "lacks-rows"),
        ("an index of table 't' is not in the order of the profile's stand-in 'nocase'", "wrong-order"),
        ("there is no database /a.db", "other"),
    ],
)
def test_a_paused_file_gets_its_cause(tx, sentence, code):
    cause = migrated_file(tx, state={"problem": sentence}).state.cause
    assert (cause.code, str(cause)) == (code, sentence)


def test_the_flags_of_adopt_become_a_profile(tx):
    stored = {"excluded": ["log"], "own_numbers": ["a"], "references": {"b.a_id": "a"}, "id_block": 1024}
    options = migrated_file(tx, stored).options
    assert (options.id_block, options.profile.is_local("log")) == (1024, True)
    assert [options.profile.table(name).ids for name in "ab"] == [Ids.OWN, None]
    assert options.profile.table("b").references == {"a_id": "a"}


def test_own_numbers_in_all_tables_cover_new_ones(tx):
    assert migrated_file(tx, {"own_numbers_in_all": True}).options.profile.table("new").ids is Ids.OWN


def test_options_in_the_current_form_stay_as_they_are(tx):
    options = FileOptions(flags=Profile(id_block=64, tables={"log": TableProfile(local=True)}), tables=["a"])
    assert migrated_file(tx, options).options == options


@pytest.mark.parametrize(
    ("declared", "expected"),
    [
        (None, Declarations(profile=Profile(name="passed"), keyless=("links",))),
        (Declarations(local=("log",)), Declarations(profile=Profile(name="passed"), local=("log",))),
        (Declarations(profile=Profile(name="later")), Declarations(profile=Profile(name="later"))),
    ],
)
def test_a_passed_profile_joins_the_declarations(tx, declared, expected):
    meta.write(tx, "passed_profile_1", encode(Profile(name="passed")))
    file = migrated_file(tx, {"declared": declared}, {"local": {"links": NO_KEY, "log": "another reason"}})
    assert (file.options.declared, meta.read(tx, "passed_profile_1")) == (expected, None)


def test_a_whole_file_keeps_its_identity_and_is_read_again(tx):
    file, now, then = WholeFile(100_000, "main", "a.db"), {"birth": "1", "counter": 3}, {"birth": "1", "counter": 2}
    meta.write(tx, file.state_key, encode({"identity": now, "base_identity": then, "may_need_repair": False}))
    migrations.migrate(tx)
    state = whole_file_state.load(tx, file)
    assert [each.counter for each in (*state.identities, *state.base_identities)] == [3, 2]
    assert state.may_need_repair


def add_conflict(tx, detail):
    tx.execute(
        "INSERT INTO meshnode_conflicts (id, table_no, key, ours, position, theirs, their_no, certain, status, watched,"
        " recorded_ms, change, detail) VALUES (x'01', 1, x'', x'', 0, x'', 0, 1, 'open', 0, 0, 1, ?)",
        (detail,),
    )


def test_an_invalid_row_keeps_its_reason(tx):
    side = Version.local(bytes(16), 0, {"blob": b"\0", "real": 0.1, "integer": 2**63 - 1})
    text = "hidden: CHECK constraint failed: a"
    add_conflict(tx, encode({"kind": Hidden.INVALID, "first": side, "second": side, "text": text}))
    migrations.migrate(tx)
    ((detail,),) = tx.execute("SELECT detail FROM meshnode_conflicts")
    expected = Detail(Hidden.INVALID, side, side, text=text, refusal="CHECK constraint failed: a")
    assert decode(detail, type=Detail) == expected


@pytest.mark.parametrize("damaged", [b"\xc1", 7, encode([1]), encode({"excluded": 1, "problem": 1})])
def test_damaged_records_are_left_for_check(tx, damaged):
    tx.execute("INSERT INTO meshnode_files VALUES (1, 'a.db', ?1, ?1)", (damaged,))
    add_conflict(tx, damaged)
    migrations.migrate(tx)
    stored = tx.execute("SELECT options, state, detail FROM meshnode_files, meshnode_conflicts").fetchall()
    assert stored == [(damaged,) * 3]
