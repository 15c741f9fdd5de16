"""The temporary copy of standard input is never in clear."""

import io
import json
import sys

import pytest

from meshnode.cli.main import main
from meshnode.home.spool import read_spool, write_spool

ROWS = b"id,v\n" + b"".join(b"%d,%s\n" % (n, b"MARKER" * 2000) for n in range(20))
IMPORT = ("import", "t", "-", "--create", "--key", "id", "--output", "json")


@pytest.mark.parametrize("flags", [(), ("--atomic",)])
def test_no_file_holds_the_input_while_it_is_read(tmp_path, monkeypatch, capsys, flags):
    home, stored = tmp_path / "home", []

    class Pipe(io.BytesIO):
        def read(self, size=-1):
            stored.extend(each.read_bytes() for each in home.iterdir() if each.is_file())
            return super().read(size)

    assert main(["--home", str(home), "init"]) == 0
    capsys.readouterr()
    monkeypatch.setattr(sys, "stdin", io.TextIOWrapper(Pipe(ROWS)))
    assert main(["--home", str(home), *IMPORT, *flags]) == 0
    assert json.loads(capsys.readouterr().out)["rows"] == 20
    assert {b"MARKER" in each for each in stored} == {False}


def test_the_copy_can_be_read_from_any_position():
    spool = io.BytesIO()
    content = read_spool(spool, write_spool(io.BytesIO(ROWS), spool))
    for position in (200_003, 17, 0):
        content.seek(position)
        assert content.read() == ROWS[position:]
