"""Rebuilding rows from the retained log, with and without a horizon (SSP/1 §13.4, protocol §5)."""

from collections.abc import Collection
from pathlib import Path

from support.engines import PLAIN, Bench

from meshnode.engine.apply.local_writes import require_table
from meshnode.engine.apply.rebuild import Choice, Rebuild
from meshnode.model.hlc import Hlc
from meshnode.store.sqlite.stored_events import unpack


def rebuild(bench: Bench, keys: Collection[bytes] | None = None) -> int:
    """Rebuild with one transaction per step, and return the number of SQL rows changed."""
    context = bench.engine.context
    choice: Choice | None = None if keys is None else lambda key, _state: key in keys
    work = context.transact(lambda tx: Rebuild(context, tx, *require_table(context, tx, "main", "t"), choice))
    while context.transact(work.step):
        pass
    return work.rewritten


def _filled(folder: Path) -> Bench:
    bench = Bench(folder)
    bench.engine.register_table(PLAIN)
    events = [bench.event(2, n, {"id": n % 40}, {"a": n, "b": str(n)} if n % 3 else {"c": n}) for n in range(300)]
    events += [bench.event(3, 300 + n, {"id": n}, None) for n in range(0, 40, 5)]
    events += [bench.event(3, 400 + n, {"id": n}, {"c": "back"}) for n in range(0, 40, 10)]
    bench.deliver(events)
    return bench


def test_rebuilding_correct_rows_changes_nothing(tmp_path: Path) -> None:
    bench = _filled(tmp_path)
    before = bench.digest(), len(bench.changes()), bench.sql("SELECT * FROM meshnode_rows")
    assert rebuild(bench) == 0
    assert rebuild(bench, list(bench.rows())) == 0
    assert (bench.digest(), len(bench.changes()), bench.sql("SELECT * FROM meshnode_rows")) == before


def test_lost_rows_and_clocks_are_restored(tmp_path: Path) -> None:
    bench = _filled(tmp_path)
    before = bench.digest(), bench.sql("SELECT * FROM t ORDER BY id"), bench.sql("SELECT * FROM meshnode_rows")
    bench.sql("DELETE FROM t WHERE id % 2")
    assert rebuild(bench) == 20 - 4  # four of the odd rows are deleted
    bench.sql("DELETE FROM meshnode_rows")
    rebuild(bench)
    after = bench.digest(), bench.sql("SELECT * FROM t ORDER BY id"), bench.sql("SELECT * FROM meshnode_rows")
    assert after == before


def test_removed_events_no_longer_affect_rows(tmp_path: Path) -> None:
    bench = _filled(tmp_path)
    number = bench.sql("SELECT DISTINCT site_no FROM meshnode_log ORDER BY position DESC LIMIT 1")[0][0]
    kept = [unpack(data) for (data,) in bench.sql("SELECT event FROM meshnode_log WHERE site_no <> ?", number)]
    fresh = Bench(tmp_path, name="fresh.db")
    fresh.engine.register_table(PLAIN)
    fresh.deliver(kept)
    bench.sql("DELETE FROM meshnode_log WHERE site_no = ?", number)
    rebuild(bench, [key for (key,) in bench.sql("SELECT key FROM meshnode_rows")])
    assert bench.digest() == fresh.digest()
    assert bench.sql("SELECT * FROM t ORDER BY id") == fresh.sql("SELECT * FROM t ORDER BY id")
    assert bench.sql("SELECT key, state FROM meshnode_rows") == fresh.sql("SELECT key, state FROM meshnode_rows")


def test_cells_below_the_horizon_are_kept_and_their_events_ignored(tmp_path: Path) -> None:
    bench = Bench(tmp_path)
    bench.engine.register_table(PLAIN)
    start = bench.time.now_ms
    bench.deliver([bench.event(2, 1, {"id": 1}, {"a": "old", "b": "old"}), bench.event(2, 1, {"id": 2}, {"a": "old"})])
    bench.deliver([bench.event(3, 50, {"id": 1}, {"b": "new"})])
    bench.engine.set_horizon("main", "t", Hlc(start + 10, 0))
    assert rebuild(bench) == 0
    assert bench.get({"id": 1}) == {"a": "old", "b": "new"}
    bench.sql("DELETE FROM meshnode_log WHERE position = 3")  # purged; the previous value is below the horizon
    assert rebuild(bench) == 1
    assert bench.get({"id": 1}) == {"a": "old"}
    assert "row id=1 was rebuilt" in bench.notices()["partial"].sample
    assert "cutoff (" not in bench.notices()["partial"].sample
    bench.sql("DELETE FROM meshnode_rows")  # no frozen state remains, and events below the horizon are ignored
    rebuild(bench)
    assert bench.rows() == {}
