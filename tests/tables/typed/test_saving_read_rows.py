"""A row that was read and is saved back replaces only what its author saw, although the save names no base."""

import copy
import dataclasses
import gc
import json
import uuid
import weakref
from contextlib import suppress
from dataclasses import dataclass, field, replace

import msgspec
import pydantic
import pytest

from meshnode.errors import NotFoundError, UsageError
from meshnode.tables.typed import seen_rows
from meshnode.testing import BlockingLocalMesh

pytestmark = pytest.mark.slow


@dataclass
class Note:
    id: str
    body: str = ""
    done: bool = False
    views: int = 0
    tags: list[str] = field(default_factory=list)


@dataclass(frozen=True, slots=True)
class Frozen:
    id: str
    body: str = ""
    done: bool = False


class Struct(msgspec.Struct):
    id: str
    body: str = ""
    done: bool = False


class Model(pydantic.BaseModel):
    id: str
    body: str = ""
    done: bool = False


@pytest.fixture(scope="module")
def mesh():
    with BlockingLocalMesh("desk", "lap") as mesh:
        for node in mesh:
            node.table("notes", Note).create(key="id", merge={"views": "sum"})
        yield mesh


class Desk:
    """The laptop has written a note, which the desk has received and has not read."""

    def __init__(self, mesh):
        self.mesh, (self.node, self.other), self.key = mesh, mesh, uuid.uuid4().hex
        self.notes, self.theirs = self.node.table("notes", Note), self.other.table("notes", Note)
        self.theirs.upsert(Note(self.key, "Call Ann"))
        mesh.wait_synced()

    def remotely(self, **columns):
        self.mesh.wait_synced()
        self.theirs.patch(self.key, **columns) if columns else self.theirs.delete(self.key)
        self.mesh.wait_synced()

    def outcome(self):
        """Return the note, and the columns of its conflicts."""
        self.mesh.wait_synced()
        columns = [each.column for each in self.other.conflicts() if each.key == {"id": self.key}]
        return self.theirs.get(self.key), columns

    def note(self, *values, **named):
        return Note(self.key, *values, **named)


@pytest.fixture
def desk(mesh):
    return Desk(mesh)


def in_place(row):
    row.update(done=True) if isinstance(row, dict) else setattr(row, "done", True)
    return row


TICKS = {
    "dataclass": (Note, in_place),
    "replace": (Note, lambda row: replace(row, done=True)),
    "deep copy": (Note, lambda row: in_place(copy.deepcopy(row))),
    "frozen": (Frozen, lambda row: replace(row, done=True)),
    "struct": (Struct, in_place),
    "struct copy": (Struct, lambda row: msgspec.structs.replace(row, done=True)),
    "pydantic": (Model, in_place),
    "pydantic copy": (Model, lambda row: row.model_copy(update={"done": True})),
    "dict": (dict, in_place),
    "dict copy": (dict, lambda row: {**row, "done": True}),
}


@pytest.mark.parametrize("kind", TICKS)
def test_each_type_of_row_keeps_another_devices_edit(desk, kind):
    row_type, tick = TICKS[kind]
    table = desk.node.table("notes", row_type)
    row = tick(table.get(desk.key))
    desk.remotely(body="Call Ann on 555")
    table.get(desk.key)  # as another window does
    table.upsert(row)
    assert desk.outcome() == (desk.note("Call Ann on 555", True), [])


def first_live_result(desk):
    with desk.node.live("SELECT * FROM notes WHERE id = ?", [desk.key], row=Note) as results:
        return next(results)[0]


def changed_row(desk):
    with desk.notes.changes(since=0) as changes:
        return next(each for each in changes if each.key == {"id": desk.key}).row


READS = {
    "rows": lambda desk: next(each for each in desk.notes.rows() if each.id == desk.key),
    "query": lambda desk: desk.node.query("SELECT n.* FROM notes n WHERE id = ?", [desk.key], row=Note)[0],
    "some columns": lambda desk: desk.node.query("SELECT id, done FROM notes WHERE id = ?", [desk.key], row=Note)[0],
    "live": first_live_result,
    "changes": changed_row,
}


@pytest.mark.parametrize("read", READS)
def test_each_way_of_reading_keeps_another_devices_edit(desk, read):
    note = READS[read](desk)
    desk.remotely(body="Call Ann on 555")
    note.tags.append("work")
    with desk.node.transaction() as rows:
        rows.upsert(desk.notes, note, Note(f"{desk.key} too"))
    assert desk.outcome() == (desk.note("Call Ann on 555", tags=["work"]), [])


def test_an_edit_of_the_same_field_is_merged_or_a_conflict_once(desk):
    note = desk.notes.get(desk.key)
    desk.remotely(body="theirs", views=10)
    for text in "mine", "mine again":
        note = replace(note, body=text, views=note.views + 1)
        desk.notes.upsert(note)
    assert desk.outcome() == (desk.note("mine again", views=12), ["body"])


@pytest.mark.parametrize("rebuild", [False, True])
def test_taking_turns_causes_no_conflict_even_if_a_value_returns(desk, rebuild):
    for text in "Call Ann", "Call Bob":
        desk.notes.get(desk.key)
        desk.remotely(body=f"not {text}")
        note = replace(desk.notes.get(desk.key), body=text)
        desk.notes.upsert(Note(**json.loads(json.dumps(dataclasses.asdict(note)))) if rebuild else note)
        assert desk.outcome() == (desk.note(text), [])


@pytest.mark.parametrize("reads_again", [False, True])
def test_a_row_that_went_through_a_form_lists_what_it_overwrites(desk, reads_again):
    desk.remotely(views=1)
    form = json.dumps(dataclasses.asdict(desk.notes.get(desk.key)))
    desk.remotely(body="Call Ann on 555", views=3)
    if reads_again:
        desk.notes.get(desk.key)
    desk.notes.upsert(in_place(Note(**json.loads(form))))
    note, conflicts = desk.outcome()
    assert (note, sorted(conflicts)) == (desk.note("Call Ann", True, 1), ["body", "views"])


def test_a_row_that_was_never_read_is_assigned(desk):
    desk.notes.upsert(desk.note("first"))
    desk.remotely(body="theirs")
    desk.notes.upsert(desk.note("second"))
    assert desk.outcome() == (desk.note("second"), [])


def test_a_row_that_was_only_saved_keeps_another_devices_edit(desk):
    desk.notes.upsert(note := desk.note("first"))
    desk.remotely(body="theirs")
    desk.notes.upsert(in_place(note))
    assert desk.outcome() == (desk.note("theirs", True), [])


def test_values_that_a_query_has_computed_are_saved(desk):
    sql = "SELECT id, upper(body) AS body FROM notes WHERE id = ?"
    desk.notes.upsert(*desk.node.query(sql, [desk.key], row=Note))
    assert desk.outcome()[0] == desk.note("CALL ANN")


def test_a_row_is_copied_whole_to_another_key_or_table(desk):
    note, archive = desk.notes.get(desk.key), desk.node.table("archive", Note).create(key="id")
    archive.upsert(note)
    note.id += " copy"
    desk.notes.upsert(note)
    assert (archive.get(desk.key), desk.notes.get(note.id)) == (desk.note("Call Ann"), note)


@pytest.mark.parametrize(("catch_up", "conflicts"), [(None, ["body"]), ("get", []), ("changes", [])])
def test_a_patch_lists_the_value_that_arrived_since_the_row_was_read(desk, catch_up, conflicts):
    note = desk.notes.get(desk.key)
    with desk.notes.changes() as changes:
        desk.remotely(body="Call Ann on 555")
        if catch_up == "changes":
            assert next(changes).new == {"body": "Call Ann on 555"}
    if catch_up == "get":
        desk.notes.get(desk.key)
    for ending in " now", " today":
        desk.notes.patch(desk.key, body=note.body + ending)
    assert desk.outcome() == (desk.note("Call Ann today"), conflicts)


def test_an_edit_that_a_patch_has_saved_is_not_repeated(desk):
    note = desk.notes.get(desk.key)
    note.body, note.views = "Call", 1
    desk.notes.patch(desk.key, body=note.body, views=note.views)
    note.body = "Call Bob"
    desk.notes.upsert(note)
    assert desk.outcome() == (desk.note("Call Bob", views=1), [])


def test_an_old_row_takes_back_this_devices_changes(desk):
    note = desk.notes.get(desk.key)
    desk.notes.patch(desk.key, body="a mistake")
    desk.notes.upsert(note)
    assert desk.outcome() == (note, ["body"])


@pytest.mark.parametrize(("by_other", "conflicts"), [(True, [None]), (False, [])])
def test_typing_in_a_deleted_row_brings_it_back(desk, by_other, conflicts):
    note = desk.notes.get(desk.key)
    desk.remotely() if by_other else desk.notes.delete(desk.key)
    for note.body in "Call Ann now", "Call Ann today":
        desk.notes.upsert(note)
    assert desk.outcome() == (note, conflicts)


def lost_sides(desk):
    """Return the bodies that the note's conflicts with a delete keep, on each device."""
    desk.mesh.wait_synced()
    found = [[each for each in node.conflicts() if each.key == {"id": desk.key}] for node in desk.mesh]
    values = [[side.value for each in listed for side in (each.ours, each.theirs)] for listed in found]
    return [[value["body"] for value in each if value] for each in values]


@pytest.mark.parametrize("has_base", [False, True])
def test_a_patch_of_a_row_that_was_deleted_since_it_was_read_is_kept(desk, has_base):
    note = desk.notes.get(desk.key)
    desk.remotely()
    for body in "Call Ann now", "Call Ann today":
        desk.notes.patch(desk.key, body=body, **({"base": note} if has_base else {}))
    assert lost_sides(desk) == [["Call Ann today"]] * 2


@pytest.mark.parametrize("case", ["unread", "deleted here", "no edit"])
def test_any_other_patch_of_a_deleted_row_raises(desk, case):
    if case != "unread":
        desk.notes.get(desk.key)
    desk.notes.delete(desk.key) if case == "deleted here" else desk.remotely()
    with pytest.raises(NotFoundError):
        desk.notes.patch(desk.key, body="Call Ann" if case == "no edit" else "Call Bob")


@pytest.mark.parametrize(("reads_again", "kept"), [(False, ["Call Ann at 5"]), (True, [])])
def test_a_delete_lists_the_edit_that_arrived_since_the_row_was_read(desk, reads_again, kept):
    desk.notes.get(desk.key)
    desk.notes.patch(desk.key, done=True)
    desk.remotely(body="Call Ann at 5", views=1)
    if reads_again:
        desk.notes.get(desk.key)
    desk.node.table("notes", Frozen).delete(desk.key)  # a type that lacks `views`
    assert (lost_sides(desk), desk.theirs.get(desk.key)) == ([kept] * 2, None)


def test_a_save_that_has_failed_can_be_repeated(desk):
    note = desk.notes.get(desk.key)
    note.views += 1
    with suppress(NotFoundError), desk.node.transaction() as rows:
        rows.upsert(desk.notes, note)
        rows.delete(desk.notes, "missing")
    desk.remotely(views=10)
    desk.notes.upsert(note)
    assert desk.outcome() == (desk.note("Call Ann", views=11), [])


@pytest.mark.parametrize("row_type", [Note, Struct])
def test_only_rows_in_use_are_remembered_for_long(desk, monkeypatch, row_type):
    monkeypatch.setattr(seen_rows, "RECENT_BYTES", 10_000)
    monkeypatch.setattr(seen_rows.SEEN_ROWS, "_next_trim", 0)
    table = desk.node.table("notes", row_type)
    note, gone = table.get(desk.key), weakref.ref(desk.notes.get(desk.key))
    desk.remotely(body="Call Ann on 555")
    gc.collect()
    for _ in range(2000):
        table.get(desk.key)
    assert gone() is None
    assert len(seen_rows.SEEN_ROWS.find([table._table._source], None, {"id": desk.key})) < 1000
    table.upsert(in_place(note))
    assert desk.outcome() == (desk.note("Call Ann on 555", True), [])


def test_a_copy_is_recognized_by_its_uuid(mesh):
    @dataclass(frozen=True)
    class Memo:
        id: uuid.UUID
        text: str

    desk, lap = (node.table("memos", Memo).create(key="id") for node in mesh)
    lap.upsert(Memo(key := uuid.uuid4(), "first"))
    mesh.wait_synced()
    edited = replace(desk.get(key), text="mine")
    lap.patch(key, text="theirs")
    mesh.wait_synced()
    desk.get(key)
    desk.upsert(edited)
    assert [each.column for each in next(iter(mesh)).conflicts() if each.table == "memos"] == ["text"]


# --- A base that is edited in place


def test_the_saved_row_serves_as_the_next_base(desk):
    original = desk.notes.get(desk.key)
    note = replace(original, body="Trip")
    desk.notes.upsert(note, base=original)
    desk.remotely(views=10)
    note.body, note.views = "Trip to the coast", 1
    desk.notes.upsert(note, base=note)
    assert desk.outcome() == (desk.note("Trip to the coast", views=11), [])


@pytest.mark.parametrize("copied", ["row", "base"])
def test_a_list_that_the_row_shares_with_its_base_is_saved(desk, copied):
    pair = [read := desk.notes.get(desk.key), copy.copy(read)]
    base, note = pair if copied == "row" else reversed(pair)
    desk.remotely(body="theirs")
    note.tags.append("work")
    desk.notes.upsert(note, base=base)
    assert desk.outcome() == (desk.note("theirs", tags=["work"]), [])


def test_a_patch_saves_what_was_typed_into_its_base(desk):
    note = desk.notes.get(desk.key)
    for note.body in "Call Anne", "Call Ann":
        desk.notes.patch(desk.key, base=note, body=note.body)
        assert desk.outcome() == (note, [])


def test_a_base_that_was_read_again_in_place_counts_nothing_twice(desk):
    base = desk.notes.get(desk.key)
    desk.remotely(views=3)
    base.views = 3
    desk.notes.upsert(replace(base, done=True), base=base)
    assert desk.outcome() == (desk.note("Call Ann", True, 3), [])


def test_saving_one_row_again_from_its_first_base_repeats_and_drops_nothing(desk):
    note = copy.deepcopy(base := desk.notes.get(desk.key))
    for note.body, note.views in ("Call Anne", 1), ("Call Ann", 1):
        desk.notes.upsert(note, base=base)
    assert desk.outcome() == (desk.note("Call Ann", views=1), [])


def test_a_base_that_is_the_written_columns_is_refused(desk):
    columns = {"body": "edited"}
    with pytest.raises(UsageError, match="edit a copy"):
        desk.node.put("notes", {"id": desk.key}, columns, base=columns)
