"""`evict --all` refuses an adopted table, and one that an earlier release has evicted keeps working."""

import pytest
from support.cookbook import kitchen
from support.evicted import evict_all_as_0_5_0
from support.waiting import moment

from meshnode import UsageError
from meshnode.runtime.storage import wall_ms

pytestmark = pytest.mark.slow

ROWS = "INSERT INTO notes VALUES (1, 'Milk', 'cold'), (2, 'Tea', 'green')"
NOTES = "SELECT title || ' ' || body FROM notes"


def schema(key):
    return f"CREATE TABLE notes (id {key} PRIMARY KEY, title, body)"


@pytest.mark.parametrize("key", ["INTEGER", "TEXT"])
async def test_a_device_refuses_whether_or_not_it_has_the_file(tmp_path, key):
    async with kitchen(tmp_path, schema(key), ROWS) as k:
        nas = await k.mesh.add("nas")
        await k.sync()
        await moment()
        for node in (k.desk, nas):
            events = (await node.status()).events
            with pytest.raises(UsageError, match=r"adopted database.*without `--all`"):
                await node.evict("notes", before_ms=wall_ms(), everything=True)
            assert (await node.status()).events == events
            assert (await node.evict("notes", before_ms=1)).horizon == (1, 0)  # so the refusal has set none


async def test_an_evicted_store_opens_and_syncs(tmp_path):
    async with kitchen(tmp_path, schema("INTEGER"), ROWS) as k:
        await moment()
        assert (await evict_all_as_0_5_0(k.lap, "notes", wall_ms())).events == 2
        k.lap = await k.mesh.restart(k.lap)
        await k.apart(("DELETE FROM notes WHERE id = 1", "UPDATE notes SET body = 'warm'"))
        await k.choose("Milk", "Keep this note")
        await k.assert_settled()
        assert k.agreed(NOTES) == ["Milk warm", "Tea warm"]
        assert (await k.lap.check()).count == 0
