"""Helpers for the tests of encrypted homes that use `node.database`."""

import os
import subprocess
import sys
from pathlib import Path

from meshnode import BlockingNode, Home
from support.own_database import sql

MARK = "marked-text"  # in every value
NOTES = "CREATE TABLE IF NOT EXISTS notes (id INTEGER PRIMARY KEY, text TEXT)"
_TIMEOUT_S = 90


def open_node(home, *, encrypt=False, passphrase=None, invite=""):
    home = Home(home, encrypt=encrypt, passphrase=passphrase)
    return BlockingNode.open(home, invite=invite, listen="127.0.0.1", mdns_enabled=False)


def write_notes(db, *texts):
    with db.migration():
        sql(db, NOTES)
    sql(db, *(f"INSERT INTO notes (text) VALUES ('{MARK} {each}')" for each in texts))


def notes(db):
    return [row["text"] for row in db.query("SELECT text FROM notes ORDER BY text")]


def files_with_mark(folder):
    """Search every byte, in another process: closing a file here would drop SQLite's locks on it."""
    program = (
        "import sys, pathlib\n"
        "for each in pathlib.Path(sys.argv[1]).rglob('*'):\n"
        f"    if each.is_file() and b'{MARK}' in each.read_bytes(): print(each)"
    )
    done = run_program(program, folder)
    assert done.returncode == 0, done.stderr
    return done.stdout.splitlines()


def run_program(text, *arguments, env=None):
    return _python("-c", text, *arguments, env=env)


def command(home, *arguments, stdin=""):
    """Run a command in a new process, which knows no key yet."""
    return _python("-m", "meshnode", "--home", home, *arguments, stdin=stdin)


def _python(*arguments, stdin="", env=None):
    env = os.environ | {"PYTHONPATH": str(Path(__file__).parents[1])} | (env or {})
    line = [sys.executable, *arguments]
    return subprocess.run(line, input=stdin, env=env, capture_output=True, text=True, timeout=_TIMEOUT_S, check=False)
