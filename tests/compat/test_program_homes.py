"""Homes with a program's own database, whole files and deltas open whole, and their unsent writes arrive."""

from contextlib import contextmanager

import pytest
from support import own_database
from support.own_database import sync_status, until, warned
from support.ports import free_port
from support.verbs import done
from support.whole_files import notes

from compat.builds import RELEASE_0_3_0, Device, sql
from compat.full_home import sync
from compat.program_home import COMMITS, FOLDERS, PRODUCTS, TO_CENTS, VOTE, run_program
from compat.test_stored_data import ask, assert_reports
from meshnode import BlockingNode, SyncWarning

pytestmark = pytest.mark.slow


@contextmanager
def connected(folder):
    """Run the nodes of `desk` and `laptop`."""
    port, local = free_port(), {"listen": "127.0.0.1", "mdns_enabled": False}
    with (
        BlockingNode.open(folder / "desk", port=port, **local) as desk,
        BlockingNode.open(folder / "laptop", port=0, peers=[f"127.0.0.1:{port}"], **local) as laptop,
    ):
        yield desk, laptop


@pytest.mark.parametrize("commit", COMMITS)
def test_old_versions_of_values_and_files_are_kept(commit, unpack, tmp_path):
    expected, desk = unpack(f"program-{commit}"), tmp_path / "desk"
    assert sql(desk / "meshnode.db", "SELECT count(base) FROM meshnode_large_events") == [(2,)]
    assert_reports(desk, expected)
    (conflict,) = expected["conflicts"]
    done(desk, "conflicts", "resolve", conflict["id"], "--prefer", "laptop")
    assert notes(desk / "disputed.db") == ["laptop"]
    versions = [each for each in ask(desk, "history") if each["tables"] == ["diary.meshnode-versions"]]
    (by_laptop,) = (each["id"] for each in versions if each["name"] == "laptop")
    done(desk, "revert", by_laptop, "--yes")
    assert notes(desk / "diary.db") == ["desk", "laptop"]
    done(desk, "check")


@pytest.mark.parametrize("commit", COMMITS)
def test_an_upgraded_program_syncs_its_migration_and_unsent_writes(commit, unpack, tmp_path):
    (conflict,) = unpack(f"program-{commit}")["conflicts"]
    desk, laptop = Device(tmp_path / "desk"), Device(tmp_path / "laptop")
    run_program(desk, VOTE)
    run_program(laptop, TO_CENTS)
    done(desk.home, "conflicts", "resolve", conflict["id"], "--prefer", "desk")
    sql(laptop.home / "board.db", VOTE)
    sync(desk, laptop)
    for home in (desk.home, laptop.home):
        assert sql(home / "board.db", "SELECT title, price, votes FROM cards") == [("Milk", 200, 0), ("Tea", 500, 3)]
        assert sql(home / "board.db", "SELECT name FROM labels") == [("Starter",)]
        assert notes(home / "diary.db") == ["desk", "laptop", "unsent"]
        assert notes(home / "disputed.db") == ["desk"]
    local = "SELECT (SELECT count(*) FROM settings), (SELECT count(*) FROM card_labels)"
    links = 0 if commit == RELEASE_0_3_0 else 2  # that release kept a link table without a key local
    assert [sql(each.home / "board.db", local) for each in (desk, laptop)] == [[(1, 2)], [(0, links)]]
    assert ask(desk.home, "conflicts") == laptop.json("conflicts") == []


def test_a_link_table_that_was_local_syncs_after_opting_in(unpack, tmp_path):
    unpack(f"program-{RELEASE_0_3_0}")
    with connected(tmp_path) as (desk, laptop):
        with pytest.warns(SyncWarning, match="`synced`"):
            here = desk.database(desk.home.path / "board.db")
        assert warned(desk) == [("was-local", "card_labels")]
        desk.database(here.path, synced=["card_labels"])
        there = laptop.database(laptop.home.path / "board.db", synced=["card_labels"])
        own_database.sql(there, "BEGIN IMMEDIATE", *TO_CENTS.split("; "))
        until(lambda: there.query("SELECT count(*) AS links FROM card_labels") == [{"links": 2}])
        assert warned(desk) == []


@pytest.mark.filterwarnings("ignore::meshnode.SyncWarning")  # about the link table
def test_the_profile_that_a_program_passed_to_release_0_3_0_is_not_applied_again(unpack, tmp_path):
    unpack(f"program-{RELEASE_0_3_0}")
    home = tmp_path / "desk"
    done(home, "adopt", str(home / "board.db"), "--profile", "none")
    with BlockingNode.open(home, listen="127.0.0.1", port=0, mdns_enabled=False) as node:
        node.database(home / "board.db", profile=home / "board.toml")
        assert node.adopted_files()[0].profile == ""


@pytest.mark.parametrize("is_compacted", [False, True])
def test_a_new_installation_yields_to_starter_rows_that_were_edited_on_0_3_0(unpack, tmp_path, is_compacted):
    unpack("starter-rows")
    with connected(tmp_path) as (desk, _):
        desk.wait_synced()
        if is_compacted:
            desk.compact()
        db = desk.database(tmp_path / "app.db")
        with db.migration():
            own_database.sql(db, *FOLDERS)
        assert own_database.sql(db, "SELECT name FROM folder ORDER BY 1") == [("Inbox",), ("Office",)]
        assert not desk.conflicts()


def test_a_new_installation_waits_for_the_migration_of_rows_that_were_written_on_0_4_0(unpack, tmp_path):
    unpack("first-version")
    convert = "UPDATE products SET price = price * 100 WHERE price > 0"
    prices = "SELECT name, price FROM products ORDER BY name"
    with connected(tmp_path) as (desk, laptop):
        here = desk.database(tmp_path / "app.db")
        with here.migration(version=2):
            own_database.sql(here, PRODUCTS, convert)
        until(lambda: "from laptop once the application is upgraded there" in sync_status(desk).text)
        assert own_database.sql(here, prices) == []

        there = laptop.database(laptop.home.path / "app.db")
        with there.migration(version=2):
            own_database.sql(there, convert)
        until(lambda: own_database.sql(here, prices))
        assert own_database.sql(here, prices) == [("Tea", 300), ("Water", 0)]
        assert (desk.conflicts(), desk.notices(kind="unconverted")) == ([], [])
