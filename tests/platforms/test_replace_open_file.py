"""Windows refuses to replace a file that another program has open."""

import pytest
from support.verbs import call, done

from meshnode.home.directory import Home
from meshnode.util import disk_sync

pytestmark = pytest.mark.windows


@pytest.fixture
def home(tmp_path):
    done(tmp_path / "home", "init")
    return Home(tmp_path / "home")


def test_settings_are_saved_once_the_reader_closes_them(home, monkeypatch):
    with home.config_path.open("rb") as reader:
        monkeypatch.setattr(disk_sync, "sleep", lambda _: reader.close())
        done(home.path, "config", "set", "name", "renamed")
        assert reader.closed
    assert home.reloaded().config.name == "renamed"


def test_a_backup_replaces_the_old_one_once_the_reader_closes_it(home, tmp_path, monkeypatch):
    backup = tmp_path / "backup"
    backup.write_bytes(b"old")
    with backup.open("rb") as reader:
        monkeypatch.setattr(disk_sync, "sleep", lambda _: reader.close())
        done(home.path, "backup", str(backup), "--force")
    assert backup.read_bytes() != b"old"


def test_a_file_that_stays_open_is_unchanged_and_the_error_says_why(home, monkeypatch):
    monkeypatch.setattr(disk_sync, "sleep", lambda _: None)
    before = home.config_path.read_bytes()
    with home.config_path.open("rb"):
        result = call(home.path, "config", "set", "name", "renamed")
    assert result.code != 0
    assert "another program has the file open" in result.err
    assert home.config_path.read_bytes() == before
    assert list(home.path.glob(".config.toml.*")) == []
