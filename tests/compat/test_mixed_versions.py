"""Each release and the current build work together, whichever takes which role."""

import pytest
from support.command import ended
from support.forks import fork
from support.verbs import done

from compat.builds import (
    LATEST_RELEASE,
    OLDEST_RELEASE,
    PASSPHRASE,
    RELEASE_0_1_1,
    RELEASE_0_2_0,
    RELEASES,
    ROOT,
    TIMEOUT_S,
    Device,
    live,
    python,
    sql,
    until,
)
from compat.generate import ATTACH, NOTES
from compat.test_stored_data import READ_ONLY

pytestmark = pytest.mark.needs("git", "tar")


def titles(device):
    return dict(sql(device.home / "meshnode.db", "SELECT id, title FROM notes"))


async def test_forked_commands_use_the_requested_build(build_of):
    for build in (build_of(LATEST_RELEASE), ROOT):
        result = await ended(await fork([], {}, code="import meshnode; print(meshnode.__file__)", build=build))
        assert result.out == f"{build / 'meshnode' / '__init__.py'}\n"


@pytest.mark.parametrize("release", live(RELEASES))
def test_pairing_sync_and_bundles(builds, tmp_path):
    host, guest = Device(tmp_path / "host", builds[0]), Device(tmp_path / "guest", builds[1])
    host.run("init", "--name", "host")
    host.run(*NOTES)
    host.run("put", "notes", "id=early", "title=backlog")
    with host.running() as address:
        guest.run("join", host.json("invite")["invite"], "--yes", "--name", "guest")
        guest.run(*NOTES)
        with guest.running(address):
            until(lambda: titles(guest) == {"early": "backlog"})
            guest.run("rm", "notes", "id=early")
            host.run("put", "notes", "id=live", "title=Milk")
            for device in (host, guest):
                device.run("wait", "--all", "--timeout", TIMEOUT_S // 2)
            assert titles(host) == titles(guest) == {"live": "Milk"}
            host.run("verify", "guest")
    host.run("put", "notes", "id=live", "title=by bundle")
    host.run("export-events", tmp_path / "bundle", "--for", "guest")
    guest.run("import-events", tmp_path / "bundle")
    assert titles(guest) == {"live": "by bundle"}
    guest.run("check")


@pytest.mark.parametrize("release", live([OLDEST_RELEASE, RELEASE_0_2_0, LATEST_RELEASE]))
def test_commands_and_attached_apps_use_a_running_node_of_the_other_version(builds, release, unpack, tmp_path):
    unpack(f"format-{RELEASES[release]}")
    node, client = (Device(tmp_path / "laptop", build) for build in builds)
    with node.running():
        client.run("put", "notes", "id=new", "title=Milk")
        assert titles(node)["new"] == "Milk"
        assert client.json("status")["running"]
        assert python(client.build, "-c", ATTACH, tmp_path / "attached.db", node.home, "task").split() == ["task"]
        for command in READ_ONLY:
            done(node.home, *command.split())
    node.run("check")


@pytest.mark.full("releases")
def test_the_oldest_release_opens_keys_that_the_current_build_protected(build_of, tmp_path):
    old, new = Device(tmp_path / "home", build_of(OLDEST_RELEASE)), Device(tmp_path / "home")
    old.run("init")
    plain = (old.home / "site.key").read_bytes()
    new.run("identity", "protect", "--new-passphrase-fd", "0", stdin=PASSPHRASE)
    old.run("identity", "unprotect", "--passphrase-fd", "0", stdin=PASSPHRASE)
    assert (old.home / "site.key").read_bytes() == plain


@pytest.mark.full("releases")
def test_the_oldest_release_meets_no_table_definition_and_gets_them_after_an_upgrade(build_of, tmp_path):
    host, guest = Device(tmp_path / "host"), Device(tmp_path / "guest", build_of(OLDEST_RELEASE))
    host.run("init", "--name", "host")
    host.run(*NOTES)
    host.run("put", "notes", "id=n1", "title=Milk")
    with host.running() as address:
        guest.run("join", host.json("invite")["invite"], "--yes", "--name", "guest")
        host.run("export-events", tmp_path / "bundle", "--for", "guest")
        assert guest.json("import-events", tmp_path / "bundle")["records_dropped"] == 0
        with guest.running(address):
            host.run("wait", "--all", "--timeout", TIMEOUT_S // 2)
        assert sql(guest.home / "meshnode.db", "SELECT kind FROM meshnode_notices WHERE kind = 'malformed'") == []
        upgraded = Device(guest.home)
        with upgraded.running(address):
            upgraded.run("wait", "--all", "--timeout", TIMEOUT_S // 2)
            assert titles(upgraded) == {"n1": "Milk"}


@pytest.mark.full("releases")
@pytest.mark.parametrize("release", [OLDEST_RELEASE, RELEASE_0_1_1])
def test_a_release_meets_no_ancestry_until_it_is_upgraded(release, build_of, tmp_path):
    host, guest = Device(tmp_path / "host"), Device(tmp_path / "guest", build_of(release))
    store = guest.home / "meshnode.db"

    def write_in_turn(other):
        """Return the number of events with an ancestry cell."""
        with other.running(address):
            other.run("wait", "--all", "--timeout", TIMEOUT_S // 2)
            for device, *command in ((host, "put", "title=1"), (other, "put", "title=2"), (host, "rm")):
                device.run(command[0], "notes", "id=n", *command[1:])
                device.run("wait", "--all", "--timeout", TIMEOUT_S // 2)
            assert host.json("conflicts") == other.json("conflicts") == []
        assert sql(store, "SELECT * FROM meshnode_ignored") == []
        assert sql(store, "SELECT kind FROM meshnode_notices WHERE kind <> 'resurrected'") == []
        return sql(store, "SELECT count(*) FROM meshnode_log WHERE instr(event, CAST(':meshnode-seen' AS BLOB))")[0][0]

    host.run("init", "--name", "host")
    host.run(*NOTES)
    with host.running() as address:
        guest.run("join", host.json("invite")["invite"], "--yes", "--name", "guest")
        guest.run(*NOTES)
        assert write_in_turn(guest) == 0
        assert write_in_turn(Device(guest.home)) == 2
