"""A sync folder that a release has written is read whole, and carries the unsent writes after the upgrade."""

import pytest
from support.verbs import done

from compat.builds import Device, until
from compat.folder_home import COMMITS
from compat.test_stored_data import ask

pytestmark = pytest.mark.slow


@pytest.mark.parametrize("commit", COMMITS)
def test_concurrent_edits_merge_or_conflict_alike_on_both_devices(commit, unpack, tmp_path):
    unpack(f"folder-{commit}")
    homes = tmp_path / "desk", tmp_path / "laptop"
    merged = {"id": "1", "title": "laptop", "stock": 13}
    for home in homes:  # `desk` first, so that it has only the files of the release to read
        done(home, "config", "set", "sync_folder", str(tmp_path / "shared"))
        with Device(home).running():
            until(lambda home=home: ask(home, "get", "items", "id=1") == merged, 30)
    (ours,), (theirs,) = (ask(home, "conflicts") for home in homes)
    assert ours["id"] == theirs["id"]
    assert {ours["ours"]["value"], ours["theirs"]["value"]} == {"desk", "laptop"}
