"""Histories in which a file or its store is restored, and two rows have had one id."""

import pytest

from sim.identity import actions
from sim.identity.histories import apart, paired
from sim.identity.run import play

pytestmark = pytest.mark.slow

INSERT = "INSERT INTO lists (id, tag, title, note) VALUES ({}, {}, 'Invoice', '{}')"


def test_a_new_row_in_a_backup_stays_apart_from_a_similar_one_with_its_id():
    async def history(mesh):
        a, b = await paired(mesh, INSERT.format(1, 101, "first"))
        await b.until_closed()
        b.file_copy = b.file.read_bytes()
        await mesh.execute(a, INSERT.format(2, 102, "March"))
        await actions.sync(mesh, a)
        await b.stop()
        await b.put_file_back()
        await mesh.execute(b, INSERT.format(2, 103, "March"))

    assert play(history).findings == []


def test_a_row_that_reused_an_id_in_a_released_file_stays_apart_after_the_store_is_lost():
    async def history(mesh):
        a, b = await apart(mesh, INSERT.format(1, 101, "March"))
        await actions.release(mesh, b, None)
        await mesh.execute(b, "DELETE FROM lists", INSERT.format(1, 102, "March"))
        await mesh.execute(a, "UPDATE lists SET title = 'Paid'")
        await b.rebuild()
        await actions.release(mesh, b, None)

    assert play(history).findings == []
