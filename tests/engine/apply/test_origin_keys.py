"""Only the site that a key names as its origin can write or delete the row (protocol §5.11)."""

from contextlib import contextmanager
from unittest.mock import patch

import pytest
from support.engines import Bench
from support.records import site_key

from meshnode.engine.apply.local_changes import LocalChange
from meshnode.engine.schema.registry import TableSpec
from meshnode.errors import UsageError
from meshnode.testing import LocalMesh

KEY, COLUMNS = {"id": "TEXT", "meshnode_origin": "TEXT"}, {"a": "TEXT"}
TABLE = TableSpec("main", "t", KEY, COLUMNS)
OF_TWO = {"id": "x", "meshnode_origin": site_key(2).site.hex()}


@contextmanager
def without_the_rule():
    """Behave like an older or a dishonest node."""
    with (
        patch("meshnode.engine.apply.validation.may_sign", return_value=True),
        patch("meshnode.engine.apply.local_writes.may_sign", return_value=True),
    ):
        yield


@pytest.mark.parametrize("has_table", [True, False])
def test_forged_writes_and_deletes_are_dropped_whoever_relays_them(tmp_path, has_table):
    bench = Bench(tmp_path)
    if has_table:
        bench.engine.register_table(TABLE)
    three = site_key(3).site
    forged = [bench.event(3, 2, OF_TWO, {"a": "forged"}), bench.event(3, 3, OF_TWO, None)]
    forged += [
        bench.event(3, 4 + at, {"id": "x", "meshnode_origin": origin}, {"a": "forged"})
        for at, origin in enumerate((three, three.hex().upper(), three.hex()[:8], "", 3))
    ]
    assert set(bench.deliver(forged, peer=2)) == {"dropped:wrong-origin"}
    genuine = bench.event(2, 1, OF_TWO, {"a": "genuine"})
    as_column = bench.event(3, 20, {"id": "x", "meshnode_origin": three.hex()}, {"a": "own", **OF_TWO})
    bench.deliver([genuine, as_column], peer=3)
    bench.reopen()
    bench.engine.register_table(TABLE)
    assert dict(bench.sql("SELECT meshnode_origin, a FROM t")) == {
        site_key(2).site.hex(): "genuine",
        three.hex(): "own",
    }
    assert bench.notices()["wrong-origin"].count == len(forged)


def test_a_local_write_to_another_origin_is_refused(tmp_path):
    bench = Bench(tmp_path)
    bench.engine.register_table(TABLE)
    bench.deliver([bench.event(2, 1, OF_TWO, {"a": "genuine"})])
    for columns in ({"a": "forged"}, None):
        with pytest.raises(UsageError, match="only its origin"):
            bench.engine.write([LocalChange("main", "t", OF_TWO, columns)])
    assert bench.get(OF_TWO) == {"a": "genuine"}


def test_a_forgery_held_before_an_upgrade_is_not_applied(tmp_path):
    bench = Bench(tmp_path)
    with without_the_rule():
        events = [bench.event(2, 1, OF_TWO, {"a": "genuine"}), bench.event(3, 2, OF_TWO, None)]
        assert bench.deliver(events) == ["held", "held"]
    bench.engine.register_table(TABLE)
    assert bench.get(OF_TWO) == {"a": "genuine"}


@pytest.mark.slow
async def test_a_forgery_survives_neither_bundles_nor_compaction_nor_repair(tmp_path):
    async with LocalMesh("desk", "rogue") as mesh:
        desk, rogue = mesh
        await desk.add_table("t", KEY, COLUMNS)
        key = {"id": "x", "meshnode_origin": (await desk.status()).site}
        await desk.put("t", key, {"a": "genuine"})
        await mesh.wait_synced()
        await desk.set_online(False)
        with without_the_rule():
            await rogue.put("t", key, {"a": "forged"})
        await rogue.compact()
        async for _ in rogue.export_events(tmp_path / "bundle"):
            pass
        async for _ in desk.import_events(tmp_path / "bundle"):
            pass
        assert len(await desk.notices(kind="wrong-origin")) == 1
        await desk.compact()
        assert (await desk.get("t", key)).columns == {"a": "genuine"}

        assert (await rogue.get("t", key)).columns == {"a": "forged"}
        await rogue.check(repair=True)  # as after an upgrade
        assert (await rogue.get("t", key)).columns == {"a": "genuine"}
