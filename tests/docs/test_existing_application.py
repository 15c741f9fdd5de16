"""The files in the guide's page for existing applications work as written, and so does its advice on upgrades."""

import importlib
import sys
from contextlib import closing

import pytest
from support.manual import blocks

from meshnode.testing import BlockingLocalMesh

pytestmark = pytest.mark.slow

PAGE = "docs/existing-application.md"
TEST_PAGE = "docs/reference/testing.md"


@pytest.fixture
def example(tmp_path, monkeypatch):
    """Save each code block under the name in its first line, and return the module with the test."""
    for code in blocks(PAGE, "python") + blocks(PAGE, "toml") + blocks(TEST_PAGE, "python"):
        (tmp_path / code.split()[1]).write_text(code, encoding="utf-8")
    monkeypatch.syspath_prepend(tmp_path)
    yield importlib.import_module("test_sync")
    for file in tmp_path.glob("*.py"):
        del sys.modules[file.stem]


def test_the_two_device_test_passes(example, tmp_path):
    example.test_two_devices(tmp_path)


def test_a_used_device_joins_a_new_installation_of_the_next_release(example, tmp_path):
    def start(node, name):
        db, sql = example.open_synced(node, tmp_path / name)
        sql.close()
        return db

    example.use_without_sync(tmp_path / "desk.db", "Work", "a.example")
    with BlockingLocalMesh("desk") as mesh:
        (desk,) = mesh
        with closing(start(desk, "desk.db").connect()) as sql, sql:
            sql.execute("UPDATE links SET icon = x'00'")
        example.bookmarks.MIGRATIONS.append("ALTER TABLE links ADD COLUMN title TEXT DEFAULT 'Untitled'")
        phone = start(mesh.add("phone"), "phone.db")
        mesh.wait_synced()
        assert phone.query(example.VIEW) == []  # the release does not say that it can read the older one's rows

        upgraded = start(mesh.restart(desk), "desk.db")
        mesh.wait_synced()
        assert phone.query(example.VIEW) == [{"name": "Work", "host": "a.example", "is_read": 0, "visits": 0}]
        assert phone.query("SELECT icon FROM links") == [{"icon": None}]

        with closing(phone.connect()) as sql, sql:
            sql.execute("UPDATE links SET title = 'Plums'")
        mesh.wait_synced()
        assert upgraded.query("SELECT name FROM folders ORDER BY name") == [{"name": "Inbox"}, {"name": "Work"}]
        assert upgraded.query("SELECT title, icon FROM links") == [{"title": "Plums", "icon": b"\0"}]
