"""`meshnode bench`: output formats, files and argument validation."""

import json
from dataclasses import replace
from pathlib import Path

import pytest

from meshnode.bench import plan
from meshnode.cli.main import main

pytestmark = pytest.mark.slow


@pytest.fixture(autouse=True)
def _quick(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(plan, "QUICK", replace(plan.QUICK, apply_s=0.001, apply_events=300))


def test_json_and_svg_output(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    folder, picture = tmp_path / "new" / "disk", tmp_path / "growth.svg"
    assert main(["bench", "--only", "apply", "--json", "--dir", str(folder), "--svg", str(picture)]) == 0
    out, err = capsys.readouterr()
    assert out.count("\n") == 1
    assert json.loads(out)["ratios"]["apply_to_verify"] > 0
    assert err.split() == ["0.0", "s", "apply"]
    assert list(folder.iterdir()) == []
    assert picture.read_text().startswith("<svg ")


def test_table_and_jsonl_output(capsys: pytest.CaptureFixture[str]) -> None:
    assert main(["bench", "--only", "apply"]) == 0
    head, names, *rows = capsys.readouterr().out.splitlines()
    assert head.startswith("meshnode ")
    assert names.split() == ["group", "figure", "value", "unit", "note"]
    assert rows[-1].startswith("ratio")
    assert main(["--output", "jsonl", "bench", "--only", "apply"]) == 0
    assert [json.loads(line)["group"] for line in capsys.readouterr().out.splitlines()] == ["apply", "apply", "ratio"]


@pytest.mark.parametrize(
    ("words", "said"),
    [
        (("--only", "fast"), "scenario 'fast'"),
        (("--svg", "absent/growth.svg"), "existing folder"),
        (("--dir", "file"), "cannot create folder"),
    ],
)
def test_invalid_arguments_fail_before_measuring(
    words: tuple[str, ...],
    said: str,
    tmp_path: Path,
    monkeypatch: pytest.MonkeyPatch,
    capsys: pytest.CaptureFixture[str],
) -> None:
    monkeypatch.chdir(tmp_path)
    (tmp_path / "file").write_text("")
    assert main(["bench", *words]) == 2
    out, err = capsys.readouterr()
    assert out == ""
    assert said in err
    assert err.count("\n") == 1
