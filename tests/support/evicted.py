"""Stores in which an earlier release has run `evict --all` on an adopted table."""

from unittest.mock import patch

from meshnode.mesh.retention import maintenance


async def evict_all_as_0_5_0(node, table, before_ms):
    with patch.object(maintenance, "_check_not_adopted"):
        return await node.evict(table, before_ms=before_ms, everything=True)
