"""Homes and adopted files on paths that are hard to write as a SQLite URI."""

import os
import sqlite3
from contextlib import closing
from pathlib import Path

import pytest
from support.verbs import done

from meshnode import open_database
from meshnode.cli.completion.words import completion_words


@pytest.fixture(
    params=[
        "punctuation",
        pytest.param("extended", marks=pytest.mark.windows),
        pytest.param("unc", marks=pytest.mark.windows),
        pytest.param("extended-unc", marks=pytest.mark.windows),
    ]
)
def folder(request, tmp_path):
    if request.param == "punctuation":
        path = tmp_path / "é %41#&mode=x"
        path.mkdir()
        return path
    if request.param == "extended":
        return Path(rf"\\?\{tmp_path}")
    share = rf"localhost\{tmp_path.drive[0]}$"  # the drive's administrative share
    prefix = "\\\\" if request.param == "unc" else "\\\\?\\UNC\\"
    return Path(prefix + share + os.path.splitdrive(tmp_path)[1])


def test_a_home_can_be_written_and_read(folder):
    home = folder / "home"
    done(home, "init")
    done(home, "table", "add", "notes", "--key", "id:TEXT", "--column", "title:TEXT")
    done(home, "put", "notes", "id=n1", "title=Milk")
    assert "Milk" in done(home, "rows", "notes").out
    assert completion_words("tables", str(home)) == ["notes"]
    with closing(open_database(home, read_only=True)) as db:
        assert db.execute("SELECT title FROM notes").fetchall() == [("Milk",)]


def test_a_file_can_be_adopted(folder, tmp_path):
    home, file = tmp_path / "home", folder / "app.db"
    with closing(sqlite3.connect(file)) as db:
        db.executescript(
            "CREATE TABLE notes (id TEXT PRIMARY KEY, title TEXT); INSERT INTO notes VALUES ('n1', 'Milk')"
        )
    done(home, "init")
    done(home, "adopt", str(file), "--rows")
    done(home, "put", "notes", "id=n2", "title=Tea")
    assert "Milk" in done(home, "rows", "notes").out
    with closing(sqlite3.connect(file)) as db:
        assert db.execute("SELECT title FROM notes ORDER BY id").fetchall() == [("Milk",), ("Tea",)]
