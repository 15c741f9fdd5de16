"""Each application has its own home, which `--app` selects."""

import json
from pathlib import Path

import platformdirs
import pytest

from meshnode import BlockingNode, Home, Node, UsageError, app_home
from meshnode.cli.completion.words import completion_words
from meshnode.cli.main import main
from meshnode.limits import DEFAULT_PORT

LOCAL = {"listen": "127.0.0.1", "mdns_enabled": False}


@pytest.fixture(autouse=True)
def data_folder(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(platformdirs, "user_data_path", lambda name, appauthor: tmp_path / name)
    monkeypatch.setenv("MESHNODE_HOME", str(tmp_path / "from-environment"))


def test_two_apps_run_side_by_side_with_separate_rows(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("meshnode.home.directory.DEFAULT_PORT", DEFAULT_PORT)
    with BlockingNode.open(app="diary", **LOCAL) as diary:
        diary.add_table("notes", {"id": "TEXT"}, {})
    with BlockingNode.open(app="org.example.todo", **LOCAL) as todo, BlockingNode.open(app="diary", **LOCAL) as diary:
        assert [len(node.tables()) for node in (diary, todo)] == [1, 0]
        assert diary.home.path == app_home("diary") == tmp_path / "meshnode-apps" / "diary"
        for node in (diary, todo):
            assert node.status().port == Home(node.home.path).port != DEFAULT_PORT
    assert [each.name for each in tmp_path.iterdir()] == ["meshnode-apps"]


def test_the_default_home_stays(tmp_path: Path) -> None:
    assert Node.open().home.path == tmp_path / "from-environment"


@pytest.mark.parametrize(
    "name", ["", "..", "../x", "a/b", "a\\b", "Diary", "a b", "a\n", "-a", "a.", "nul", "a" * 65, 7]
)
def test_invalid_names_are_refused(name: str, capsys: pytest.CaptureFixture[str]) -> None:
    with pytest.raises(UsageError, match="invalid app name"):
        Node.open(app=name)
    if isinstance(name, str):
        assert main([f"--app={name}", "init"]) == 2
        assert "invalid app name" in capsys.readouterr().err


def test_app_and_home_exclude_each_other(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    with pytest.raises(UsageError, match="either `home` or `app`"):
        Node.open(tmp_path, app="diary")
    assert main(["--home", str(tmp_path), "status", "--app", "diary"]) == 2
    assert "use only one" in capsys.readouterr().err


def test_suggested_commands_name_the_app_and_values_stay_unchanged(capsys: pytest.CaptureFixture[str]) -> None:
    def run(*words: str, code: int = 0) -> str:
        assert main(["--app", "diary", *words]) == code
        return "".join(capsys.readouterr())

    assert "`meshnode --app diary init`" in run("status", code=1)
    assert "`meshnode --app diary up`" in run("init")
    assert "start it with `meshnode --app diary up`" in run("status")
    with BlockingNode.open(app="diary", **LOCAL) as node:
        node.add_table("notes", {"id": "TEXT"}, {"text": "TEXT"})
        written = node.put("notes", {"id": "n1"}, {"text": "run `meshnode up`"})
    assert "run `meshnode up`" in run("rows", "notes")
    assert "run `meshnode up`" in run("query", "SELECT text FROM notes")
    assert "run `meshnode up`" in run("history", "notes", "id=n1")
    for flag in ("--dry-run", "--yes"):  # the preview goes to standard output, or to standard error
        assert "run `meshnode up`" in run("revert", written.event_ids[0], flag)
    assert json.loads(run("status", "--output", "json"))["home"] == str(app_home("diary"))
    assert completion_words("tables", None, "diary") == ["notes"]
