"""The write-back that ends a conflict between equal inserts must drop no user's value."""

from types import SimpleNamespace

import pytest
from support.working_copies import agreed, contested, sync, with_profile

from meshnode.review.conflicts import write_backs

pytestmark = pytest.mark.slow

EPISODES = "CREATE TABLE episodes (url TEXT PRIMARY KEY, title, state)"
DOWNLOAD = "INSERT INTO episodes VALUES ('12', 'Bees', 'new')"
FILES = SimpleNamespace(refuses_edit=lambda *_: False)


def write(device, *statements):
    for each in statements:
        device.do(each)
        device.settle()


def mark(device, state):
    write(device, f"UPDATE episodes SET state = '{state}'")


def write_back(device, *authors):
    """Receive these authors' events, and do what a node does for its queued rows."""
    for each in authors:
        device.receive(each)
    device.time.now_ms += 10
    while plans := device.bench.read(lambda tx: list(write_backs._plan_page(tx))):
        device.transact(lambda context, tx: write_backs._carry_out(context, tx, FILES, plans, 0))
    device.settle()


def finish(members):
    for device in (*members, *members):
        sync(*members)
        write_back(device)
    return members


@pytest.mark.parametrize("insert_is_last", [False, True])
def test_an_edit_back_to_the_inserted_value_stays_a_conflict(tmp_path, insert_is_last):
    members = a, b, c = with_profile(tmp_path, EPISODES, None, count=3)
    if not insert_is_last:
        write(b, DOWNLOAD)
    write(a, DOWNLOAD)
    mark(a, "started")
    write_back(c, a)
    mark(c, "new")
    mark(a, "heard")
    if insert_is_last:
        write(b, DOWNLOAD)
    assert contested(finish(members)) == {"new", "heard"}


def test_three_equal_inserts_yield_to_an_edit(tmp_path):
    members = with_profile(tmp_path, EPISODES, None, count=3)
    for device in members:
        write(device, DOWNLOAD)
    mark(members[1], "heard")
    assert contested(finish(members)) == set()
    assert agreed(members, "SELECT state FROM episodes") == [("heard",)]


def test_a_write_back_of_two_equal_edits_does_not_yield_to_the_successor_of_one(tmp_path):
    members = a, b, c = with_profile(tmp_path, EPISODES, None, count=3)
    for device in members:
        write(device, DOWNLOAD)
    mark(a, "started")
    mark(c, "started")
    write_back(b, a, c)
    mark(c, "heard")
    assert contested(finish(members)) == {"started", "heard"}


def test_an_outdated_write_back_does_not_take_an_equal_edit_with_it(tmp_path):
    members = a, b, c = with_profile(tmp_path, EPISODES, None, count=3)
    write(a, DOWNLOAD)
    write_back(c, a)
    mark(a, "started")
    write(b, DOWNLOAD)
    b.receive(a)
    mark(a, "heard")
    mark(c, "started")
    write_back(b)
    assert contested(finish(members)) == {"started", "heard"}
