"""Fields beyond the basic scalars, and pydantic models as rows."""

import sys
from collections.abc import AsyncIterator
from dataclasses import dataclass, field, make_dataclass, replace
from datetime import UTC, date, datetime
from decimal import Decimal
from enum import Enum, IntFlag
from pathlib import Path
from typing import Annotated, Any, Literal, NewType
from uuid import UUID

import pydantic
import pytest
from support.embedded import embedded

from meshnode import RowError, UsageError, Where
from meshnode.node.local import LocalNode

ONE, TWO = UUID(int=1), UUID(int=0xAB)
Score = NewType("Score", int)


class Mood(Enum):
    CALM = "calm"
    BUSY = "busy"


class Access(IntFlag):
    READ = 1
    WRITE = 2


@dataclass
class Place:
    name: str
    photo: Path | None = None


@dataclass
class Entry:
    id: UUID
    day: date = date(2026, 1, 1)
    mood: Mood = Mood.CALM
    access: Access = Access.READ
    size: Literal["s", "m"] | None = None
    file: Path = Path("a/b.txt")
    tags: list[str] = field(default_factory=list)
    totals: dict[str, Decimal] = field(default_factory=dict)
    place: Place | None = None
    seen: set[int] = field(default_factory=set)
    score: Annotated[Score, "points"] = Score(0)
    extra: dict[str, Any] = field(default_factory=dict)


class Address(pydantic.BaseModel):
    model_config = pydantic.ConfigDict(strict=True)
    town: str = pydantic.Field(alias="Town")
    since: date | None = None
    door_code: pydantic.SecretStr | None = None


class Person(pydantic.BaseModel):
    id: UUID
    name: str = pydantic.Field(alias="fullName")
    age: int = pydantic.Field(default=0, ge=0)
    mood: Mood = Mood.CALM
    seen: pydantic.AwareDatetime | None = None
    site: pydantic.HttpUrl | None = None
    homes: list[Address] = []


@pytest.fixture
async def node(tmp_path: Path) -> AsyncIterator[LocalNode]:
    async with embedded(tmp_path / "n") as node:
        yield node


async def test_values_round_trip_and_work_as_keys_and_in_filters(node: LocalNode) -> None:
    entries = await node.table("entries", Entry).create(key="id")
    full = Entry(
        TWO, date(2026, 12, 24), Mood.BUSY, Access.READ | Access.WRITE, "m", Path("/x/ü"), ["b", "ä"],
        {"z": Decimal("1.10"), "a": Decimal(2)}, Place("home", Path("p.png")), {9, 1}, Score(3), {"n": [1.5, None]},
    )  # fmt: skip
    await entries.upsert(Entry(ONE), full)
    assert [await entries.get(key) for key in (ONE, TWO)] == [Entry(ONE), full]
    (stored,) = await node.query("SELECT * FROM entries WHERE id = ?", [TWO])
    assert list(stored.values()) == [
        "00000000-0000-0000-0000-0000000000ab", "2026-12-24", "busy", 3, "m", "/x/ü", '["b","ä"]',
        '{"a":"2","z":"1.10"}', '{"name":"home","photo":"p.png"}', "[1,9]", 3, '{"n":[1.5,null]}',
    ]  # fmt: skip
    for name, value in vars(full).items():
        assert [row async for row in entries.rows({name: value})] == [full], name
    assert await entries.count(Where("day > ? AND mood = ? AND file = ?", date(2026, 2, 1), Mood.BUSY, full.file)) == 1
    assert await entries.count(Where("? IN (SELECT value FROM json_each(entries.tags))", "ä")) == 1
    assert (await entries.upsert(replace(full, totals=dict(reversed(full.totals.items()))))).events == 0
    assert (await anext(entries.changes(since=0))).key == {"id": ONE}

    composite = await node.table("moods", Entry).create(key=["day", "mood", "file"])
    await composite.upsert(full)
    assert await composite.get({"day": full.day, "mood": Mood.BUSY, "file": full.file}) == full
    with pytest.raises(RowError, match=r"'tags' .* cannot be a key"):
        await node.table("tagged", Entry).create(key="tags")


async def test_invalid_values_and_types_are_refused_by_name(node: LocalNode) -> None:
    entries = await node.table("entries", Entry).create(key="id")
    await entries.upsert(Entry(ONE))
    for column, value, why in (
        ("day", datetime.now(UTC), "expected date"),
        ("mood", "glum", "not a member of Mood"),
        ("size", "xl", r"expected Literal\['s', 'm'\]"),
        ("file", "a.txt", "expected Path"),
        ("tags", ["a", 1], r"expected list\[str\].*\$\[1\]"),
        ("tags", ["\ud800"], "surrogate"),
        ("extra", {"n": float("nan")}, "cannot store"),
        ("extra", {"n": object()}, "unsupported type object"),
        ("place", {"photo": "p"}, "missing required field `name`"),
    ):
        with pytest.raises(RowError, match=f"column '{column}' of table 'entries': .*{why}"):
            await entries.patch(ONE, **{column: value})
    assert await entries.get(ONE) == Entry(ONE)
    for hint in (list[complex], Enum("Pair", {"A": (1, 2)}), pydantic.SecretStr):
        with pytest.raises(UsageError, match="field 'odd' of Row has unsupported type"):
            node.table("t", make_dataclass("Row", [("odd", hint)]))


async def test_a_value_from_a_newer_version_names_row_and_field_and_can_be_skipped(node: LocalNode) -> None:
    entries = await node.table("entries", Entry).create(key="id")
    await entries.upsert(Entry(ONE), Entry(TWO))
    await node.put("entries", {"id": str(ONE)}, {"mood": "elated"})
    message = f"column 'mood' of table 'entries': 'elated' is not a member of Mood .*{ONE}"
    with pytest.raises(RowError, match=message):
        await anext(entries.rows())
    errors: list[RowError] = []
    assert [row async for row in entries.rows(misfit=errors.append)] == [Entry(TWO)]
    assert await node.query("SELECT * FROM entries", row=Entry, misfit=errors.append) == [Entry(TWO)]
    assert await anext(node.live("SELECT * FROM entries", row=Entry, misfit=errors.append)) == [Entry(TWO)]
    assert [(each.column, each.key) for each in errors] == [("mood", {"id": str(ONE)})] * 3


async def test_an_upsert_keeps_what_an_unchanged_field_could_not_read(node: LocalNode) -> None:
    class Tolerant(Enum):
        OTHER = "other"

        @classmethod
        def _missing_(cls, value: object) -> Tolerant:
            return cls.OTHER

    old = make_dataclass("Old", [("id", str), ("title", str), ("mood", Tolerant), ("place", Place)])
    table: Any = await node.table("t", old).create(key="id")
    newer = {"mood": "elated", "place": '{"floor":2,"name":"home"}'}
    await node.put("t", {"id": "a"}, {"title": "one", **newer})
    await table.upsert(replace(await table.get("a"), title="two"))
    assert await node.table("t").get("a") == {"id": "a", "title": "two", **newer}


async def test_a_pydantic_model_is_a_row(node: LocalNode) -> None:
    people = await node.table("people", Person).create(key="id")
    ada = Person(
        id=ONE,
        fullName="Ada",
        seen=datetime(2026, 1, 1, tzinfo=UTC),
        site=pydantic.HttpUrl("https://example.org/a"),
        homes=[Address(Town="Bonn", since=date(2020, 1, 2))],
    )
    await people.upsert(ada)
    assert [row async for row in people.rows({"name": "Ada", "site": ada.site, "homes": ada.homes})] == [ada]
    assert await node.query("SELECT * FROM people", row=Person) == [ada]
    with pytest.raises(RowError, match=r"column 'age' .* greater than or equal to 0"):
        await people.patch(ONE, age=-1)
    with pytest.raises(RowError, match=r"column 'homes' .* changes when converted"):
        await people.patch(ONE, homes=[Address(Town="Bonn", door_code=pydantic.SecretStr("1234"))])
    await node.put("people", {"id": str(ONE)}, {"age": -1})
    with pytest.raises(RowError, match=f"column 'age' of table 'people': not a valid Person: .*{ONE}"):
        await people.get(ONE)


async def test_other_row_types_work_without_pydantic(node: LocalNode, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setitem(sys.modules, "pydantic", None)  # makes an import fail
    entries = await node.table("entries", Entry).create(key="id")
    await entries.upsert(Entry(ONE, place=Place("home")))
    assert await entries.get(ONE) == Entry(ONE, place=Place("home"))


async def test_a_pydantic_dataclass_has_the_defaults_of_its_fields(node: LocalNode) -> None:
    @pydantic.dataclasses.dataclass
    class Counter:
        id: str
        value: int = pydantic.Field(default=3, ge=0)

    counters = await node.table("counters", Counter).create(key="id")
    await node.put("counters", {"id": "a"}, {})
    assert [row async for row in counters.rows({"value": 3})] == [Counter("a")]
    with pytest.raises(RowError, match=r"column 'value' .* greater than or equal to 0"):
        await counters.patch("a", value=-1)
