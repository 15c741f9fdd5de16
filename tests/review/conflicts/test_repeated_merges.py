"""Three devices append lines to one text, and merge each other's merges in any order."""

import random
from itertools import permutations

import pytest
from support.ancestry import three_benches

from meshnode.engine.core import ancestry_periods
from meshnode.engine.schema.registry import TableSpec
from meshnode.review.conflicts import write_backs
from meshnode.runtime.files import NoFiles

pytestmark = pytest.mark.slow

NOTES = TableSpec("main", "t", {"id": "INTEGER"}, {"text": "TEXT"}, own_numbers=True, merge={"text": "text"})


@pytest.fixture
def devices(tmp_path):
    with three_benches(tmp_path, NOTES) as made:
        for each in made:
            each.run(ancestry_periods.announce)
        for one, other in permutations(made, 2):
            one.learn(other)
        made[0].write({"text": "# List\n"})
        sync(made)
        yield made


def merge(device):
    """Work off the merge queue, and return whether it had a row."""
    device.time.now_ms += 1
    plans = device.read(lambda tx: list(write_backs._plan_page(tx)))
    device.run(write_backs._carry_out, NoFiles(), plans, 0)
    return bool(plans)


def sync(devices):
    for _ in range(20):
        for one, other in permutations(devices, 2):
            one.take(other.log())
        if not [each for each in devices if merge(each)]:
            return
    raise AssertionError("the devices keep merging")


def append(device, line):
    device.write({"text": device.shown()["text"] + line + "\n"})


@pytest.mark.parametrize("seed", range(12))
def test_every_appended_line_is_merged_once(devices, seed):
    chance, lines = random.Random(seed), []
    for _ in range(60):
        device, other = chance.sample(devices, 2)
        action = chance.choices(["append", "take", "merge"], [2, 3, 3])[0]
        if action == "append":
            lines.append(f"item{len(lines):02}")
            append(device, lines[-1])
        elif action == "take":
            device.take(other.log())
        else:
            merge(device)
    sync(devices)
    for device in devices:
        assert device.conflicts() == []
        assert device.shown() == devices[0].shown()
        assert sorted(device.shown()["text"].splitlines()[1:]) == lines


@pytest.mark.parametrize("steps", [["tea\nmilk"], ["tea", "tea\nmilk"]], ids=["at-once", "cut-and-paste"])
def test_a_line_beside_one_that_a_user_has_moved_stays_a_conflict(devices, steps):
    a, b, c = devices
    append(a, "milk\ntea")
    sync(devices)
    append(a, "with lemon")
    for lines in steps:
        b.write({"text": f"# List\n{lines}\n"})
    c.take(b.log())
    append(c, "bread")
    sync(devices)
    assert [len(each.conflicts()) for each in devices] == [1, 1, 1]


@pytest.mark.parametrize("replacement", ["bread", "milk for the cat"])
def test_a_delete_does_not_remove_a_line_that_was_written_over_and_added_again(devices, replacement):
    a, b, _ = devices
    append(a, "milk\ntea\nrice")
    sync(devices)
    a.write({"text": "# List\ntea\nrice\n"})
    a.time.now_ms += 10
    b.write({"text": f"# List\n{replacement}\ntea\nrice\n"})
    append(b, "milk")
    sync(devices)
    assert "milk" in a.shown()["text"].splitlines()
    assert len(a.conflicts()) == 1
