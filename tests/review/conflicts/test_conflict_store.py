"""Stored conflicts under size limits, erasure, purges, `check` and compaction."""

import sqlite3
from pathlib import Path

import pytest
from support.engines import PLAIN, Bench, members
from support.mesh_context import START_MS
from support.records import site_key

from meshnode.codec import cbor
from meshnode.engine.apply.local_changes import LocalChange
from meshnode.engine.conflicts import conflict_store
from meshnode.engine.conflicts.records import Conflict
from meshnode.engine.members.transitions import apply_membership_change
from meshnode.errors import UsageError
from meshnode.limits import CONFLICT_VALUE_BYTES
from meshnode.mesh.retention.erasure import forget
from meshnode.mesh.retention.eviction import compaction, evict, rehydrate
from meshnode.model.conflict import Status
from meshnode.model.event import Event, Scalar
from meshnode.model.hlc import Hlc
from meshnode.model.policy import TableClass
from meshnode.recovery.integrity.check import check_store
from meshnode.review.conflicts.resolution import acknowledge
from meshnode.review.conflicts.service import resolve
from meshnode.store.sqlite.database import Tx

KEYS = [site_key(number).public_key for number in (1, 2, 3)]


@pytest.fixture
def bench(tmp_path: Path) -> Bench:
    bench = Bench(tmp_path)
    bench.engine.register_table(PLAIN)
    bench.time.now_ms += 1000
    return bench


def write(bench: Bench, key: object, columns: dict[str, Scalar] | None) -> Event:
    """Write locally. Remote event clocks are relative to the test start time, 1000 ms earlier."""
    (event,) = bench.engine.write([LocalChange("main", "t", {"id": key}, columns)])  # type: ignore[dict-item]
    return event


def stored(bench: Bench) -> list[Conflict]:
    found: list[Conflict] = bench.read(lambda tx: list(conflict_store.read_all(tx)))
    return found


def shown(bench: Bench) -> list[tuple[str | None, object, object, str]]:
    return [(each.column, each.ours.value, each.theirs.value, each.status.value) for each in stored(bench)]


def retire(bench: Bench, number: int, cutoff_ms: int) -> None:
    """Set a member's cutoff, and finish the purge that follows."""
    context = bench.engine.context
    after = members(KEYS, cutoffs={site_key(number).site: Hlc(START_MS + cutoff_ms, 0)})

    def work(tx: Tx) -> None:
        before = context.membership
        context.set_membership(after)
        apply_membership_change(context, tx, before, after)

    context.transact(work)
    while bench.engine.follow_schema():
        pass


def test_conflicts_are_per_column_regardless_of_the_winner(bench: Bench) -> None:
    write(bench, 1, {"a": 1, "b": "x", "c": None})
    bench.deliver([bench.event(2, 2000, {"id": 1}, {"a": True, "b": "x"}), bench.event(3, 1, {"id": 1}, {"c": 1.0})])
    assert shown(bench) == [("a", 1, True, "open"), ("c", None, 1.0, "open")]


def test_a_write_lost_to_our_delete_conflicts_even_if_the_row_was_recreated(bench: Bench) -> None:
    write(bench, 1, {"a": 1, "b": 1})
    write(bench, 1, None)
    write(bench, 1, {"a": 2})
    bench.deliver([bench.event(2, 1, {"id": 1}, {"a": 3, "b": 3})])
    assert shown(bench) == [("a", 2, 3, "open"), (None, None, {"b": 3}, "open")]


def test_change_numbers_are_never_reused(bench: Bench) -> None:
    """Subscribers resume from a change number even after its conflict is deleted."""
    for number in (1, 2):
        write(bench, number, {"a": 1})
        bench.deliver([bench.event(2, 2000 * number, {"id": number}, {"a": 2})])
        last = bench.read(conflict_store.last_change)
        assert [each.change for each in stored(bench)] == [last]
        assert bench.read(conflict_store.changed_after, last, 9) == []
        assert len(bench.read(conflict_store.changed_after, number - 1, 9)) == 1
        forget(bench.engine.context, "main", "t", {"id": number})


def test_a_value_that_is_too_large_is_not_kept_twice(bench: Bench) -> None:
    large = "x" * CONFLICT_VALUE_BYTES
    write(bench, 1, {"a": large})
    bench.deliver([bench.event(2, 2000, {"id": 1}, {"a": "y"})])
    (conflict,) = stored(bench)
    assert (conflict.ours.kept, conflict.ours.value) == (False, None)
    assert resolve(bench.engine.context, conflict.id, site_key(1).site) is not None
    row = bench.get({"id": 1})
    assert row is not None
    assert row["a"] == large


def test_preferring_a_value_that_is_no_longer_stored_is_refused(bench: Bench) -> None:
    write(bench, 1, {"a": "x" * CONFLICT_VALUE_BYTES})
    bench.deliver([bench.event(2, 2000, {"id": 1}, {"a": "y"}), bench.event(2, 2001, {"id": 1}, {"b": "z"})])
    (conflict,) = stored(bench)
    bench.engine.context.transact(lambda tx: acknowledge(tx, conflict))
    sweep = compaction(bench.engine.context, "main", "t")
    while sweep.step():
        pass
    with pytest.raises(UsageError, match="no longer in the log"):
        resolve(bench.engine.context, conflict.id, conflict.ours.site)
    found = bench.read(check_store, sqlite3, bench.membership.key_of)
    assert (found.count, found.differences) == (0, [])


def test_check_names_a_conflict_whose_event_was_lost(bench: Bench) -> None:
    write(bench, 1, {"a": 1})
    bench.deliver([bench.event(2, 2000, {"id": 1}, {"a": 2})])
    (conflict,) = stored(bench)
    bench.sql("UPDATE meshnode_conflicts SET theirs = ?", conflict.theirs.rank[:32] + bytes(32))
    found = bench.read(check_store, sqlite3, bench.membership.key_of)
    assert [each.what for each in found.differences] == [
        "its id does not match its two events",
        "their event is not in the log, and its removal was not recorded",
    ]


def test_a_compacted_event_that_returns_is_not_a_conflict(bench: Bench) -> None:
    theirs = bench.event(2, 1, {"id": 1}, {"a": 1})
    bench.deliver([theirs, bench.event(2, 2, {"id": 2}, {"a": 1})])
    write(bench, 1, {"a": 2})
    sweep = compaction(bench.engine.context, "main", "t")
    while sweep.step():
        pass
    assert bench.deliver([theirs]) == ["applied"]
    assert stored(bench) == []


def test_an_evicted_event_that_returns_does_not_replace_a_later_write(bench: Bench) -> None:
    theirs = bench.event(2, 1, {"id": 1}, {"a": 1})
    bench.deliver([theirs])
    write(bench, 1, {"a": 2})
    sweep = evict(bench.engine.context, "main", "t", Hlc(START_MS + 2, 0), everything=True)
    while sweep.step():
        pass
    rehydrate(bench.engine.context, "main", "t")
    assert bench.deliver([theirs]) == ["applied"]
    assert bench.get({"id": 1})["a"] == 2


def test_own_writes_from_before_a_restore_are_merged_and_new_ones_can_conflict(bench: Bench) -> None:
    """The node no longer knows what it had seen at the time, or which peers had seen its writes."""
    bench.deliver([bench.event(1, 500, {"id": 1}, {"a": 1}), bench.event(1, 500, {"id": 2}, {"a": 1})])
    bench.deliver([bench.event(2, 400, {"id": 1}, {"a": 2}), bench.event(2, 600, {"id": 2}, {"a": 2})])
    bench.deliver([bench.event(1, 501, {"id": 3}, {"a": 1}), bench.event(2, 401, {"id": 3}, {"a": 2})])  # in one batch
    write(bench, 4, {"a": 1})
    bench.deliver([bench.event(2, 402, {"id": 4}, {"a": 2})])
    assert [bench.get({"id": key})["a"] for key in (1, 2, 3, 4)] == [1, 2, 1, 1]
    assert (cbor.encode({"id": 4}), 2) in [(each.key_bytes, each.theirs.value) for each in stored(bench)]


def test_forgetting_a_row_erases_its_conflicts(bench: Bench) -> None:
    bench.engine.context.db._connection.execute("PRAGMA secure_delete = OFF")
    write(bench, "PRIVATE", {"a": "SECRET" * 50})
    write(bench, "other", {"a": "x"})
    bench.deliver([bench.event(2, 2000, {"id": key}, {"a": "SECRET"}) for key in ("PRIVATE", "other")])
    assert len(stored(bench)) == 2
    forget(bench.engine.context, "main", "t", {"id": "PRIVATE"})
    assert [each.key_bytes for each in stored(bench)] == [bench.event(2, 1, {"id": "other"}, {}).key_bytes]
    files = [each for each in bench.path.parent.iterdir() if each.name.startswith(bench.path.name)]
    assert not any(b"PRIVATE" in each.read_bytes() for each in files)


def test_a_conflict_with_a_purged_event_is_withdrawn(bench: Bench) -> None:
    write(bench, 1, {"a": 1})
    write(bench, 2, {"a": 1})
    bench.deliver([bench.event(2, 2000, {"id": 1}, {"a": 2}), bench.event(3, 2000, {"id": 2}, {"a": 2})])
    retire(bench, 2, 0)
    assert [each.status for each in stored(bench)] == [Status.WITHDRAWN, Status.OPEN]
    assert stored(bench)[0].reason == "one of the two events was taken back"


def test_a_write_from_before_its_authors_cutoff_conflicts_after_the_purge(bench: Bench) -> None:
    bench.deliver([bench.event(2, 1, {"id": 1}, {"a": "first"})])
    write(bench, 1, {"a": "ours"})
    retire(bench, 2, 500)
    bench.deliver([bench.event(2, 400, {"id": 1}, {"a": "theirs"})])
    assert shown(bench) == [("a", "ours", "theirs", "open")]


def test_our_write_conflicts_after_our_later_one_was_purged(bench: Bench) -> None:
    write(bench, 1, {"a": "ours"})
    bench.time.now_ms += 1000
    write(bench, 2, {"a": "revoked"})
    retire(bench, 1, 1500)
    bench.deliver([bench.event(2, 3000, {"id": 1}, {"a": "theirs"})])
    assert shown(bench) == [("a", "ours", "theirs", "open")]


def test_a_purged_event_that_returns_does_not_conflict_with_the_write_that_replaced_it(bench: Bench) -> None:
    seen = bench.event(2, 400, {"id": 1}, {"a": "theirs"})
    bench.deliver([seen])
    write(bench, 1, {"a": "ours"})
    retire(bench, 2, 0)
    retire(bench, 2, 500)
    assert bench.deliver([seen]) == ["applied"]
    assert shown(bench) == []


def test_one_member_cannot_displace_open_conflicts_with_another(bench: Bench, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(conflict_store, "CONFLICTS_PER_SITE", 3)
    monkeypatch.setattr(conflict_store, "CONFLICTS", 5)
    for number in range(8):
        write(bench, number, {"a": 0})
    bench.deliver([bench.event(3, 2000, {"id": number}, {"a": 3}) for number in range(2)])
    bench.deliver([bench.event(2, 2000, {"id": number}, {"a": 2}) for number in range(2, 8)])
    kept = [(each.theirs.site, each.status) for each in stored(bench)]
    assert kept == [(site_key(3).site, Status.OPEN)] * 2 + [(site_key(2).site, Status.OPEN)] * 3
    notice = bench.notices()["conflicts-dropped"]
    assert (notice.site, notice.count) == (site_key(2).site, 1)
    assert "dropped 3 " in notice.sample
    seen = stored(bench)[3]
    bench.engine.context.transact(lambda tx: acknowledge(tx, seen))
    write(bench, 9, {"a": 0})
    bench.deliver([bench.event(2, 2001, {"id": 9}, {"a": 2})])
    assert [each.status for each in stored(bench)] == [Status.OPEN] * 5  # acknowledged ones are evicted first


def test_a_private_table_has_no_conflicts(bench: Bench) -> None:
    context = bench.engine.context
    write(bench, 1, {"a": 1})
    with context.transaction() as tx:
        context.tables.set_class(tx, context.tables.entry(tx, "main", "t"), TableClass.PRIVATE)
    bench.deliver([bench.event(2, 2000, {"id": 1}, {"a": 2})])
    assert stored(bench) == []


def test_an_unreadable_conflict_is_reported(bench: Bench) -> None:
    write(bench, 1, {"a": 1})
    bench.deliver([bench.event(2, 2000, {"id": 1}, {"a": 2})])
    bench.sql("UPDATE meshnode_conflicts SET our_value = x'ff'")
    found = bench.read(check_store, sqlite3, bench.membership.key_of)
    assert "a conflict in the database cannot be read" in found.differences[0].what


def test_a_conflict_with_a_compacted_write_passes_the_check(bench: Bench) -> None:
    """Our losing write is compacted, and its conflict keeps the value."""
    context = bench.engine.context
    write(bench, 1, {"a": 1})
    bench.deliver([bench.event(2, 1500, {"id": 1}, {"a": 3})])
    write(bench, 1, {"b": 1})
    sweep = compaction(context, "main", "t")
    while sweep.step():
        pass
    bench.deliver([bench.event(2, 2000, {"id": 1}, None), bench.event(2, 2001, {"id": 1}, {"a": 2})])
    assert ("a", 1, 3, "open") in shown(bench)
    assert bench.read(check_store, sqlite3, context.membership.key_of).differences == []
