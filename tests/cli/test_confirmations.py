"""Commands that have no result confirm their success on a terminal, and stay silent in scripts."""

import sys

import pytest

from meshnode.cli.main import main

pytestmark = pytest.mark.slow


@pytest.mark.parametrize("is_terminal", [True, False])
def test_success_is_confirmed_only_on_a_terminal(tmp_path, capsys, monkeypatch, is_terminal):
    def said(command):
        assert main(["--home", str(tmp_path / "home"), *command.split()]) == 0
        return capsys.readouterr().out

    said("init")
    said("table add t --key id:TEXT --column v:TEXT")
    monkeypatch.setattr(sys.stdout, "isatty", lambda: is_terminal)
    lines = "Saved the row in t.\nDeleted the row from t.\nNothing is left to wait for.\n"
    assert "".join(map(said, ("put t id=1 v=x", "rm t id=1", "wait"))) == (lines if is_terminal else "")
