"""Homes stay out of the folder that Windows deletes with the Microsoft Store's Python."""

from meshnode.home.app_home import app_home, app_name, platform_home
from meshnode.home.location import location_risk

PACKAGE = "PythonSoftwareFoundation.Python.3.13_qbz5n2kfra8p0"


def test_new_homes_avoid_app_data_and_survive_a_change_of_python(tmp_path, monkeypatch):
    monkeypatch.setattr("platformdirs.user_data_path", lambda name, **_: tmp_path / "AppData" / name)
    monkeypatch.setenv("HOME", str(tmp_path))
    monkeypatch.setenv("USERPROFILE", str(tmp_path))
    (old := tmp_path / "AppData/meshnode-apps/old").mkdir(parents=True)
    new = tmp_path / ".meshnode/meshnode-apps/new"

    monkeypatch.setattr("sys.base_prefix", rf"C:\Program Files\WindowsApps\{PACKAGE}")
    assert (app_home("old"), app_home("new"), platform_home()) == (old, new, tmp_path / ".meshnode/meshnode")
    assert app_name(new) == new.name
    new.mkdir(parents=True)

    monkeypatch.setattr("sys.base_prefix", r"C:\Python314")
    assert (app_home("old"), app_home("new"), platform_home()) == (old, new, tmp_path / "AppData/meshnode")


def test_a_redirected_home_is_a_risk(tmp_path):
    assert "uninstalled" in location_risk(tmp_path / "Packages" / PACKAGE / "LocalCache/Local/meshnode")
