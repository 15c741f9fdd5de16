"""Release 0.1.1 accepts a table definition that has merge rules, and later releases apply them."""

import pytest

from compat.builds import ANCESTRY_FORMAT, RELEASE_0_1_1, TIMEOUT_S, Device, live, releases_since, until

pytestmark = pytest.mark.needs("git", "tar")


@pytest.mark.full("releases")
def test_a_release_creates_the_table_and_leaves_its_rule_in_place(build_of, tmp_path):
    host, guest = Device(tmp_path / "host"), Device(tmp_path / "guest", build_of(RELEASE_0_1_1))
    host.run("init", "--name", "host")
    host.run("table", "add", "notes", "--key", "id:TEXT", "--column", "body:TEXT", "--merge", "body=text")
    host.run("put", "notes", "id=1", "body=Milk")
    with host.running() as address:
        guest.run("join", host.json("invite")["invite"], "--yes", "--name", "guest")
        with guest.running(address):
            assert guest.json("wait", "--all", "--timeout", TIMEOUT_S // 2)["mismatches"] == []
    assert guest.json("get", "notes", "id=1")["body"] == "Milk"
    assert host.json("table", "show", "notes")["definition"]["columns"][0]["merge"] == "text"


@pytest.mark.parametrize("release", live(releases_since(ANCESTRY_FORMAT)))
def test_edits_through_a_sync_folder_merge_or_conflict_alike_on_a_release(release, build_of, tmp_path):
    devices = host, guest = Device(tmp_path / "host"), Device(tmp_path / "guest", build_of(release))
    (tmp_path / "shared").mkdir()
    host.run("init", "--name", "host")
    columns = ("--column", "title:TEXT", "--column", "stock:INTEGER", "--merge", "stock=sum")
    host.run("table", "add", "items", "--key", "id:TEXT", *columns)
    host.run("put", "items", "id=1", "title=Milk", "stock:=10")
    with host.running() as address:
        guest.run("join", host.json("invite")["invite"], "--yes", "--name", "guest")
        with guest.running(address):
            for device in (guest, host):
                device.run("wait", "--all", "--timeout", TIMEOUT_S // 2)
    for device, stock in zip(devices, (11, 12), strict=True):
        device.run("put", "items", "id=1", f"title={device.home.name}", f"stock:={stock}")
        device.run("config", "set", "sync_folder", tmp_path / "shared")

    def take_turns():
        for device in devices:
            with device.running():
                pass
        return all(
            device.json("get", "items", "id=1") == {"id": "1", "title": "guest", "stock": 13} for device in devices
        )

    until(take_turns)
    (ours,), (theirs,) = (device.json("conflicts") for device in devices)
    assert (ours["id"], {ours["ours"]["value"], ours["theirs"]["value"]}) == (theirs["id"], {"host", "guest"})


@pytest.mark.parametrize("release", live(releases_since(ANCESTRY_FORMAT)))
def test_an_undo_on_a_release_and_here_never_counts_twice(release, build_of, tmp_path):
    devices = host, guest = Device(tmp_path / "host"), Device(tmp_path / "guest", build_of(release))

    def sync():
        with host.running() as address, guest.running(address):
            for device in (guest, host, guest):
                device.run("wait", "--all", "--timeout", TIMEOUT_S // 2)
        return [device.json("get", "items", "id=1")["stock"] for device in devices]

    host.run("init", "--name", "host")
    host.run("table", "add", "items", "--key", "id:TEXT", "--column", "stock:INTEGER", "--merge", "stock=sum")
    with host.running():
        guest.run("join", host.json("invite")["invite"], "--yes", "--name", "guest")
    for stock in (0, 5, 8):
        host.run("put", "items", "id=1", f"stock:={stock}")
    second, first, _ = (each["id"] for each in host.json("history"))
    assert sync() == [8, 8]
    host.run("revert", second, "--yes")
    guest.run("put", "items", "id=1", "stock:=10")
    assert sync() == [7, 7]
    guest.run("put", "items", "id=1", "stock:=5")
    assert sync() == [5, 5]
    host.run("revert", first, "--yes")
    guest.run("revert", "items", "--to", host.json("history")[-1]["time_ms"], "--yes")  # later, so it wins
    assert sync() == [0, 0]
