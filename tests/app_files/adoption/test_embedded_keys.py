"""A file pauses before a long key disappears that other rows hold inside text or blobs."""

import pytest
from support.seeded import GENERATOR
from support.working_copies import agreed, sync, used_separately, with_profile

from meshnode.app_files.sqlite.undeclared import LONG, KeyFinder

pytestmark = pytest.mark.slow

SCHEMA = "CREATE TABLE tag (handle PRIMARY KEY, name, own); CREATE TABLE person (handle TEXT PRIMARY KEY, data)"
PROFILE = 'tables.tag.unique = [{ columns = ["name"], on_clash = "merge" }]'
KEYS = ("'f3a91c07be5d42a1aa01'", "'f3a91c88104e77c2bb02'")
LOST = "SELECT handle FROM person WHERE NOT EXISTS (SELECT 1 FROM tag WHERE instr(CAST(data AS TEXT), tag.handle))"


def tag(key):
    return f"INSERT INTO tag VALUES ({key}, 'todo', NULL);"


def person(name, key, kind="BLOB"):
    return f"INSERT INTO person VALUES ('{name}', CAST('tags:[' || {key} || ']' AS {kind}));"


def asked(device):
    device.settle(strict=False)
    return [column for column, _, _ in device.copy.session.state.suspects]


def clashing(folder, keys=KEYS, kind="BLOB"):
    a, b = with_profile(folder, SCHEMA, PROFILE)
    a.do(tag(keys[0]) + person("a", keys[0], kind)), b.do(tag(keys[1]) + person("b", keys[1], kind))
    sync(a, b, strict=False)
    return a, b


@pytest.mark.parametrize(("keys", "kind"), [(KEYS, "BLOB"), (KEYS, "TEXT"), ((1700000000001, 1700000000002), "TEXT")])
def test_both_files_pause_with_their_links_intact_until_a_row_is_renamed(keys, kind, tmp_path):
    a, b = clashing(tmp_path, keys, kind)
    assert (asked(a), asked(b), a.query(LOST), b.query(LOST)) == (["person.data"], ["person.data"], [], [])
    b.do("UPDATE tag SET name = 'later'")
    sync(a, b, strict=False)
    assert (agreed([a, b], "SELECT count(*) FROM person"), agreed([a, b], LOST)) == ([(2,)], [])


def test_the_user_may_accept_the_merge(tmp_path):
    a, b = clashing(tmp_path)
    b.adopt(references={"person.data": ""})
    sync(a, b, strict=False)
    assert agreed([a, b], LOST) == [("b",)]


def test_a_value_that_arrives_after_the_merge_is_asked_about(tmp_path):
    a, b = with_profile(tmp_path, SCHEMA, PROFILE)
    a.do(tag(KEYS[0])), b.do(tag(KEYS[1]))
    a.settle(), b.settle(), a.receive(b)
    assert a.settle() == ""
    b.do(person("b", KEYS[1])), b.settle(), a.receive(b)
    assert (asked(a), a.query(LOST)) == (["person.data"], [])


def test_a_file_that_was_used_separately_is_asked_about(tmp_path):
    _, b = used_separately(tmp_path, SCHEMA, PROFILE, *(tag(key) + person(key[-2], key) for key in KEYS))
    assert (asked(b), b.query(LOST)) == (["person.data"], [])


def test_a_short_key_asks_nothing(tmp_path):
    assert agreed(clashing(tmp_path, ("'k1'", "'k2'")), "SELECT count(*) FROM tag") == [(1,)]


def test_a_row_may_contain_its_own_key(tmp_path):
    pair = with_profile(tmp_path, SCHEMA, PROFILE.replace("merge", "hide"))
    for device, key in zip(pair, KEYS, strict=True):
        device.do(f"INSERT INTO tag VALUES ({key}, 'todo', json_object('handle', {key}))")
    assert agreed(pair, "SELECT count(*) FROM tag") == [(1,)]


@pytest.mark.parametrize("count", [3, 300])
def test_every_long_key_is_found_at_any_offset(count):
    keys = [GENERATOR.randbytes(GENERATOR.randint(LONG - 2, LONG + 20)) for _ in range(count)]
    finder = KeyFinder(keys)
    for key in keys:
        before, after = (GENERATOR.randbytes(GENERATOR.randrange(12)) for _ in range(2))
        assert set(finder.inside([None, 7, before + key + after])) == ({key} if len(key) >= LONG else set())
        assert not set(finder.inside([key[1:], key[:-1]]))
