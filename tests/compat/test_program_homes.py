"""Homes with a program's own database, whole files and deltas open whole, and sync with the release that wrote them."""

import pytest
from support.verbs import done
from support.whole_files import notes

from compat.builds import RELEASE_0_3_0, Device, live, sql
from compat.full_home import sync
from compat.program_home import COMMITS, TO_CENTS, VOTE, run_program
from compat.test_stored_data import ask, assert_reports

pytestmark = pytest.mark.slow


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


@pytest.mark.needs("git", "tar")
@pytest.mark.parametrize("commit", live(COMMITS))
def test_an_upgraded_program_syncs_with_one_on_the_release(commit, build_of, unpack, tmp_path):
    (conflict,) = unpack(f"program-{commit}")["conflicts"]
    desk, laptop = Device(tmp_path / "desk"), Device(tmp_path / "laptop", build_of(commit))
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
