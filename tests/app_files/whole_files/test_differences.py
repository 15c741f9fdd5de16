"""What each side of a conflict has changed, and the sides that have changed nothing."""

import math
import random
import sqlite3
from contextlib import closing
from types import SimpleNamespace

import pytest
from support.whole_files import SCHEMA, eventually, sharing, sync

from meshnode.app_files.whole_files import differences, readable
from meshnode.cli.commands.conflicts import _card_lines

START = """CREATE TABLE fresh(name); INSERT INTO fresh VALUES ('vivid');
    DROP TABLE IF EXISTS preset; ALTER TABLE fresh RENAME TO preset;"""
TABLES = """CREATE TABLE keyed(id INTEGER PRIMARY KEY, name COLLATE NOCASE, stars);
    INSERT INTO keyed VALUES (1, 'a', 1), (2, 'b', 2), (3, 'c', 3);
    CREATE TABLE named(name UNIQUE); INSERT INTO named VALUES ('x'), ('y'), (NULL);
    CREATE TABLE plain(v); INSERT INTO plain VALUES (1), (2);
    CREATE VIRTUAL TABLE search USING fts5(text, content = '');"""


@pytest.mark.parametrize(
    ("script", "expected"),
    [
        ("VACUUM; ANALYZE; REPLACE INTO named VALUES ('x'); UPDATE plain SET rowid = rowid + 5", {}),
        ("DELETE FROM keyed WHERE id = 1", {"keyed": "1 row removed\nremoved: id=1, name='a', stars=1"}),
        ("UPDATE keyed SET name = 'B' WHERE id = 2", {"keyed": "1 row changed\nchanged: id=2, name='b' -> 'B'"}),
        ("UPDATE keyed SET stars = 1.0 WHERE id = 1", {"keyed": "stars=1 -> 1.0"}),
        ("UPDATE keyed SET name = CAST(x'ff1b' AS TEXT)", {"keyed": "'a' -> '\\udcff\\x1b'"}),
        ("INSERT INTO named VALUES (NULL), (NULL)", {"named": "2 rows added"}),
        ("UPDATE plain SET v = 3 - v", {"plain": "2 rows changed"}),
        ("INSERT INTO search VALUES ('word')", {"search": "added"}),
        ("PRAGMA user_version = 2", {"(schema)": "0 -> 2"}),
        ("ALTER TABLE keyed ADD extra", {"(schema)": "1 definition changed"}),
        ("DROP TABLE plain", {"(schema)": "1 definition removed", "plain": "2 rows removed"}),
    ],
)
def test_changes(script, expected):
    with closing(sqlite3.connect(":memory:")) as old, closing(sqlite3.connect(":memory:")) as new:
        old.executescript(TABLES), new.executescript(TABLES + script)
        new.text_factory = lambda data: data.decode(errors="surrogateescape")
        found = {name: each.text for name, each in differences._compare_databases([old, new], "") if each.text}
    assert found.keys() == expected.keys()
    assert all(text in found[name] for name, text in expected.items()), found


def test_the_counts_are_exact_however_the_rows_are_shifted():
    dice = random.Random(0)
    for _ in range(500):
        old, new = ({key: dice.randrange(2) for key in dice.sample(range(8), dice.randrange(8))} for _ in range(2))
        sides = [[(key, key, value) for key, value in side.items()] for side in (old, new)]
        assert dict(differences._compare(sides, ["id", "value"], "row").counts) == {
            "added": len(new.keys() - old.keys()),
            "changed": sum(old[key] != new[key] for key in old.keys() & new.keys()),
            "removed": len(old.keys() - new.keys()),
        }


@pytest.mark.parametrize(
    ("rank", "texts"),
    [
        ("PHRASE", ["Holiday", "Tax return", "iPhone", "Q3 2027", "[draft] a title", "two\nlines", "日本語", "été"]),
        ("ADDRESS", ["https://example.org/?q=1", "/home/me/a.jpg", "C:\\Photos\\1.jpg"]),
        ("WORD", ["milk", "sync_status", "report.pdf"]),
        ("NONE", ["", "12", "2027-01-01 10:00:00", "2027-01-01T10:00:00Z", "kX3f_9aBcD-e", "qRsTuVwXyZab", "\udcff a"]),
        ("NONE", ["0b9f6c1e-3a5d-4c2b-9f10-abcdef012345", '{"last used": 1}', "<feed id='a b'/>"]),
    ],
)
def test_what_is_readable(rank, texts):
    assert {text: readable.rank_of(text).name for text in texts} == dict.fromkeys(texts, rank)


async def test_the_card_leads_with_the_text_that_a_person_would_recognize(mesh, tmp_path):
    start = """CREATE TABLE bookmark(id INTEGER PRIMARY KEY, guid, title, seen); CREATE TABLE visit(guid, at);
        WITH n(i) AS (SELECT 1 UNION SELECT i + 1 FROM n WHERE i < 12)
        INSERT INTO bookmark SELECT i, 'kX3f_9aBcD' || i, 'page ' || i, 1798751415202000 FROM n"""
    noise = "UPDATE bookmark SET seen = seen + 1; INSERT INTO visit VALUES ('z7Qp-1mNx0Ab', 1798751415202000);"
    a, b = await sharing(mesh, tmp_path, start)
    await mesh.partition()
    a.do(f"{noise} UPDATE bookmark SET title = 'Holiday' WHERE id = 7")
    b.do(
        f"{noise} INSERT INTO bookmark VALUES (13, 'u8Yt-2kLw9Cd', 'Tax return', 1); DELETE FROM bookmark WHERE id = 1"
    )
    await a.round(), await b.round(), await mesh.heal()
    card = await a.conflict()
    shown = {side.heading: [side.summary, *(each.parts[0].text for each in side.highlights)] for side in card.sides}
    assert shown == {
        "Changed on a": ["1 row added and 12 rows changed.", "changed: page 7 → Holiday"],
        "Changed on b": ["2 rows added, 11 rows changed and 1 row removed.", "added: Tax return\nremoved: page 1"],
    }
    assert all("1798751415202000" in str(side.fields) for side in card.sides)
    printed = "\n".join(_card_lines(card))
    assert [each in printed for each in ("Holiday", "Tax return", "1798751415202000")] == [True, True, False]


async def apart(mesh, tmp_path, *scripts):
    devices = await sharing(mesh, tmp_path, f"{SCHEMA}; {START}")
    await mesh.partition()
    for device, script in zip(devices, scripts, strict=True):
        device.do(script)
        await device.round()
    await mesh.heal()
    return devices


@pytest.mark.slow
@pytest.mark.parametrize(("script", "notes"), [("INSERT INTO note VALUES ('new')", ["new"]), (START * 2, [])])
async def test_a_side_with_the_rows_of_the_ancestor_is_no_conflict(mesh, tmp_path, script, notes):
    a, b = await apart(mesh, tmp_path, script, START)
    await sync(a, b)
    assert (a.notes, b.notes, a.copies, b.copies) == (notes, notes, [], [])


@pytest.mark.slow
async def test_the_card_shows_the_rows_of_each_side_of_a_large_file(mesh, tmp_path, monkeypatch):
    monkeypatch.setattr(differences, "PLAIN_BYTES", 0)
    await mesh.add("c")
    *_, c = await apart(mesh, tmp_path, "INSERT INTO note VALUES ('x')", "UPDATE setting SET value = 1", START)

    async def shown():
        sides = (await c.conflict()).sides
        found = {side.heading: [(each.column, each.parts[0].text) for each in side.fields] for side in sides}
        return "Changed on c" not in found and found

    assert await eventually(shown) == {
        "Changed on a": [("note", "1 row added\nadded: body='x'")],
        "Changed on b": [("setting", "1 row changed\nchanged: value='default' -> 1")],
    }


@pytest.mark.slow
async def test_a_side_that_cannot_be_compared_in_time_stays_a_conflict(mesh, tmp_path, monkeypatch):
    monkeypatch.setattr(differences, "time", SimpleNamespace(monotonic=lambda: math.inf))
    _, b = await apart(mesh, tmp_path, "INSERT INTO note VALUES ('x')", START)
    assert all("may have more changes" in side.note for side in (await b.conflict()).sides)
    await b.round()
    assert (await b.file()).state == "conflict"
