"""A default that differs from call to call is computed once for each row that lacks the field."""

import uuid
from dataclasses import dataclass, field

import pydantic
import pytest

from meshnode.tables.typed import row_types
from meshnode.testing import BlockingLocalMesh

pytestmark = pytest.mark.slow


@dataclass
class Old:
    id: str
    title: str = ""


@dataclass
class New(Old):
    token: uuid.UUID = field(default_factory=uuid.uuid4)
    tags: list[str] = field(default_factory=lambda: ["inbox"])


class NewModel(pydantic.BaseModel):
    id: str
    title: str = ""
    token: uuid.UUID | None = pydantic.Field(default_factory=uuid.uuid4)


@pytest.fixture
def mesh():
    with BlockingLocalMesh("desk", "lap") as mesh:
        _, lap = mesh
        lap.table("notes", Old).create(key="id").upsert(Old("a"), Old("b"))
        mesh.wait_synced()
        yield mesh


@pytest.mark.parametrize("row_type", [New, NewModel])
def test_create_gives_each_old_row_its_own_value_on_every_device(mesh, row_type):
    desk, lap = mesh
    rows = list(desk.table("notes", row_type).create(key="id").rows())
    assert rows[0].token != rows[1].token
    mesh.wait_synced()
    row_types._default_of_row.cache_clear()  # as in another process
    before = lap.seq()
    assert list(lap.table("notes", row_type).create(key="id").rows()) == rows
    assert lap.query("SELECT * FROM notes WHERE token = ?", [rows[1].token], row=row_type) == rows[1:]
    assert (lap.seq(), lap.conflicts(), "tags" in lap.table("notes").get("a")) == (before, [], False)


def test_a_later_row_of_an_old_version_keeps_its_value(mesh):
    desk, lap = mesh
    notes = desk.table("notes", New).create(key="id")
    lap.table("notes", Old).upsert(Old("c"))
    mesh.wait_synced()
    note = notes.get("c")
    assert notes.get("c") == list(notes.rows())[2] == desk.query("SELECT * FROM notes ORDER BY id", row=New)[2] == note

    notes.upsert(note)
    row_types._default_of_row.cache_clear()
    assert notes.get("c") == note
