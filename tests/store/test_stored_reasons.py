"""Reasons are stored as codes, and the sentences that earlier releases stored are read as those codes."""

import sqlite3

import msgspec
import pytest

from meshnode.features.adoption.state.base_rows import Hidden
from meshnode.model.conflict import Detail, Version
from meshnode.store.blobs.content import Problem
from meshnode.store.tables import row_states, withholding
from meshnode.store.tables.adopted_files import FileState, Wait
from meshnode.store.tables.withholding import Cause


@pytest.mark.parametrize(
    ("cause", "sentence"),
    [
        (Cause.NO_CONTENT, "the content of a large value is missing or damaged"),
        (Cause.UNTRIED, "not tried yet: other rows of the table rolled back the whole batch"),
    ],
)
def test_a_withheld_row_is_found_by_its_code_or_its_released_sentence(cause, sentence):
    db = sqlite3.connect(":memory:")
    db.executescript(
        "CREATE TABLE meshnode_rows (table_no, key, reason);"
        "CREATE INDEX meshnode_rows_withheld ON meshnode_rows (table_no) WHERE reason IS NOT NULL"
    )
    reasons = [cause.value, sentence, f"{cause}; its old values stay", f"a trigger said: {sentence}", None]
    db.executemany("INSERT INTO meshnode_rows VALUES (1, ?, ?)", enumerate(reasons))
    assert row_states.withheld_because(db, 1, cause, -1) == [0, 1, 2]
    db.close()
    assert [withholding.cause_of(each) for each in reasons] == [cause, cause, cause, None, None]
    assert [withholding.describe(each) for each in reasons[:3]] == [
        sentence,
        sentence,
        f"{sentence}; its old values stay",
    ]


@pytest.mark.parametrize(
    ("problem", "sentence"),
    [
        (Problem.NO_ROOM, "the blob quota or the disk is full: see `meshnode notices`"),
        (
            Problem.UNAVAILABLE,
            "no connected member has the content, and members that download on demand do not relay it",
        ),
    ],
)
def test_a_released_blob_problem_is_read_as_its_code(problem, sentence):
    assert Problem(sentence) is problem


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
def test_a_released_file_problem_is_read_as_its_code(stored, wait):
    assert msgspec.msgpack.decode(msgspec.msgpack.encode(stored), type=FileState).wait is wait


@pytest.mark.parametrize(
    ("sentence", "code"),
    [
        ("it lacks the synced rows of 't', because it has no such table: run `meshnode release`", "lacks-rows"),
        ("an index of table 't' is not in the order of the profile's stand-in 'nocase'", "wrong-order"),
        ("there is no database /a.db", "other"),
    ],
)
def test_a_released_file_problem_becomes_a_value(sentence, code):
    cause = msgspec.convert({"problem": sentence}, FileState).cause
    assert (cause.code, str(cause)) == (code, sentence)


def test_a_released_invalid_row_keeps_its_reason():
    side = Version.local(bytes(16), 0, None)
    stored = {"kind": Hidden.INVALID, "first": side, "second": side, "text": "hidden: CHECK constraint failed: a"}
    assert msgspec.msgpack.decode(msgspec.msgpack.encode(stored), type=Detail).refusal == "CHECK constraint failed: a"
