"""`wait` on a reader whose application has written to the file."""

import pytest

from meshnode.errors import BehindError
from sim.apps.scenarios import TEXT_KEYS, act, play

pytestmark = pytest.mark.slow


@pytest.mark.parametrize(
    ("edit", "undo"),
    [
        ("UPDATE t0 SET b = 'v2'", "UPDATE t0 SET b = NULL"),
        ("INSERT INTO t0 (id) VALUES ('new')", "DELETE FROM t0 WHERE id = 'new'"),
        ("DELETE FROM t0", None),
    ],
)
def test_wait_fails_until_the_edit_is_undone_or_the_device_may_write(edit, undo):
    async def script(mesh):
        a, reader = mesh.members
        await mesh.execute(a, "INSERT INTO t0 (id, a) VALUES ('k', 'v1')")
        await act(mesh, a, "sync")
        await mesh.execute(reader, edit)
        result = await reader.node.wait(timeout_s=300)
        assert not result.complete
        assert "has edits to 1 row that cannot sync" in result.reason
        with pytest.raises(BehindError, match="is a reader"):
            await reader.node.wait_synced()
        if undo:
            await mesh.execute(reader, undo)
        else:
            await a.node.set_role("b", "member")
            await act(mesh, a, "sync")
        result = await reader.node.wait(timeout_s=300)
        assert (result.complete, result.warnings) == (True, [])

    assert play(script, "reader", schema=TEXT_KEYS).findings == []
