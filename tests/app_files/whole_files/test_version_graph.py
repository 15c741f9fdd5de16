"""Heads, conflicts and pruning follow from each version's ancestry, whichever rows a device has."""

import random
from itertools import count

import msgspec
import pytest
from msgspec.structs import replace

from meshnode.app_files.whole_files import pages, retention, state
from meshnode.app_files.whole_files.retention import KEPT_VERSIONS, LEAST_BUDGET
from meshnode.app_files.whole_files.state import Defect, FileState, Identity, Step
from meshnode.app_files.whole_files.versions import (
    MAX_BRANCHES,
    Content,
    Graph,
    Record,
    Version,
    successor,
)
from meshnode.errors import CodecError
from meshnode.model.blobs import Blob

BLOB = Blob(bytes(32), 4096)
IDS = (f"{number:012x}" for number in count())


def content(text):
    return Content(text.encode().hex().ljust(64, "0"), 4096, 4096, {"table": 1})


def version(text, *parents, overruling=(), branch=None, builds_on=None):
    record = successor(parents, content(text), branch or next(IDS), 0, overruling=overruling)
    return Version(next(IDS), replace(record, builds_on=builds_on and builds_on.id), b"site", (0, 0), BLOB)


def line(start, length, **options):
    versions = [start]
    for number in range(length):
        versions.append(version(f"edit {number}", versions[-1], **options))
    return versions


def graph(*versions):
    return Graph(versions, {BLOB})


def step(base, reading, *versions):
    known = graph(*versions)
    return state.next_step(state.recognized(FileState(base=base, reading=reading), known), known)


def test_a_descendant_is_known_without_the_versions_between():
    first, *_, last = line(version("start"), 50)
    assert graph(first, last).current == last
    assert step(first, content("start"), last) is Step.INSTALL


def test_a_change_to_a_pruned_version_is_a_conflict():
    first, *_, last = line(version("start"), 50)
    offline = version("offline", first)
    assert step(first, content("offline"), last) is Step.PUBLISH
    assert step(offline, content("offline"), last, offline) is Step.AWAIT_DECISION


def test_a_base_too_old_for_the_ancestry_is_not_overwritten():
    first, *_, last = line(version("start"), MAX_BRANCHES + 1)
    assert len(last.record.ancestors) == MAX_BRANCHES
    assert step(first, content("start"), last) is Step.STORE_AGAIN
    assert len(graph(first, last).sides) == 2


def test_equal_content_is_no_conflict_even_after_one_side_has_moved_on():
    one, other = version("same"), version("same")
    assert len(graph(one, other).sides) == 1
    for base in (one, other):  # so that all devices report one version
        assert state.recognized(FileState(base=base, reading=content("same")), graph(one, other)).base == other
    edit = version("edit", one)
    assert graph(one, other, edit).current == edit
    assert not state.needs_copy(FileState(base=other), graph(one, other, edit), edit)
    assert graph(one, other, edit).parents_for(edit) == [edit, other]


def test_going_back_is_a_change_that_can_conflict():
    first, second = line(version("start"), 1)
    assert len(graph(first, second, version("start", second), version("edit", second)).sides) == 2


def test_decisions():
    start = version("start")
    a, b = version("a", start), version("b", start)
    for_a, for_b = version("a", a, overruling=[b]), version("b", b, overruling=[a])
    assert graph(a, b, for_a).current == for_a
    assert len(graph(a, b, for_a, version("a", a, overruling=[b])).sides) == 1
    assert len(graph(a, b, for_a, for_b).sides) == 2
    # Work that goes on meanwhile is a conflict only on the side that lost.
    assert graph(a, b, for_a, later := version("a again", a)).current == later
    assert len(graph(a, b, for_a, version("b again", b)).sides) == 2
    last = line(for_a, 30)[-1]
    assert state.needs_copy(FileState(base=b), graph(last), last)
    assert not state.needs_copy(FileState(base=a), graph(last), last)


def test_pruning_keeps_the_latest_versions_every_head_and_their_chains():
    start = version("start")
    other_side = version("other side", start, builds_on=start)
    versions = line(start, 2 * KEPT_VERSIONS)
    unneeded = retention.unneeded(graph(other_side, *versions), LEAST_BUDGET)
    assert unneeded[::-1] == versions[1:-KEPT_VERSIONS]


def test_history_thins_out_with_age_and_every_time_stays_close_to_a_version():
    hour, kept, branch = 3_600_000, [first := version("adopted")], next(IDS)
    for now in [*range(hour, 60 * 24 * hour, 9 * hour), *range(60 * 24 * hour, 62 * 24 * hour, hour // 3)]:
        record = successor(kept[:1], content(str(now)), branch, now)
        kept.insert(0, Version(next(IDS), record, b"site", (0, 0), BLOB))
        chosen = {each.id for each in retention.worth_keeping(kept, now)}
        kept = [each for each in kept if each.id in chosen]
    assert kept[-1] == first
    assert len(kept) < 90
    for age, gap in ((24, 1), (40, 1), (20 * 24, 24 + 9), (45 * 24, 7 * 24 + 9)):
        assert any(age * hour <= now - each.record.time_ms <= (age + gap) * hour for each in kept)


def test_an_overruled_side_and_the_version_before_a_loss_are_worth_keeping():
    start = version("start")
    full = version("full", start)
    full = replace(full, record=replace(full.record, content=replace(content("full"), rows={"table": 30})))
    overruled, emptied = version("overruled", start), version("emptied", full)
    later = line(version("emptied", emptied, overruling=[overruled]), 30)
    chosen = retention.worth_keeping(graph(start, full, overruled, emptied, *later).versions, 10**12)
    assert {each.id for each in chosen} == {each.id for each in (start, full, overruled, emptied, later[-1])}


def test_a_large_table_counts_as_halved_only_if_its_rows_were_counted():
    def large(**all_rows):
        return replace(content("x"), rows={"table": 10_000}, all_rows=all_rows)

    assert list(large(table=20_000).halved_since(large(table=90_000))) == [(0, "table", 90_000, 20_000)]
    assert not list(large().halved_since(large(table=90_000)))  # from release 0.3.0


def test_a_cycle_of_deltas_is_no_chain():
    start = version("start")
    looped = replace(start, record=replace(start.record, builds_on=start.id))
    assert graph(looped).chain_of(looped) is None


@pytest.mark.parametrize("defect", Defect)
def test_a_defect_pauses_and_makes_other_content_suspect(defect):
    old, base = line(version("start"), 1)
    known = graph(old, base)
    broken = state.recognized(FileState(base=base, reading=defect), known)

    def then(text):
        return state.next_step(state.recognized(replace(broken, reading=content(text)), known), known)

    assert state.next_step(broken, known) is Step.PAUSE
    assert [then("fresh"), then("edit 0"), then("start")] == [Step.PAUSE, Step.NOTHING, Step.INSTALL]


@pytest.mark.parametrize(
    ("before", "after", "expected"),
    [("7 1.0", "7 1.0", Step.PUBLISH), ("7 1.0", "7 2.0", Step.PAUSE), ("", "", Step.PAUSE)],
    ids=["same file", "reused inode", "no birth times"],
)
def test_losing_most_rows_pauses_unless_the_file_is_known_to_be_the_same(before, after, expected):
    base = Version(
        next(IDS), successor([], replace(content("full"), rows={"table": 12}), next(IDS), 0), b"", (0, 0), BLOB
    )
    known = FileState(
        base=base,
        reading=content("less"),
        base_identities=(Identity(before, 2, True),),
        identities=(Identity(after, 2, True),),
    )
    assert state.next_step(state.recognized(known, graph(base)), graph(base)) is expected


@pytest.mark.parametrize("seed", range(20))
def test_devices_never_lose_a_change_that_nobody_overruled(seed):
    """Devices edit, decide, prune and receive rows in any order. A file is the set of edits in it."""
    chance, edits = random.Random(seed), {}

    def add(device, text, *parents, **options):
        new = version(text, *parents, **options)
        device["rows"].append(new)
        deleted.extend(retention.unneeded(graph(*device["rows"]), LEAST_BUDGET))
        published.append(new)
        return new

    published, deleted = [start := version("0")], []
    edits[start.digest] = frozenset()
    devices = [{"base": start, "rows": [start]} for _ in range(3)]
    for number in range(1, 150):
        device = chance.choice(devices)
        known, base = graph(*device["rows"]), device["base"]
        if (roll := chance.random()) < 0.2:
            device["base"] = add(device, str(number), *known.parents_for(base))
            edits[device["base"].digest] = edits[base.digest] | {number}
        elif roll < 0.3 and len(known.sides) > 1:
            parents = known.parents_for(chosen := chance.choice(known.sides)[0])
            text = bytes.fromhex(chosen.digest).rstrip(b"\0").decode()
            add(device, text, *parents, overruling=[each for each in known.heads if each not in parents])
        elif roll < 0.7:
            rows = {each.id: each for each in (*device["rows"], *(x for x in published if chance.random() < 0.7))}
            gone = {each.id for each in deleted if chance.random() < 0.7}
            device["rows"] = [each for each in rows.values() if each.id not in gone]
        elif step(base, base.record.content, *device["rows"]) is Step.INSTALL:
            is_copied = state.needs_copy(FileState(base=base), known, known.current)
            assert is_copied or edits[base.digest] <= edits[known.current.digest]
            device["base"] = known.current
    assert graph(*(each for each in published if each not in deleted)).sides


@pytest.mark.parametrize(
    "change",
    [{"format": 2}, {"number": 0}, {"branch": "x"}, {"ancestors": {"0" * 12: 7}}, {"content": {"digest": ""}}],
    ids=str,
)
def test_an_invalid_record_is_refused(change):
    with pytest.raises(msgspec.ValidationError):
        msgspec.convert(msgspec.to_builtins(version("start").record) | change, Record)


@pytest.mark.parametrize("seed", range(10))
def test_deltas_rebuild_files_that_grow_and_shrink(seed, monkeypatch):
    monkeypatch.setattr(pages, "CHUNK_BYTES", 2048)
    chance = random.Random(seed)

    def chunks(data):
        return [data[start : start + 2048] for start in range(0, len(data), 2048)]

    snapshot = old = chance.randbytes(512 * chance.randint(1, 20))
    deltas = []
    for _ in range(8):
        kept = (old[at * 512 :][:512] if chance.random() < 0.8 else b"" for at in range(chance.randint(1, 20)))
        new = b"".join(page or chance.randbytes(512) for page in kept)
        deltas.append(chunks(b"".join(pages.delta(chunks(old), chunks(new), 512))))
        assert b"".join(pages.patched_untrusted(chunks(snapshot), deltas, Content("", len(new), 512, {}))) == new
        old = new


@pytest.mark.parametrize("delta", [bytes(100), 2 * bytes(516)], ids=["cut off", "repeated page"])
def test_a_malformed_delta_is_refused(delta):
    with pytest.raises(CodecError):
        list(pages.patched_untrusted([bytes(1024)], [[delta]], Content("", 1024, 512, {})))
