"""An older version of an application keeps the nested fields that it does not know, or its save is refused."""

import json
from collections.abc import AsyncIterator
from copy import deepcopy
from dataclasses import dataclass, field, make_dataclass
from pathlib import Path
from typing import Any, TypedDict

import msgspec
import pydantic
import pytest
from support.attached import attached, serving_node
from support.embedded import embedded

from meshnode.errors import RowError
from meshnode.node.local import LocalNode


@dataclass
class Step:
    text: str
    done: bool = False


@dataclass
class Job:
    id: str
    steps: list[Step]
    by_day: dict[str, Step] = field(default_factory=dict)


@pytest.fixture
async def node(tmp_path: Path) -> AsyncIterator[LocalNode]:
    async with embedded(tmp_path / "n") as node:
        yield node


async def newer_job(host: Any, texts: str = "abc", **options: Any) -> Any:
    """Write a job whose steps have numbered remarks, and return its table as the older version sees it."""
    jobs = await host.table("jobs", Job).create(key="id", **options)
    steps = [{"text": text, "done": False, "remark": number} for number, text in enumerate(texts)]
    await host.table("jobs").upsert({"id": "j", "steps": json.dumps(steps), "by_day": json.dumps({"mon": steps[0]})})
    return jobs


async def stored(host: Any, column: str = "steps") -> Any:
    return json.loads((await host.table("jobs").get("j"))[column])


async def remarks(host: Any) -> list[int | None]:
    return [step.get("remark") for step in await stored(host)]


@pytest.mark.parametrize(
    ("before", "after", "kept"),  # a capital letter is a step that is done
    [
        ("abc", "ABC", [0, 1, 2]),
        ("abc", "Cab", [2, 0, 1]),
        ("abc", "axc", [0, 1, 2]),
        ("abc", "Bc", [1, 2]),
        ("abc", "xAbc", [None, 0, 1, 2]),
        ("aa", "Aa", [0, 1]),
        ("abc", "", []),
        ("abc", "xc", None),
        ("abc", "xyc", None),
        ("aa", "a", None),
    ],
)
async def test_unknown_fields_follow_their_items(node: LocalNode, before: str, after: str, kept: Any) -> None:
    jobs, steps = await newer_job(node, before), [Step(each.lower(), each.isupper()) for each in after]
    if kept is None:
        with pytest.raises(RowError, match=r"column 'steps' .* could lose nested fields"):
            await jobs.patch("j", steps=steps)
        assert await remarks(node) == list(range(len(before)))
    else:
        await jobs.patch("j", steps=steps)
        assert (await remarks(node), (await jobs.get("j")).steps) == (kept, steps)


async def test_a_move_to_another_field_is_refused(node: LocalNode) -> None:
    jobs = await newer_job(node)
    job = await jobs.get("j")
    job.by_day["tue"] = job.steps.pop()
    with pytest.raises(RowError, match="could lose nested fields"):
        await jobs.upsert(job)


async def save_in_every_way(host: Any, **options: Any) -> None:
    jobs = await newer_job(host, "abcd", **options)
    assert (await jobs.upsert(await jobs.get("j"))).events == 0
    async with jobs.edit("j") as job:
        job.steps[0].done = True
    job.steps[1].done = True
    await jobs.upsert(job)
    base, job.steps[2].done = deepcopy(job), True
    await jobs.patch("j", steps=job.steps, base=base)
    job.steps[3].done = True
    async with host.transaction() as transaction:
        transaction.upsert(jobs, job)
    assert sorted((each["remark"], each["done"]) for each in await stored(host)) == [(n, True) for n in range(4)]


@pytest.mark.parametrize("merge", [None, {"steps": "set"}, {"steps": "json"}])
async def test_every_kind_of_save_keeps_them(node: LocalNode, merge: Any) -> None:
    await save_in_every_way(node, merge=merge)
    assert await node.conflicts() == []


async def test_an_attached_app_keeps_them(tmp_path: Path) -> None:
    async with serving_node(tmp_path / "desk") as node, attached(tmp_path, node.home.path) as app:
        await save_in_every_way(app)
        assert await node.conflicts() == []


async def test_a_second_save_from_one_base_is_no_conflict(node: LocalNode) -> None:
    jobs = await newer_job(node)
    job = deepcopy(base := await jobs.get("j"))
    for step in job.steps:
        step.text += "!"
        await jobs.upsert(job, base=base)
    assert (await remarks(node), await node.conflicts()) == ([0, 1, 2], [])


async def test_a_merged_edit_keeps_what_was_written_since_the_read(node: LocalNode) -> None:
    jobs = await newer_job(node, merge={"by_day": "json"})
    async with jobs.edit("j") as job:
        job.by_day["mon"].done = True
        await node.put("jobs", {"id": "j"}, {"by_day": '{"mon": {"text": "z", "done": false, "remark": 7}}'})
    assert await stored(node, "by_day") == {"mon": {"text": "z", "done": True, "remark": 7}}


async def test_a_new_item_takes_nothing_from_one_added_since_the_read(node: LocalNode) -> None:
    jobs = await newer_job(node, "a", merge={"steps": "set"})
    async with jobs.edit("j") as job:
        job.steps.append(Step("x"))
        added = {"text": "b", "done": False, "remark": 1}
        await node.put("jobs", {"id": "j"}, {"steps": json.dumps([*await stored(node), added])})
    assert await remarks(node) == [0, 1, None]


KINDS = {
    "dataclass": lambda **fields: make_dataclass("Kind", fields.items()),
    "struct": lambda **fields: msgspec.defstruct("Kind", list(fields.items())),
    "model": lambda **fields: pydantic.create_model("Kind", **fields),
    "typed dict": lambda **fields: TypedDict("Kind", fields),
}


@pytest.mark.parametrize(
    ("outer", "inner"), [("dataclass", "typed dict"), ("struct", "struct"), ("model", "model"), ("model", "dataclass")]
)
async def test_they_are_kept_at_any_depth(node: LocalNode, outer: str, inner: str) -> None:
    leaf = KINDS[inner](id=int, text=str)
    branch = KINDS[inner](leaves=dict[str, list[leaf]])
    jobs = await node.table("jobs", KINDS[outer](id=str, tree=branch | None)).create(key="id")
    leaves = [{"id": n, "text": "old", "more": {"n": [n]}} for n in (1, 2)]
    await node.put("jobs", {"id": "j"}, {"tree": json.dumps({"leaves": {"x": leaves, "y": []}, "more": 0})})
    await jobs.patch("j", tree=branch(leaves={"x": [leaf(id=2, text="new"), leaf(id=1, text="new")]}))
    assert await stored(node, "tree") == {"leaves": {"x": [each | {"text": "new"} for each in leaves[::-1]]}, "more": 0}


async def test_sets_and_objects_stored_as_arrays_keep_them(node: LocalNode) -> None:
    tag = make_dataclass("Tag", [("text", str)], frozen=True, order=True)
    point = msgspec.defstruct("Point", [("x", int), ("y", int)], array_like=True)
    jobs = await node.table("jobs", KINDS["dataclass"](id=str, tags=set[tag], at=point)).create(key="id")
    tags = [{"text": "c", "rank": 1}, {"text": "b", "rank": 2}]
    await node.put("jobs", {"id": "j"}, {"tags": json.dumps(tags), "at": "[1, 2, 1]"})
    await jobs.patch("j", tags=set(map(tag, "abc")), at=point(5, 6))
    assert (await stored(node, "tags"), await stored(node, "at")) == ([{"text": "a"}, *tags[::-1]], [5, 6, 1])
