"""A release accepts a table definition that has merge rules."""

import pytest

from compat.builds import RELEASES, TIMEOUT_S, Device

pytestmark = pytest.mark.needs("git", "tar")


def test_a_release_creates_the_table_and_leaves_its_rule_in_place(build_of, tmp_path):
    first_with_definitions = list(RELEASES)[1]
    host, guest = Device(tmp_path / "host"), Device(tmp_path / "guest", build_of(first_with_definitions))
    host.run("init", "--name", "host")
    host.run("table", "add", "notes", "--key", "id:TEXT", "--column", "body:TEXT", "--merge", "body=text")
    host.run("put", "notes", "id=1", "body=Milk")
    with host.running() as address:
        guest.run("join", host.json("invite")["invite"], "--yes", "--name", "guest")
        with guest.running(address):
            assert guest.json("wait", "--all", "--timeout", TIMEOUT_S // 2)["mismatches"] == []
    assert guest.json("get", "notes", "id=1")["body"] == "Milk"
    assert host.json("table", "show", "notes")["definition"]["columns"][0]["merge"] == "text"
