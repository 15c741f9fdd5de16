"""History and reverts take the keys that typed tables take."""

from dataclasses import make_dataclass
from uuid import UUID

import pytest
from support.attached import attached, serving_node

from meshnode import UsageError

Note = make_dataclass("Note", [("id", UUID), ("title", str)])


async def test_a_uuid_names_one_row(tmp_path):
    async with serving_node(tmp_path / "home") as node, attached(tmp_path, tmp_path / "home") as app:
        for host in (node, app):
            notes, key, other = await host.table("notes", Note).create(key="id"), UUID(int=1), UUID(int=2)
            await notes.upsert(Note(key, "Milk"), Note(other, "Rye"))
            for form in (key, str(key), {"id": key}):
                history = await host.history("notes", form)
                assert (history.key, len(history.entries)) == ({"id": str(key)}, 1)
            for invalid in (None, object()):
                with pytest.raises(UsageError, match="key"):
                    await host.history("notes", invalid)
            for revert in (host.preview_revert, host.revert):
                assert [row.key for row in (await revert("notes", key, to_ms=1)).rows] == [history.key]
