"""An event that is too old to have ancestry never wins or loses silently, and replaying such events lists nothing."""

import pytest
from support.ancestry import KEY, three_benches
from support.engines import PLAIN
from support.mesh_context import TestTime
from support.records import site_key

from meshnode.engine.apply.commit import commit_events
from meshnode.engine.core import ancestry_periods
from meshnode.engine.core.schema_signing import sign_and_store
from meshnode.engine.core.signature_verification import verify_untrusted
from meshnode.model.ancestry import NODE_FILE
from meshnode.model.hlc import ZERO
from meshnode.model.schema_records import VersionChange
from meshnode.model.scope import Scope
from meshnode.review.conflicts.service import resolve
from meshnode.store.log import schema_records


@pytest.fixture
def devices(tmp_path):
    """Three devices that have announced no period yet."""
    with three_benches(tmp_path, PLAIN) as made:
        yield made


def write_old(device, columns):
    """Write as an earlier release did, without ancestry."""
    context = device.engine.context
    device.time.now_ms += 1
    number = next(no for no in (1, 2, 3) if site_key(no).site == context.site)
    event = device.event(number, device.time.now_ms - TestTime().now_ms, KEY, columns)
    checked = verify_untrusted([event.data], context.snapshot)
    device.run(commit_events, checked, author_stream=True, scope=Scope())
    return event


def upgrade(*devices):
    for each in devices:
        each.run(ancestry_periods.announce)


def exchange(one, other):
    for receiver, sender in ((one, other), (other, one)):
        receiver.learn(sender)
        receiver.take(sender.log())


def listed(device):
    return [(each.column, each.ours.value, each.theirs.value, each.certain) for each in device.conflicts()]


def test_both_authors_list_two_old_writes_and_one_decision_closes_it(devices):
    a, b, c = devices
    write_old(a, {"a": 1, "b": "same"})
    write_old(b, {"a": 2, "b": "same"})
    upgrade(a, b, c)
    exchange(a, b)
    exchange(a, c)
    assert (listed(a), listed(b), listed(c)) == ([("a", 1, 2, False)], [("a", 2, 1, True)], [])

    resolve(a.engine.context, a.conflicts()[0].id, a.key.site)
    exchange(a, b)
    assert (b.shown()["a"], listed(a), listed(b)) == (1, [], [])


def test_keeping_the_shown_value_closes_the_conflict_at_the_other_author_too(devices):
    a, b, _ = devices
    write_old(a, {"a": 1})
    write_old(b, {"a": 2})
    upgrade(a, b)
    exchange(a, b)
    a.reopen()
    resolve(b.engine.context, b.conflicts()[0].id, b.key.site)
    exchange(a, b)
    assert (a.shown(), listed(a), listed(b)) == ({"a": 2}, [], [])


@pytest.mark.parametrize("old_wins", [False, True])
def test_an_old_write_that_arrives_late_conflicts_with_a_new_one(devices, old_wins):
    new, old, _ = devices
    writes = [lambda: write_old(old, {"a": "old"}), lambda: new.write({"a": "new"})]
    for write in reversed(writes) if old_wins else writes:
        write()
    upgrade(old)
    exchange(new, old)
    assert new.shown() == {"a": "old" if old_wins else "new"}
    assert listed(new) == [("a", "new", "old", not old_wins)]
    assert listed(old) == ([("a", "old", "new", True)] if old_wins else [])


@pytest.mark.parametrize("delete_wins", [False, True])
def test_an_old_delete_and_an_old_edit_conflict_once(devices, delete_wins):
    editor, deleter, _ = devices
    editor.take([write_old(deleter, {"a": 1, "b": 1})])
    writes = [(deleter, None), (editor, {"a": 2, "b": 3})]
    for device, columns in reversed(writes) if delete_wins else writes:
        write_old(device, columns)
    upgrade(editor, deleter)
    exchange(editor, deleter)
    assert listed(editor) == [(None, {"a": 2, "b": 3}, None, not delete_wins)]
    assert listed(deleter) == [(None, None, {"a": 2, "b": 3}, delete_wins)]


def test_only_the_last_values_of_two_devices_conflict(devices):
    a, b, _ = devices
    for value, device in enumerate((a, b, a, b, b)):
        write_old(device, {"a": value})
    upgrade(a, b)
    exchange(a, b)
    assert (listed(a), listed(b)) == ([("a", 2, 4, False)], [("a", 4, 2, True)])


def test_a_write_conflicts_with_one_that_a_third_device_has_replaced_since(devices):
    a, b, c = devices
    write_old(b, {"a": "unseen"})
    c.take([write_old(a, {"a": "seen"})])
    upgrade(a, b, c)
    c.write({"a": "latest"})
    exchange(a, c)
    exchange(a, b)
    assert listed(a) == [("a", "seen", "unseen", True)]


def test_possible_conflicts_do_not_displace_a_certain_one(devices, monkeypatch):
    monkeypatch.setattr("meshnode.engine.conflicts.conflict_store.CONFLICTS_PER_SITE", 2)
    a, old, _ = devices
    earlier = write_old(old, {"a": "lost"})
    a.write({"a": 1, "b": 1, "c": 1})
    a.take([earlier])
    a.take([write_old(old, {"b": 2, "c": 2})])
    assert listed(a) == [("a", 1, "lost", True), ("c", 1, 2, False)]
    assert "conflicts-dropped" in a.notices()


def test_a_later_write_ends_no_conflict(devices):
    a, b, _ = devices
    write_old(a, {"a": 1})
    a.take([write_old(b, {"a": 2})])
    a.write({"a": 3})
    assert listed(a) == [("a", 1, 2, False)]


def test_an_old_write_leaves_a_derived_conflict_open(devices):
    a, b, old = devices
    a.write({"a": 1})
    b.write({"a": 2})
    exchange(a, b)
    a.take([write_old(old, {"a": 3})])
    assert (a.shown(), listed(a)) == ({"a": 3}, [("a", 1, 2, True)])


def test_a_new_write_replaces_an_old_one_that_its_author_had_seen(devices):
    a, b, _ = devices
    b.take([write_old(a, {"a": 1, "b": 1})])
    upgrade(a, b)
    b.write({"a": 2})
    b.write(None)
    exchange(a, b)
    assert listed(a) == listed(b) == []


@pytest.mark.parametrize("newest_first", [False, True])
def test_a_new_device_lists_nothing_in_an_old_log(devices, newest_first):
    a, b, new = devices
    events = [write_old(device, {"a": value}) for value, device in enumerate((a, b) * 5)]
    new.take(events[-1:])
    new.write({"a": "new"})
    for event in reversed(events) if newest_first else events:
        new.take([event])
    assert (new.shown(), listed(new)) == ({"a": "new"}, [])


def test_a_restored_device_lists_nothing_in_its_own_old_log(devices):
    restored, *_ = devices
    for at in range(1, 7):
        restored.take([restored.event(1 + at % 2, at, KEY, {"a": at})])
    assert (restored.shown(), listed(restored)) == ({"a": 6}, [])


def test_a_device_that_was_waiting_for_a_member_begins_a_period_that_waits_for_nobody(devices):
    a, b, old = devices
    for each in (a, b):
        each.run(sign_and_store, VersionChange(NODE_FILE, None, ZERO, migrated=False, waits_for=(old.key.site,)), "")
    b.take([write_old(a, {"a": 0})])
    upgrade(a, b, a)
    a.write({"a": 1})
    b.write({"a": 2})
    exchange(a, b)
    assert (listed(a), listed(b)) == ([("a", 1, 2, True)], [("a", 2, 1, True)])
    own = [each for site, each in a.read(schema_records.announcements) if site == a.key.site]
    assert [each.waits_for for each in own] == [(old.key.site,), ()]
