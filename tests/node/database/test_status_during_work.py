"""A file is not up to date while a checkout is being written to it, or another device signs an import."""

import threading

import pytest
from support.nodes import PATIENCE_S
from support.own_database import sql, synced_databases, until

from meshnode.app_files.adoption import status
from meshnode.app_files.adoption.rounds import reading
from meshnode.app_files.adoption.rounds.working_copy import WorkingCopy
from meshnode.testing import BlockingLocalMesh

pytestmark = pytest.mark.slow

IMPORT = """WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n WHERE i < 1100)
    INSERT INTO entries (memo) SELECT i FROM n"""


@pytest.fixture
def pair(tmp_path):
    with BlockingLocalMesh("desk", "lap") as mesh:
        here, _ = synced_databases(mesh, tmp_path)
        yield mesh, here


def test_rows_count_as_pending_until_the_file_has_them(pair, monkeypatch):
    mesh, here = pair
    _, lap = mesh
    is_writing, may_write, write = threading.Event(), threading.Event(), WorkingCopy._write

    def write_later(copy, db, plan, largest):
        if plan.edits:
            is_writing.set()
            may_write.wait(PATIENCE_S)
        return write(copy, db, plan, largest)

    monkeypatch.setattr(WorkingCopy, "_write", write_later)
    sql(here, "INSERT INTO entries (memo) VALUES ('rent')")
    assert is_writing.wait(PATIENCE_S)
    (during,) = lap.status().files
    may_write.set()
    mesh.wait_synced()
    (after,) = lap.status().files
    assert (during.pending, after.pending) == (1, 0)


def test_another_device_learns_of_an_import_before_it_is_signed(pair, monkeypatch):
    mesh, here = pair
    _, lap = mesh
    may_sign, capture = threading.Event(), reading.FileReader.capture

    def capture_and_wait(reader):
        result = capture(reader)
        if reader.changed:
            may_sign.wait(PATIENCE_S)
        return result

    monkeypatch.setattr(status, "BULK_ROWS", 500)
    monkeypatch.setattr(reading, "PAGE_ROWS", 256)
    monkeypatch.setattr(reading.FileReader, "capture", capture_and_wait)
    sql(here, IMPORT)
    try:
        until(lambda: lap.status().files[0].devices[0].state == "unsent changes")
        assert lap.status().state == "syncing"
    finally:
        may_sign.set()
    mesh.wait_synced()
    until(lambda: lap.status().state == "up to date")
