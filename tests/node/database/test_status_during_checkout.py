"""A file is not up to date while a checkout is being written to it."""

import threading

import pytest
from support.nodes import PATIENCE_S
from support.own_database import ENTRIES, sql

from meshnode.app_files.adoption.rounds.working_copy import WorkingCopy
from meshnode.testing import BlockingLocalMesh

pytestmark = pytest.mark.slow


def test_rows_count_as_pending_until_the_file_has_them(tmp_path, monkeypatch):
    is_writing, may_write, write = threading.Event(), threading.Event(), WorkingCopy._write

    def write_later(copy, db, plan, largest):
        if plan.edits:
            is_writing.set()
            may_write.wait(PATIENCE_S)
        return write(copy, db, plan, largest)

    with BlockingLocalMesh("desk", "lap") as mesh:
        _, lap = mesh
        here, there = (node.database(tmp_path / f"{number}.db") for number, node in enumerate(mesh))
        for db in here, there:
            with db.migration():
                sql(db, ENTRIES)
        mesh.wait_synced()
        monkeypatch.setattr(WorkingCopy, "_write", write_later)
        sql(here, "INSERT INTO entries (memo) VALUES ('rent')")
        assert is_writing.wait(PATIENCE_S)
        (during,) = lap.status().files
        may_write.set()
        mesh.wait_synced()
        (after,) = lap.status().files
        assert (during.pending, after.pending) == (1, 0)
