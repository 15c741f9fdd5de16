"""REPLACE removes the row that has another spelling of its key, without firing a trigger."""

import pytest

from sim.apps.scenarios import act, play
from sim.apps.schema import Schema, Table

pytestmark = pytest.mark.slow


@pytest.mark.parametrize(("then", "keys"), [("DELETE FROM t1", []), ("UPDATE t1 SET id = 'c'", ["c"])])
def test_the_replaced_row_stays_deleted_if_its_successor_leaves_the_key_at_once(then, keys):
    async def script(mesh):
        a, b = mesh.members
        await mesh.execute(a, "INSERT INTO t1 (id, tag) VALUES ('b', 'v1')")
        await act(mesh, a, "sync")
        await mesh.execute(b, "REPLACE INTO t1 (id, tag) VALUES ('B', 'v2')", then)
        await act(mesh, a, "sync")
        assert [row["id"] for row in mesh.rows(a)["t1"]] == keys

    assert play(script, schema=Schema([Table("nocase", ("t0", "t0"))] * 2, [])).findings == []
