"""The oldest release publishes no definitions, so its differences are inferred from its events."""

import pytest

from compat.builds import OLDEST_RELEASE, TIMEOUT_S, Device

pytestmark = [pytest.mark.full("releases"), pytest.mark.needs("git", "tar")]


def test_ignored_columns_and_held_events_name_the_released_device(build_of, tmp_path):
    host, guest = Device(tmp_path / "host"), Device(tmp_path / "guest", build_of(OLDEST_RELEASE))
    host.run("init", "--name", "host")
    host.run("table", "add", "notes", "--key", "id:TEXT", "--column", "title:TEXT")
    with host.running() as address:
        guest.run("join", host.json("invite")["invite"], "--yes", "--name", "guest")
        guest.run("table", "add", "notes", "--key", "id:TEXT", "--column", "titel:TEXT")
        guest.run("table", "add", "tags", "--key", "id:TEXT", "--column", "label:TEXT")
        guest.run("put", "notes", "id=1", "titel=Milk")
        guest.run("put", "tags", "id=1", "label=food")
        with guest.running(address):
            guest.run("wait", "--all", "--timeout", TIMEOUT_S // 2)
            found = host.json("wait", "--all", "--timeout", TIMEOUT_S // 2)["mismatches"]
    assert [(each["name"], each["kind"], each["table"], each["column"]) for each in found] == [
        ("guest", "column", "notes", "titel"),
        ("guest", "table", "tags", ""),
    ]
    host.run("table", "alter", "notes", "--rename-column", "title=titel")
    assert host.json("get", "notes", "id=1")["titel"] == "Milk"
    assert [each["table"] for each in host.json("status")["mismatches"]] == ["tags"]
