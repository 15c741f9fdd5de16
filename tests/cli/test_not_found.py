"""Naming something that does not exist gives exit code 1 and a one-line error (docs/reference/scripting.md)."""

from pathlib import Path

import pytest

from meshnode.cli.main import main
from meshnode.cli.registry import COMMANDS

ID = "0" * 32
LINES: dict[str, tuple[str, ...]] = {  # one entry for every command that takes a name
    "table": ("class nope private",),
    "adopt": ("absent.db", "app.db --table nope"),
    "release": ("absent.db",),
    "put": ("nope id=1", "notes id=1 nope=1"),
    "get": ("nope id=1", "notes id=1", "notes nope=1", "notes id=1 --explain"),
    "rm": ("nope id=1", "notes id=1", "notes nope=1"),
    "attachment": (
        "add nope n id=1 --file there.csv",
        "add notes nope id=1 --file there.csv",
        "add notes n id=1 --file absent",
        "get notes n id=1 --file out",
        "fetch nope n id=1",
    ),
    "rows": ("nope",),
    "history": ("nope id=1", "notes id=1", "notes nope=1"),
    "revert": ("nope --to 2026-01-01 --yes", "notes --to 2026-01-01 --by nope --yes"),
    "evict": ("nope --before 2026-01-01",),
    "rehydrate": ("nope",),
    "compact": ("nope",),
    "forget": ("nope id=1", "notes nope=1", "notes id=1 --undo"),
    "import": ("nope there.csv", "notes absent.csv"),
    "export": ("nope out.csv",),
    "conflicts": ("--table nope", f"resolve {ID} --prefer own", f"acknowledge {ID}"),
    "watch": ("nope",),
    "events": ("--table nope", "--site nope"),
    "export-events": ("out --for nope",),
    "import-events": ("absent",),
    "notices": ("acknowledge 999",),
    "role": ("nope member",),
    "retire": ("nope --yes", "own --yes --recovery absent"),
    "sync-state": ("--peer nope",),
    "frontier": ("--peer nope",),
    "request-sync": ("nope", "--table nope"),
    "digest": ("nope",),
    "invite": ("approve nope", f"withdraw {'00' * 8}"),
    "config": ("apply absent", "check absent"),
    "identity": ("import absent --home new",),
    "backup": ("out --home absent",),
    "clock": ("--repair --yes --recovery absent",),
    "restore": ("absent", "absent --dry-run"),
    "conform": ("absent",),
}
NAMES_NOTHING = frozenset(("init", "up", "discover", "policy", "peers", "members", "vouch", "leave", "status")) | {
    *("clock", "query", "stop"),
    *("bench", "doctor", "metrics", "wait", "check", "demo", "nearby", "dashboard", "service", "completion", "help"),
}
NEEDS_OTHERS = frozenset({"join", "pair", "verify"})  # these need the network or a running node


def test_every_command_is_covered() -> None:
    assert {spec.name for spec in COMMANDS} == LINES.keys() | NAMES_NOTHING | NEEDS_OTHERS


@pytest.mark.slow
def test_missing_item_exits_1(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    def said(*words: str) -> tuple[int, str, str]:
        return main(["--home", str(tmp_path / "n"), *words]), *capsys.readouterr()

    for line in ("get notes id=1", "put notes id=1", "status", "check --repair"):
        code, out, err = said(*line.split())
        assert (code, out, "no node in" in err) == (1, "", True), (line, err)
    assert said("init", "--name", "own")[0] == 0
    assert said("table", "add", "notes", "--key", "id:TEXT", "--column", "n:INTEGER")[0] == 0
    monkeypatch.chdir(tmp_path)
    (tmp_path / "there.csv").write_text("id,n\na,1\n")
    wrong = []
    for verb, lines in LINES.items():
        for line in lines:
            code, out, err = said(verb, *line.split())
            if code != 1 or out or not err.startswith("meshnode: ") or err.count("\n") != 1:
                wrong.append((verb, line, code, err))
    assert wrong == []
