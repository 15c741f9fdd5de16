"""`adopt` warns about files that belong to a database and do not sync, and about a second tool that syncs it."""

import pytest
from support.working_copies import devices


def warnings_for(folder, value, files=()):
    (device,) = devices(folder, 1)
    device.path = folder / "library" / "index.db"
    device.path.parent.mkdir(exist_ok=True)
    for path in (device.path.parent / name for name in files):
        path.parent.mkdir(parents=True, exist_ok=True)
        path.touch()
    device.do("CREATE TABLE paper (id INTEGER PRIMARY KEY, place)")
    device.query("INSERT INTO paper VALUES (1, ?)", value.format(device.path.parent))
    return device.adopt().warnings


@pytest.mark.parametrize(
    "value",
    [
        "scans/2030/tax form.pdf",
        "scans\\2030",
        "{}/scans/2030/tax form.pdf",
        "tax form.pdf",
        "file://{}/scans/2030/tax%20form.pdf",
        "see <img src=cover.png>",
    ],
)
def test_a_column_that_names_nearby_files_is_reported(value, tmp_path):
    (warning,) = warnings_for(tmp_path, value, ["scans/2030/tax form.pdf", "media/cover.png"])
    assert warning.startswith("paper.place names files beside the database")


@pytest.mark.parametrize(
    "value",
    [
        "scans",
        "scans/missing.pdf",
        "index.db",
        "../library/scans",
        pytest.param("a/b\0", id="nul"),
        pytest.param("x/" * 3000, id="long"),
    ],
)
def test_other_text_is_not_reported(value, tmp_path):
    assert warnings_for(tmp_path, value, ["scans/tax.pdf"]) == []


@pytest.mark.parametrize(
    ("mark", "tool"), [(".stfolder/x", "Syncthing"), (".dropbox", "Dropbox"), (".sync_1a2b.db", "Nextcloud")]
)
def test_a_folder_that_another_tool_syncs_is_reported(mark, tool, tmp_path):
    (warning,) = warnings_for(tmp_path, "", [f"../{mark}"])
    assert (warning.startswith(tool), "ignore index.db" in warning) == (True, tool != "Dropbox")


def test_a_folder_is_recognized_by_its_name(tmp_path):
    (folder := tmp_path / "OneDrive - Example").mkdir()
    assert warnings_for(folder, "")[0].startswith("OneDrive seems to sync")


def test_the_settings_of_dropbox_do_not_make_a_home_synced(tmp_path):
    assert warnings_for(tmp_path, "", ["../.dropbox/info.json"]) == []
