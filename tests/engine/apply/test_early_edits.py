"""An edit that arrives before its row waits for it, but not for ever."""

import pytest
from support.ancestry import AncestryBench

from meshnode.engine.apply.changesets import GIVE_UP_MS, end_up_to
from meshnode.engine.apply.local_changes import LocalChange
from meshnode.engine.apply.local_writes import write_changes
from meshnode.engine.core.ancestry_periods import announce_from_the_start
from meshnode.engine.schema.registry import TableSpec
from meshnode.model.hlc import Hlc

TASKS = TableSpec("main", "t", key={"id": "TEXT"}, columns={"title": "", "done": ""})
NEW, TICK = {"title": "beans", "done": 0}, {"done": 1}


@pytest.fixture
def devices(tmp_path):
    devices = [AncestryBench(tmp_path, own=own, name=f"{own}.db") for own in (1, 2, 3)]
    for device in devices:
        device.engine.register_table(TASKS)
        device.run(announce_from_the_start)
        for other in devices:
            other.learn(device)
    yield devices
    for device in devices:
        device.engine.close()


def commit(device, after=(), **rows):
    """Receive the events `after`, then write one transaction and return its events."""
    device.take(after)
    changes = [LocalChange("main", "t", {"id": key}, columns) for key, columns in rows.items()]
    return device.run(write_changes, changes, changeset=True)


def shown(device, after=()):
    device.take(after)
    device.engine.context.pending.waiting_rows = True  # as the node's timer does
    while device.engine.follow_schema():
        pass
    return device.sql("SELECT id, title, done FROM t ORDER BY id")


def reported(device):
    return device.sql("SELECT 1 FROM meshnode_notices WHERE kind = 'partial'") != []


def test_an_edit_and_its_transaction_wait_for_the_row_across_a_restart(devices):
    desk, lap, shed = devices
    insert = commit(desk, a=NEW)
    assert shed.deliver(commit(lap, insert, a=TICK, b=NEW)) == ["applied", "applied"]
    shed.reopen()
    assert (shown(shed), shed.conflicts()) == ([], [])
    shed.take(insert)
    assert shed.sql("SELECT id, title, done FROM t ORDER BY id") == shown(lap)
    assert (shed.sql("SELECT * FROM meshnode_changesets"), shed.conflicts(), reported(shed)) == ([], [], False)


def test_an_edit_waits_for_the_whole_transaction_of_the_insert(devices):
    desk, lap, shed = devices
    inserts = commit(desk, a=NEW, b=NEW)
    assert shown(shed, commit(lap, inserts, a=TICK)) == []
    assert shown(shed, inserts[:1]) == []
    assert shown(shed, inserts[1:]) == shown(lap)


def test_an_edit_waits_for_a_row_that_was_inserted_again(devices):
    desk, lap, shed = devices
    earlier, again = [*commit(desk, a=NEW), *commit(desk, a=None)], commit(desk, a=NEW)
    shed.take(earlier)
    assert shown(shed, commit(lap, [*earlier, *again], a=TICK)) == []
    assert shown(shed, again) == shown(lap)


def test_an_edit_of_a_column_that_the_insert_left_out_waits_too(devices):
    desk, lap, shed = devices
    insert = commit(desk, a={"title": "beans"})
    assert shown(shed, commit(lap, insert, a=TICK)) == []
    assert (shown(shed, insert), shed.conflicts()) == ([("a", "beans", 1)], [])


def test_a_repeated_edit_waits_if_the_earlier_ones_were_compacted(devices):
    desk, lap, shed = devices
    insert = commit(desk, a={"title": "beans"})
    *_, last = [commit(lap, insert, a={"done": done}) for done in (1, 2, 3)]
    assert shown(shed, last) == []
    assert (shown(shed, insert), shed.conflicts()) == ([("a", "beans", 3)], [])


def test_an_upsert_of_a_row_that_nobody_inserted_applies(devices):
    _, lap, shed = devices
    assert (shown(shed, commit(lap, a=TICK)), reported(shed)) == ([("a", None, 1)], False)


def test_an_edit_of_every_column_does_not_wait(devices):
    desk, lap, shed = devices
    assert shown(shed, commit(lap, commit(desk, a=NEW), a={"title": "peas", "done": 1})) == [("a", "peas", 1)]


def test_an_edit_of_a_present_row_does_not_wait_for_another_edit(devices):
    desk, lap, shed = devices
    insert, edit = commit(desk, a=NEW), commit(desk, a={"done": 2})
    shed.take(insert)
    assert shown(shed, commit(lap, [*insert, *edit], a=TICK)) == [("a", "beans", 1)]


@pytest.mark.parametrize("ended_by", ["a delete", "a local write"])
def test_the_wait_ends_once_the_insert_is_not_needed(devices, ended_by):
    desk, lap, shed = devices
    assert shown(shed, commit(lap, commit(desk, a=NEW), a=TICK, b=NEW)) == []
    if ended_by == "a delete":
        assert shown(shed, commit(lap, a=None)) == []  # the delete waits for its annotation
        shed.take(lap.log()[-2:])
    else:
        commit(shed, a=NEW)
    assert (shown(shed)[-1], reported(shed)) == (("b", "beans", 0), False)


@pytest.mark.parametrize("ended_by", ["time", "a peer"])
def test_a_partial_row_is_reported_when_the_wait_is_given_up(devices, ended_by):
    desk, lap, shed = devices
    (insert,) = commit(desk, a=NEW)
    shed.take(commit(lap, [insert], a=TICK))
    shed.time.now_ms += GIVE_UP_MS
    shed.run(lambda _, tx: end_up_to(tx, insert.site, Hlc(insert.hlc.physical - 1, 0)))
    assert (shown(shed), reported(shed)) == ([], False)
    if ended_by == "time":
        shed.time.now_ms += 1
    else:
        shed.run(lambda _, tx: end_up_to(tx, insert.site, insert.hlc))
    assert (shown(shed), reported(shed)) == ([("a", None, 1)], True)
    assert shown(shed, [insert]) == shown(lap)
