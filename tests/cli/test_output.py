"""Output escapes terminal control characters and bidirectional overrides."""

import json
import sys
import unicodedata

import pytest
from rich.cells import cell_len

from meshnode.cli.output import TableRows, json_line, print_labelled, print_table, printable

STEERING = [chr(each) for each in (*range(0x20), *range(0x7F, 0xA0), 0x061C, 0x200E, *range(0x2028, 0x202F), 0x2066)]


def test_control_characters_are_escaped_in_tables_and_json() -> None:
    for each in STEERING:
        assert each not in printable(each)
        assert each not in json_line({each: [each]})
        assert json.loads(json_line({each: [each]})) == {each: [each]}, "and JSON is read back as it was"
    kept = "é 日本 👩‍💻 \u0301"
    assert printable(kept) == kept
    assert json.loads(json_line(kept)) == kept
    assert all(unicodedata.category(each) in ("Cc", "Cf", "Zl", "Zp") for each in STEERING)


def on_terminal(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("COLUMNS", "80")
    monkeypatch.setattr(sys.stdout, "isatty", lambda: True)


@pytest.mark.parametrize("columns", [1, 4, 6, 7, 12])
def test_a_table_fits_the_terminal_and_splits_no_word(
    monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str], columns: int
) -> None:
    on_terminal(monkeypatch)
    row = {f"id{at}": f"{at:08x}" for at in range(columns)} | {"text": "日本 [red]a long[/red] note " * 5, "none": ""}
    print_table([row, row])
    out = capsys.readouterr().out
    assert max(map(cell_len, out.splitlines())) <= 80
    for word in " ".join(row.values()).split():
        assert out.split().count(word) == 2 * " ".join(row.values()).split().count(word)
    assert ("─" in out) == (columns <= 6), "records replace a table that cannot fit"


def test_labelled_text_stays_in_its_column(monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]) -> None:
    on_terminal(monkeypatch)
    print_labelled("warn  disk  ", "word " * 20)
    assert capsys.readouterr().out.splitlines() == ["warn  disk " + " word" * 13, " " * 11 + " word" * 7]


def test_a_stream_adapts_to_wider_rows(monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]) -> None:
    on_terminal(monkeypatch)
    rows = TableRows()
    for number, text in enumerate(["ab", "c", "wider", "x" * 100]):
        rows.add([{"n": number, "v": text}])
    assert capsys.readouterr().out.splitlines() == [
        *["n  v", "─  ──", "0  ab", "1  c"],
        *["n  v", "─  ─────", "2  wider"],
        *["", "n   3", f"v   {'x' * 76}", f"    {'x' * 24}"],
    ]


def test_a_pipe_gets_one_line_per_row(capsys: pytest.CaptureFixture[str]) -> None:
    print_table([{"id": 1, "text": "word " * 40 + "end"}, {"id": 2}])
    assert capsys.readouterr().out.splitlines() == ["id  text", "1   " + "word " * 40 + "end", "2"]


def test_one_large_value_does_not_lengthen_other_piped_lines(capsys) -> None:
    print_table([{"text": "x" * 100_000, "id": 1}, {"text": "y", "id": 2}])
    _, large, small = capsys.readouterr().out.splitlines()
    assert large.split() == ["x" * 100_000, "1"]
    assert small.split() == ["y", "2"]
    assert len(small) < 2000
