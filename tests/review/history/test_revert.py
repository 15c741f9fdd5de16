"""History, past rows and reverts of ordinary tables."""

import random
import time

import pytest

from meshnode import NotFoundError, UsageError
from meshnode.review.history import service
from meshnode.tables.typed.sql_query import time_limit

pytestmark = pytest.mark.slow

T = "t"
ENDLESS = "(WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i FROM n) SELECT count(*) FROM n)"


async def start(devices, clock, *names):
    nodes = await devices.create(*names or "a")
    for node in nodes:
        await node.add_table(T, {"id": "TEXT"}, {"x": "TEXT", "y": "INTEGER"})
    clock.mark()
    return nodes


async def put(node, key, **columns):
    await node.put(T, {"id": key}, columns)


async def rows(node, **options):
    found = [row async for page in node.find_rows(T, **options) for row in page.rows]
    return {row.key["id"]: {name: v for name, v in row.columns.items() if v is not None} for row in found}


async def story(node, key):
    entries = (await node.history(T, {"id": key})).entries
    return [(each.name, each.action, {c.column: (c.old, c.new) for c in each.changes}) for each in reversed(entries)]


async def test_history_follows_a_row_through_a_delete_a_reinsert_and_a_rename(devices, clock):
    a, b = await start(devices, clock, "a", "b")
    await put(a, "k", x="one", y=1)
    await devices.send(a, b)
    await put(b, "k", x="two")
    await b.remove(T, {"id": "k"})
    await devices.send(b, a)
    await put(a, "k", y=3)
    await a.alter_table(T, rename_columns={"x": "title"})
    assert await story(a, "k") == [
        ("a", "insert", {"title": (None, "one"), "y": (None, 1)}),
        ("b", "update", {"title": ("one", "two")}),
        ("b", "delete", {"title": ("two", None), "y": (1, None)}),
        ("a", "insert", {"y": (None, 3)}),
    ]
    first = await a.history(T, {"id": "k"}, limit=3)
    rest = await a.history(T, {"id": "k"}, before=first.entries[-1].event)
    assert (first.more, len(rest.entries), rest.more, first.warnings) == (True, 1, False, [])


async def test_revert_restores_updates_and_deletes_on_every_device(devices, clock, monkeypatch):
    monkeypatch.setattr(service, "BATCH_ROWS", 2)
    a, b = await start(devices, clock, "a", "b")
    for key in ("gone", "edited", "same"):
        await put(a, key, x=key)
    then, before = clock.mark(), await rows(a)
    await a.remove(T, {"id": "gone"})
    await put(a, "edited", x="oops", y=5)
    await put(a, "same", x="same")
    await put(a, "new", y=1)
    await devices.send(a, b)
    mistake, after = clock.mark(), await rows(b)
    assert await rows(b, at_ms=then) == before
    preview = await b.preview_revert(T, to_ms=then)
    assert await rows(b) == after
    report = await b.revert(T, to_ms=then, previewed=preview.position)
    assert report == preview
    assert (report.restored, report.updated, report.deleted, report.skipped) == (1, 1, 1, 0)
    await devices.send(b, a)
    assert await rows(a) == before
    assert not (await a.get(T, {"id": "gone"})).incomplete
    assert (await a.revert(T, to_ms=then)).changed == 0
    await a.revert(T, to_ms=mistake)
    assert await rows(a) == after


async def test_revert_by_one_device_keeps_the_changes_of_others(devices, clock):
    a, b = await start(devices, clock, "a", "b")
    await put(a, "both", x="old", y=1)
    await put(a, "deleted", x="old")
    await devices.send(a, b)
    then = clock.mark()
    await put(b, "both", x="bad", y=2)
    await b.remove(T, {"id": "deleted"})
    await put(b, "junk", x="bad")
    await put(b, "shared", x="by b", y=1)
    await devices.send(b, a)
    await put(a, "both", y=3)
    await put(a, "shared", y=2)
    report = await a.revert(T, to_ms=then, by="b")
    assert await rows(a) == {"both": {"x": "old", "y": 3}, "deleted": {"x": "old"}, "shared": {"x": "by b", "y": 2}}
    assert [row.key["id"] for row in report.rows if row.action == "skip"] == ["shared"]


async def test_a_row_that_changed_after_the_preview_is_left_alone(devices, clock):
    (a,) = await start(devices, clock)
    await put(a, "k", x="old")
    then = clock.mark()
    await put(a, "k", x="bad")
    preview = await a.preview_revert(T, to_ms=then)
    await put(a, "later", x="wanted")
    report = await a.revert(T, to_ms=then, previewed=preview.position)
    assert (await rows(a), report.skipped) == ({"k": {"x": "old"}, "later": {"x": "wanted"}}, 1)


@pytest.mark.parametrize("seed", range(4))
async def test_a_revert_is_exact_or_skips_whatever_history_was_dropped(devices, clock, seed):
    (a,) = await start(devices, clock)
    rng, past = random.Random(seed), {}
    for step in range(24):
        key = rng.choice("pqr")
        if rng.random() < 0.2 and key in await rows(a):
            await a.remove(T, {"id": key})
        else:
            await put(a, key, **dict(rng.sample([("x", f"v{step}"), ("y", step)], rng.randint(1, 2))))
        past[clock.mark()] = await rows(a)
        if step == 15 and seed:
            horizon = list(past)[-5]
            await (a.compact(T) if seed == 1 else a.evict(T, before_ms=horizon, everything=seed == 3))
    skipped = 0
    for then in rng.sample(list(past), 6):
        (page,) = [page async for page in a.find_rows(T, at_ms=then)]
        shown, now = await rows(a, at_ms=then), await rows(a)
        report = await a.revert(T, to_ms=then)
        left = {row.key["id"] for row in report.rows if row.action == "skip"}
        after = await rows(a)
        for key in "pqr":
            assert after.get(key) == (now if key in left else past[then]).get(key)
            assert key in left or shown.get(key) == past[then].get(key)
        assert {page.rows[at].key["id"] for at in page.uncertain} <= left
        assert bool(left) == bool(page.warnings) == any("may be incomplete" in each for each in report.warnings)
        skipped += len(left)
        clock.mark()
    assert bool(skipped) == bool(seed)


async def test_a_mistake_after_compaction_and_eviction_can_be_reverted(devices, clock):
    (a,) = await start(devices, clock)
    await put(a, "k", x="first", y=1)
    await put(a, "k", x="second")
    await a.compact(T)
    await a.evict(T, before_ms=clock.mark())
    then = clock.mark()
    await a.remove(T, {"id": "k"})
    assert (await a.revert(T, to_ms=then)).warnings == []
    assert await rows(a) == {"k": {"x": "second", "y": 1}}


async def test_a_device_that_joined_through_a_compacted_one_does_not_take_an_edit_for_an_insert(devices, clock):
    (a,) = await start(devices, clock)
    await put(a, "k", x="first")
    then = clock.mark()
    await put(a, "k", x="second")
    await a.compact(T)
    clock.mark()
    b = await devices.admit("b")
    await b.add_table(T, {"id": "TEXT"}, {"x": "TEXT", "y": "INTEGER"})
    await devices.send(a, b)
    report = await b.revert(T, to_ms=then)
    assert (report.changed, report.skipped, "a compacted" in report.warnings[0]) == (0, 1, True)
    assert [each.certain for each in (await b.history(T, {"id": "k"})).entries] == [False]


async def test_a_voided_write_appears_once_at_its_corrected_time(devices, clock):
    (a,) = await start(devices, clock)
    await put(a, "k", x="first")
    then = clock.mark()
    await put(a, "other")
    clock.ms += 86_400_000
    await put(a, "k", x="ahead")
    clock.ms -= 86_000_000
    await a.repair_clock()
    entries = (await a.history(T, {"id": "k"})).entries
    assert [(each.action, each.time_ms <= clock.ms) for each in entries] == [("update", True), ("insert", True)]
    await a.revert(T, {"id": "k"}, to_ms=then)
    assert (await rows(a))["k"] == {"x": "first"}


async def test_revoked_and_forgotten_values_do_not_come_back(devices, clock):
    a, b = await start(devices, clock, "a", "b")
    await put(a, "k", x="good")
    await put(a, "secret", x="private")
    stolen = clock.mark()
    await put(b, "k", x="stolen")
    await devices.send(b, a)
    then = clock.mark()
    await put(a, "k", x="latest")
    await a.retire("b", at_ms=stolen)
    await a.forget(T, {"id": "secret"})
    assert [name for name, _, _ in await story(a, "k")] == ["a", "a"]
    with pytest.raises(NotFoundError, match="forgotten"):
        await a.history(T, {"id": "secret"})
    await a.revert(T, to_ms=then)
    assert await rows(a) == {"k": {"x": "good"}}
    assert await a.query("SELECT count(*) AS n FROM meshnode_log_rows") == [{"n": 3}]


async def test_a_time_before_the_table_was_synced_does_not_empty_it(devices, clock):
    (a,) = await start(devices, clock)
    await put(a, "k", x="kept")
    report = await a.revert(T, to_ms=clock.ms // 2)
    assert (report.changed, report.skipped) == (0, 1)
    assert "not synced yet" in report.warnings[0]


async def test_past_and_current_rows_are_filtered_and_sorted_alike(devices, clock):
    (a,) = await start(devices, clock)
    for key, y in (("zoo", "2"), ("apple", 10), ("mango", 2), ("kiwi", 1)):
        await put(a, key, y=y)
    then = clock.mark()
    for at_ms in (None, then):
        assert list(await rows(a, at_ms=at_ms)) == ["apple", "kiwi", "mango", "zoo"]
        found = await rows(a, at_ms=at_ms, where="y > ?", params=[1], order_by=["-y"], offset=1, limit=5)
        assert list(found.items()) == [("mango", {"y": 2}), ("zoo", {"y": 2})]
        with pytest.raises(UsageError, match="invalid condition"):
            await rows(a, at_ms=at_ms, where="nothing = 1")
        with pytest.raises(NotFoundError, match="no column"):
            await rows(a, at_ms=at_ms, order_by=["nothing"])
        with pytest.raises(UsageError, match="time limit"):
            await rows(a, at_ms=at_ms, where=ENDLESS, timeout_s=0.01)
        await put(a, "zoo", y=0)


async def test_rows_of_another_origin_are_skipped(devices, clock):
    a, b = nodes = await devices.create("a", "b")
    for node in nodes:
        await node.add_table(T, {"meshnode_origin": "TEXT", "id": "TEXT"}, {"x": "TEXT"})
    then = clock.mark()
    for node in nodes:
        await node.put(T, {"meshnode_origin": (await node.status()).site, "id": "k"}, {"x": "new"})
    await devices.send(b, a)
    report = await a.revert(T, to_ms=then)
    assert (report.deleted, report.skipped) == (1, 1)


async def test_a_query_of_few_but_slow_steps_is_stopped(devices, clock):
    (a,) = await start(devices, clock)
    slow = " + ".join(["length(randomblob(20000000))"] * 3)
    with pytest.raises(UsageError, match="time limit"):
        await a.run_query(f"WITH n(i) AS (VALUES (1), (2), (3)) SELECT max({slow}) FROM n", timeout_s=0.01)


async def test_a_query_of_few_but_slow_steps_is_stopped_if_it_starts_after_its_time_limit(devices, clock):
    def run_late(tx):
        with time_limit(tx, 0.01):
            time.sleep(0.1)
            tx.execute("WITH n(i) AS (VALUES (1), (2), (3), (4)) SELECT max(length(randomblob(50000000))) FROM n")

    (a,) = await start(devices, clock)
    with pytest.raises(UsageError, match="time limit"):
        await a.storage.read(run_late, slow=True)
