"""A write that names the row it started from keeps what other devices have written since."""

import sqlite3
from contextlib import closing, suppress
from dataclasses import dataclass, field, replace

import pytest
from support.waiting import moment

from meshnode.errors import NotFoundError, RowError, UsageError
from meshnode.testing import BlockingLocalMesh, LocalMesh


@dataclass
class Note:
    id: str
    title: str = ""
    body: str = ""
    tags: list[str] = field(default_factory=list)


@pytest.fixture(scope="module")
def mesh():
    with BlockingLocalMesh("desk", "lap") as mesh:
        for node in mesh:
            node.table("notes", Note).create(key="id")
        yield mesh


class Desk:
    """The desk has read a new note. `remotely` changes it on the other device."""

    def __init__(self, mesh, key):
        self.mesh, (self.node, self.other), self.key = mesh, mesh, key
        self.notes, self.theirs = self.node.table("notes", Note), self.other.table("notes", Note)
        self.notes.upsert(Note(key, "Trip", "old"))
        self.note = self.notes.get(key)

    def remotely(self, **columns):
        self.mesh.wait_synced()
        self.theirs.patch(self.key, **columns) if columns else self.theirs.delete(self.key)
        self.mesh.wait_synced()

    def shown(self):
        self.mesh.wait_synced()
        assert self.notes.get(self.key) == self.theirs.get(self.key)
        return self.notes.get(self.key)

    def conflicts(self):
        return [each for each in self.node.conflicts() if each.key == {"id": self.key}]


@pytest.fixture
def desk(mesh, request):
    return Desk(mesh, request.node.name)


def in_transaction(write):
    def run(desk, changed):
        with desk.node.transaction() as rows:
            write(rows, desk, changed)

    return run


def as_dict(note):
    return {"title": note.title, "body": note.body}


SAVES = {
    "upsert": lambda d, new: d.notes.upsert(new, base=d.note),
    "patch": lambda d, new: d.notes.patch(d.key, base=d.note, **as_dict(new)),
    "put": lambda d, new: d.node.put("notes", {"id": d.key}, as_dict(new), base=as_dict(d.note)),
    "dicts": lambda d, new: d.node.table("notes").patch(d.key, base=as_dict(d.note), **as_dict(new)),
    "queued upsert": in_transaction(lambda rows, d, new: rows.upsert(d.notes, new, base=d.note)),
    "queued patch": in_transaction(lambda rows, d, new: rows.patch(d.notes, d.key, base=d.note, **as_dict(new))),
    "queued put": in_transaction(
        lambda rows, d, new: rows.put("notes", {"id": d.key}, as_dict(new), base=as_dict(d.note))
    ),
}


@pytest.mark.slow
@pytest.mark.parametrize("save", list(SAVES))
def test_an_edit_of_another_field_is_kept(desk, save):
    desk.remotely(body="an hour of writing")
    SAVES[save](desk, replace(desk.note, title="Tour"))
    assert (desk.shown(), desk.conflicts()) == (Note(desk.key, "Tour", "an hour of writing"), [])


@pytest.mark.slow
@pytest.mark.parametrize("size", [1, 200_000], ids=["small", "large"])
def test_an_edit_of_the_same_field_becomes_a_conflict(desk, size):
    desk.remotely(body="theirs" * size)
    for text in ("mine", "mine, saved again"):
        desk.notes.upsert(replace(desk.note, body=text), base=desk.note)
    assert desk.shown().body == "mine, saved again"
    (conflict,) = desk.conflicts()
    assert (conflict.column, conflict.shown, conflict.certainty) == ("body", "ours", "certain")
    desk.node.resolve_conflict(conflict.id, prefer="lap")
    assert (desk.shown().body, desk.conflicts()) == ("theirs" * size, [])


@pytest.mark.parametrize("save", ["patch", "queued put"])
def test_another_callers_edit_on_this_device_becomes_a_conflict(desk, save):
    with desk.notes.edit(desk.key) as note:
        SAVES[save](desk, replace(desk.note, body="another thread's"))
        note.body = "mine"
    assert desk.shown().body == "mine"
    (conflict,) = desk.conflicts()
    desk.other.resolve_conflict(conflict.id, prefer="desk")
    assert (desk.shown().body, desk.conflicts()) == ("another thread's", [])


def test_a_callers_successive_saves_are_no_conflict(desk):
    first, second, third = (replace(desk.note, body=text) for text in "123")
    with desk.node.transaction() as rows:
        rows.upsert(desk.notes, first, base=desk.note)
        rows.upsert(desk.notes, second, base=first)
    desk.notes.upsert(third, base=first)
    for before, after in (("3", 4), (4, 5)):  # SQLite stores these numbers as text
        desk.node.put("notes", {"id": desk.key}, {"body": after}, base={"body": before})
    assert (desk.shown().body, desk.conflicts()) == ("5", [])


async def test_an_evicted_write_of_this_device_is_kept_if_it_was_unseen():
    async with LocalMesh("desk") as (node,):
        notes = await node.table("notes", Note).create(key="id")
        seen, unseen = Note("seen", "Trip", "old"), Note("unseen", "Trip", "old")
        receipt = await notes.upsert(seen, replace(unseen, body="theirs"))
        await moment()  # the horizon must be in the past
        await node.evict("notes", before_ms=receipt.hlc[0] + 1, everything=True)
        async with node.transaction() as rows:
            rows.upsert(notes, first := replace(seen, body="1"), base=seen)
            rows.upsert(notes, replace(seen, body="2"), base=first)
            rows.upsert(notes, replace(unseen, body="mine"), base=unseen)
        conflict = next(each for each in await node.conflicts() if each.key == {"id": "unseen"})
        await node.resolve_conflict(conflict.id, prefer="desk")
        assert [(await notes.get(key)).body for key in ("seen", "unseen")] == ["2", "theirs"]
        assert (await node.check()).count == 0


def test_the_same_change_on_both_devices_writes_nothing(desk):
    desk.remotely(body="same")
    assert desk.notes.upsert(replace(desk.note, body="same"), base=desk.note).events == 0
    assert desk.conflicts() == []


def test_a_delete_becomes_a_conflict_that_can_restore_the_row(desk):
    desk.remotely()
    assert desk.notes.upsert(desk.note, base=desk.note).events == 0
    desk.notes.upsert(replace(desk.note, body="mine"), base=desk.note)
    assert desk.shown() is None
    (conflict,) = desk.conflicts()
    desk.node.resolve_conflict(conflict.id, prefer="desk")
    assert desk.shown() == Note(desk.key, "Trip", "mine")


@pytest.mark.parametrize("save", ["upsert", "patch", "put"])
def test_an_edit_brings_back_a_row_that_this_device_has_deleted(desk, save):
    desk.notes.delete(desk.key)
    assert SAVES[save](desk, desk.note).events == 0
    SAVES[save](desk, replace(desk.note, body="mine"))
    assert (desk.shown(), desk.conflicts()) == (Note(desk.key, "Trip", "mine"), [])
    with pytest.raises(NotFoundError):
        desk.notes.upsert(Note("missing", "new"), base=Note("missing"))


def test_the_base_must_be_that_one_row(desk):
    with pytest.raises(UsageError, match="another key"):
        desk.notes.upsert(replace(desk.note, id="copy"), base=desk.note)
    with pytest.raises(UsageError, match="one row"):
        desk.notes.upsert(desk.note, desk.note, base=desk.note)
    with pytest.raises(RowError):
        desk.notes.patch(desk.key, base=3, title="x")


def test_edit_saves_what_its_block_changes(desk):
    with desk.notes.edit(desk.key) as note:
        desk.remotely(body="theirs")
        note.tags.append("work")
    with suppress(InterruptedError), desk.notes.edit(desk.key) as note:
        note.title = "never saved"
        raise InterruptedError
    assert desk.shown() == Note(desk.key, "Trip", "theirs", ["work"])
    with pytest.raises(NotFoundError), desk.notes.edit("missing"):
        pass


@dataclass
class Radix:
    id: str
    base: int = 10
    name: str = ""


async def test_a_field_named_base_can_still_be_patched():
    async with LocalMesh("desk") as (node,):
        table = await node.table("radix", Radix).create(key="id")
        await table.upsert(Radix("r"))
        await table.patch("r", base=2)
        await node.table("radix").patch("r", base=16)
        async with table.edit("r") as row:
            row.name = "hex"
        assert await table.get("r") == Radix("r", 16, "hex")


@dataclass
class Counter:
    id: int
    n: int


async def test_edit_starts_from_what_an_application_has_just_committed(tmp_path):
    async with LocalMesh("desk") as (node,):
        with closing(sqlite3.connect(tmp_path / "app.db", isolation_level=None, timeout=30)) as db:
            db.executescript("CREATE TABLE t (id INTEGER PRIMARY KEY, n INTEGER); INSERT INTO t VALUES (7, 0)")
            await node.adopt_file(tmp_path / "app.db", whole=False)
            db.execute("UPDATE t SET n = 10")
            async with node.table("t", Counter).edit(7) as row:
                row.n += 1
            assert db.execute("SELECT n FROM t").fetchall() == [(11,)]
