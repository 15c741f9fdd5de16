"""The oldest release never shows a reference, relays it, and gets the value once it is upgraded."""

import pytest

from compat.builds import OLDEST_RELEASE, Device, sql, until

pytestmark = [pytest.mark.full("releases"), pytest.mark.needs("git", "tar")]

SCHEMA = "CREATE TABLE t(id TEXT PRIMARY KEY, name, data)"
ROWS = "SELECT id, name, data FROM t ORDER BY id"


def test_the_release_as_receiver_relay_and_after_its_upgrade(build_of, tmp_path):
    author, old, third = (
        Device(tmp_path / "a"),
        Device(tmp_path / "old", build_of(OLDEST_RELEASE)),
        Device(tmp_path / "c"),
    )
    files = [tmp_path / f"{name}.db" for name in ("a", "old", "c")]
    author.run("init", "--name", "author")
    with author.running():
        for device in (old, third):
            device.run("join", author.json("invite")["invite"], "--yes", "--name", device.home.name)
    for device, file in zip((author, old, third), files, strict=True):
        sql(file, SCHEMA)
        device.adopt_rows(file)
    sql(files[0], "INSERT INTO t VALUES('x', 'new', randomblob(1200000))")
    with author.running() as address, old.running(address):
        until(lambda: sql(files[1], ROWS))
        until(lambda: "blob-unsupported" in author.run("notices"))
    author.run("export-events", tmp_path / "bundle", "--all")
    old.run("import-events", tmp_path / "bundle")
    assert sql(files[1], ROWS) == [("x", "new", None)]

    sql(files[1], "UPDATE t SET name = 'edited'")
    sql(files[1], "INSERT INTO t VALUES('y', 'never sent by the release', randomblob(1200000))")
    old.run("export-events", tmp_path / "relayed", "--all")
    third.run("import-events", tmp_path / "relayed")
    assert sql(files[2], "SELECT id FROM t WHERE id = 'x'") == []

    upgraded = Device(old.home)
    with author.running() as address, upgraded.running(address), third.running(address):
        for device in (upgraded, author, third):
            device.run("wait", "--timeout", 20)
    first, *others = (sql(file, ROWS) for file in files)
    assert [(row[1], len(row[2])) for row in first] == [("edited", 1200000), ("never sent by the release", 1200000)]
    assert others == [first, first]
    upgraded.run("check")
