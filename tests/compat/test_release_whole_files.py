"""Earlier releases relay the versions of whole files, and their states on each device."""

import pytest
from support.whole_files import SCHEMA, execute, notes

from compat.builds import FORMATS, RELEASE_0_2_0, Device

pytestmark = [pytest.mark.full, pytest.mark.needs("git", "tar")]


@pytest.mark.parametrize(("release", "state"), [(RELEASE_0_2_0, "not added"), (FORMATS[14], "unknown")])
def test_an_earlier_release_as_relay(build_of, tmp_path, release, state):
    a, old, c = Device(tmp_path / "a"), Device(tmp_path / "old", build_of(release)), Device(tmp_path / "c")
    files = {a.home: execute(tmp_path / "a.db", SCHEMA), c.home: tmp_path / "c.db"}
    a.run("init", "--name", "a")
    with a.running():
        for device in (old, c):
            device.run("join", a.json("invite")["invite"], "--yes", "--name", device.home.name)
    if state == "unknown":  # release 0.3.0 syncs the file too, and publishes no state
        old.run("adopt", tmp_path / "old.db", "--whole")
    with old.running() as address:
        for device in (a, c, a):  # they never run at the same time
            device.run("adopt", files[device.home], "--whole")
            with device.running(address):
                device.run("wait", "--live", "--timeout", 30)
                execute(files[device.home], f"INSERT INTO note VALUES ('{device.home.name}')")
                device.run("wait", "--live", "--timeout", 30)
    assert notes(files[a.home]) == ["a", "c", "a"]
    states = {each["name"]: each["state"] for each in a.json("status")["files"][0]["devices"]}
    assert states == {"old": state, "c": "behind"}
    old.run("compact")
    old.run("check")
