"""Large values that a release kept local in an adopted file start to sync after the upgrade."""

import asyncio
import time

import pytest
from support.adopted_homes import conflicts, sync
from support.command import run_code
from support.damage import execute
from support.verbs import done

from compat.builds import FORMATS, OLDEST_RELEASE, Device, sql
from compat.test_adopted_homes import KILLED

pytestmark = [pytest.mark.full("releases"), pytest.mark.needs("git", "tar")]

ROWS = "SELECT id, label, length(data), substr(data, -4) FROM t ORDER BY id"
WRITES = """
UPDATE t SET data = randomblob(1500000) WHERE id IN ('updated', 'edited');
UPDATE t SET data = replace(hex(zeroblob(300000)), '0', 'é') WHERE id = 'text';
DELETE FROM t WHERE id = 'recreated';
INSERT INTO t VALUES ('recreated', 'new', randomblob(1500000)), ('inserted', 'new', randomblob(1500000));
"""


@pytest.fixture
def old(build_of, tmp_path, request):
    """A device of a release that has seen `WRITES`, and signed what it could of them."""
    old = Device(tmp_path / "old", build_of(getattr(request, "param", OLDEST_RELEASE)))
    old.run("init", "--name", "old")
    with old.running():
        Device(tmp_path / "peer").run("join", old.json("invite")["invite"], "--yes", "--name", "peer")
    for name in ("old", "peer"):
        sql(tmp_path / f"{name}.db", "CREATE TABLE t (id TEXT PRIMARY KEY, label, data)")
    for key in ("updated", "edited", "text", "recreated"):
        sql(tmp_path / "old.db", f"INSERT INTO t VALUES ('{key}', 'old', x'00')")
    old.adopt_rows(tmp_path / "old.db")
    done(tmp_path / "peer", "adopt", str(tmp_path / "peer.db"), "--rows")
    execute(tmp_path / "old.db", WRITES)
    old.run("export-events", tmp_path / "bundle", "--all")
    done(tmp_path / "peer", "import-events", str(tmp_path / "bundle"))
    assert sql(tmp_path / "old.db", "SELECT * FROM meshnode_captured") == []
    return old


def assert_synced(folder, expected):
    sync(folder / "old", folder / "peer")
    assert sql(folder / "old.db", ROWS) == sql(folder / "peer.db", ROWS) == expected
    assert conflicts(folder / "old") == conflicts(folder / "peer") == []
    done(folder / "old", "check")


@pytest.mark.parametrize("old", [FORMATS[5], OLDEST_RELEASE], indirect=True)
def test_local_values_reach_a_peer(old, tmp_path):
    assert_synced(tmp_path, sql(tmp_path / "old.db", ROWS))


def test_local_values_sync_if_their_rows_events_were_evicted(old, tmp_path):
    old.run("evict", "t", "--before", time.time_ns() // 10**6, "--all")
    assert sql(tmp_path / "old.db", "SELECT count(*) FROM meshnode_log") == [(0,)]
    execute(tmp_path / "peer.db", "UPDATE t SET label = 'theirs' WHERE id = 'edited'")
    edited, *others = sql(tmp_path / "old.db", ROWS)
    assert_synced(tmp_path, [("edited", "theirs", *edited[2:]), *others])


def test_local_values_survive_a_kill_during_the_move(old, tmp_path):
    expected = sql(tmp_path / "old.db", ROWS)
    for step in ("features.adoption.adopting.store_move._build_store", "home.directory.Home.change_setting"):
        assert asyncio.run(run_code(KILLED, str(old.home), f"meshnode.{step}")).code == 9
    assert_synced(tmp_path, expected)
