"""Shell completion of commands, options and names from the database, which must never be evaluated."""

import json
import os
import pty
import re
import select
import shutil
import sqlite3
import subprocess
import sys
import time
import tty
from collections.abc import Sequence
from contextlib import closing
from pathlib import Path

import pytest
from support.command import TIMEOUT_S, meshnode
from support.working_copies import listed, sync, with_profile

from meshnode.cli.completion.words import completion_words
from meshnode.cli.registry import COMMANDS
from meshnode.store.tables.completion_names import QUERIES, list_names

SHELLS = ("bash", "zsh", "fish")
INSTALLED_SHELLS = [pytest.param(shell, marks=pytest.mark.needs(shell)) for shell in SHELLS]
WAITING_S = 3.0  # below the five seconds that a blocked call would take
HOSTILE = "a $(touch PWNED)`touch PWNED`;touch PWNED & 'x' \"y\" \\ *"
# The stub answers completion queries and logs all other invocations.
PROGRAM = """\
#!{python}
import json, os, runpy, sys
if "_ARGCOMPLETE" in os.environ:
    os.environ.pop("PYTHONSTARTUP", None)
    runpy.run_module("meshnode", run_name="__main__", alter_sys=True)
open("called", "w").write(json.dumps(sys.argv[1:]))
print("RA" + "N")
"""
START = {
    "bash": ["bash", "--norc", "--noprofile", "-i"],
    "zsh": ["zsh", "-f", "-i"],
    "fish": ["fish", "--no-config", "-i"],
}
PREPARE = {
    "bash": "PS1='rea''dy>'; source ./script",
    "zsh": "PS1='rea''dy>'; autoload -U compinit; compinit -D -u; source ./script",
    "fish": "function fish_prompt; echo -n rea; echo -n 'dy>'; end; source ./script",
}


@pytest.fixture
def folder(tmp_path: Path) -> Path:
    """A folder with a stub `meshnode` program."""
    (tmp_path / "bin").mkdir()
    (tmp_path / "bin" / "meshnode").write_text(PROGRAM.format(python=sys.executable))
    (tmp_path / "bin" / "meshnode").chmod(0o755)
    return tmp_path


def environment(folder: Path) -> dict[str, str]:
    inherited = {name: value for name, value in os.environ.items() if name != "MESHNODE_HOME"}
    path = f"{folder / 'bin'}:{os.environ['PATH']}"
    return {**inherited, "PATH": path, "HOME": str(folder), "TERM": "dumb", "LC_ALL": "C.UTF-8", "PYTHONPATH": source()}


def source() -> str:
    return str(Path(__file__).parents[2])


# --- commands and options


def request(line: str, answer: Path) -> dict[str, str]:
    """Return the variables with which a shell asks for the candidates that continue a line."""
    line = f"meshnode {line}"
    asking = {"_ARGCOMPLETE": "1", "COMP_LINE": line, "COMP_POINT": str(len(line))}
    return asking | {"_ARGCOMPLETE_IFS": "\n", "_ARGCOMPLETE_STDOUT_FILENAME": str(answer)}


async def offered(line: str, folder: Path) -> list[str]:
    asked = await meshnode(home=folder, env=request(line, folder / "answer"))
    assert (asked.code, asked.err) == (0, "")
    return sorted(word.rstrip() for word in (folder / "answer").read_text().splitlines())


PARTIAL = {
    "": [spec.name for spec in COMMANDS],
    "ta": ["table"],
    "table ": ["add", "alter", "class", "list", "remove", "show"],
    "table add --cl": ["--class"],
    "table class x ": ["shared", "raw", "private"],
    "table add x --class r": ["raw"],
    "--output ": ["table", "json", "jsonl"],
    "--output=j": ["--output=json", "--output=jsonl"],
    "status --output j": ["json", "jsonl"],
    "role x ": ["authority", "member", "reader"],
    "config set max_": ["max_links"],
    "config set max_links ": [],
    "policy set replay": ["replay_budget_days"],
    "doctor wal d": ["database", "disk"],
    "invite a": ["approve"],
    "help serv": ["service"],
    "completion ": ["bash", "zsh", "fish"],
    "put notes id=": [],
    "up --name ": [],
    "--app ../invalid get ": [],
}


@pytest.mark.slow
async def test_candidates_depend_on_the_partial_line(tmp_path: Path) -> None:
    found = {line: await offered(line, tmp_path) for line in PARTIAL}
    assert found == {line: sorted(words) for line, words in PARTIAL.items()}


@pytest.mark.needs("bash")
async def test_files_and_folders_are_offered(tmp_path: Path) -> None:
    (tmp_path / "rows.csv").touch()
    (tmp_path / "reports").mkdir()
    assert await offered(f"import notes {tmp_path}/r", tmp_path) == [f"{tmp_path}/reports/", f"{tmp_path}/rows.csv"]
    assert await offered(f"demo --keep {tmp_path}/r", tmp_path) == [f"{tmp_path}/reports/"]


# --- names from the database


@pytest.fixture
async def home(tmp_path: Path) -> Path:
    path = tmp_path / "n"
    assert (await meshnode("init", "--name", "desk", home=path)).code == 0
    for name in ("notes", HOSTILE):
        assert (await meshnode("table", "add", name, "--key", "id:TEXT", home=path)).code == 0
    return path


def test_reading_candidates_has_no_side_effects(home: Path) -> None:
    before = sorted((path.name, path.stat().st_mtime_ns) for path in home.iterdir())
    assert completion_words("tables", str(home)) == [HOSTILE, "notes"]
    assert completion_words("members", str(home)) == ["desk"]
    assert (completion_words("conflicts", str(home)), completion_words("notices", str(home))) == ([], [])
    assert sorted((path.name, path.stat().st_mtime_ns) for path in home.iterdir()) == before
    (home / "elsewhere").mkdir()
    for file in home.glob("meshnode.db*"):
        shutil.move(file, home / "elsewhere")
    (home / "config.toml").write_text('database = "elsewhere/meshnode.db"\n')
    assert completion_words("tables", str(home)) == [HOSTILE, "notes"]


def test_an_adopted_table_is_offered_by_its_plain_name(tmp_path: Path) -> None:
    a, _ = with_profile(tmp_path, "CREATE TABLE notes (id INTEGER PRIMARY KEY, title)", None)
    with closing(sqlite3.connect(a.bench.path)) as connection:
        assert list_names(connection, "tables") == ["notes"]


def test_open_conflicts_of_an_adopted_file_are_offered(tmp_path: Path) -> None:
    schema = "CREATE TABLE t (id TEXT PRIMARY KEY, name UNIQUE, price)"
    a, b = with_profile(tmp_path, schema, None, "INSERT INTO t VALUES ('x', 'x', 0)")
    for device in (a, b):
        device.do(f"UPDATE t SET price = {device.number}")
        device.do(f"INSERT INTO t VALUES ({device.number}, 'same', {device.number})")
    sync(a, b)
    with closing(sqlite3.connect(a.bench.path)) as connection:
        conflicts = listed([a])
        assert len(conflicts) == 2
        assert set(list_names(connection, "conflicts")) == {each.id.hex()[:8] for each in conflicts}
        for conflict in conflicts:
            a.resolve(conflict, first=True)
        assert list_names(connection, "conflicts") == []


async def test_names_come_from_the_home_on_the_line(home: Path, tmp_path: Path) -> None:
    assert await offered(f"--home {home} get n", tmp_path) == ["notes"]
    assert await offered(f"table show --home {home} n", tmp_path) == ["notes"]
    assert await offered(f"retire --home={home} ", tmp_path) == ["desk"]
    assert await offered(f"--home {home} pair ", tmp_path) == []
    assert await offered(f"--home {home} get --app ", tmp_path) == []


@pytest.mark.parametrize("kind", [*QUERIES, "nonsense"])
@pytest.mark.parametrize("content", [None, b"", b"SQLite format 3\x00" + b"x" * 5000, b"\x91" * 5000], ids=range(4))
def test_unreadable_database_gives_no_candidates(tmp_path: Path, kind: str, content: bytes | None) -> None:
    if content is not None:
        (tmp_path / "meshnode.db").write_bytes(content)
    (tmp_path / "config.toml").write_text("database = [" if content == b"" else "")
    assert completion_words(kind, str(tmp_path)) == []
    assert not [path for path in tmp_path.iterdir() if path.name not in ("meshnode.db", "config.toml")]


def test_a_locked_database_is_not_waited_for(home: Path) -> None:
    with closing(sqlite3.connect(home / "meshnode.db", isolation_level=None)) as other:
        other.execute("PRAGMA locking_mode = EXCLUSIVE")
        other.execute("BEGIN EXCLUSIVE")
        other.execute("UPDATE meshnode_meta SET value = value")
        asked = time.monotonic()
        assert completion_words("tables", str(home)) == []
        assert time.monotonic() - asked < WAITING_S


def test_only_the_typed_command_is_imported(tmp_path: Path) -> None:
    ran = subprocess.run(
        [sys.executable, "-v", "-m", "meshnode"],
        env=environment(tmp_path) | request("get ", tmp_path / "answer"),
        check=True,
        capture_output=True,
        text=True,
    )
    assert re.findall(r"import 'meshnode\.cli\.commands\.(\w+)'", ran.stderr) == ["rows"]


# --- interactive shells


@pytest.mark.needs("setsid")
@pytest.mark.parametrize("shell", INSTALLED_SHELLS)
async def test_peer_chosen_name_is_inserted_as_one_word_and_never_run(shell: str, folder: Path, home: Path) -> None:
    (folder / "script").write_text((await meshnode("completion", shell, home=home)).out)
    typed = [f"meshnode --home {home} status --outp\tjsonl\r", f"meshnode --home {home} get a\tlast\r"]
    typed.append("meshnode config set mdns_e\tfalse\r")
    called = as_typed(shell, folder, typed)
    assert called == [
        ["--home", str(home), "status", "--output", "jsonl"],
        ["--home", str(home), "get", HOSTILE, "last"],
        ["config", "set", "mdns_enabled", "false"],
    ]
    assert not (folder / "PWNED").exists()


def as_typed(shell: str, folder: Path, lines: Sequence[str]) -> list[list[str]]:
    """Type lines into an interactive shell and return the resulting invocations."""
    ours, theirs = pty.openpty()
    tty.setraw(ours)
    process = subprocess.Popen(
        ["setsid", "--ctty", *START[shell]],
        stdin=theirs,
        stdout=theirs,
        stderr=theirs,
        cwd=folder,
        env=environment(folder),
    )
    os.close(theirs)
    called = []
    try:
        os.write(ours, f"{PREPARE[shell]}\r".encode())
        shown(ours, b"ready>")
        for line in lines:
            os.write(ours, line.encode())
            shown(ours, b"RAN")
            called.append(json.loads((folder / "called").read_text()))
    finally:
        process.kill()
        process.wait()
        os.close(ours)
    return called


def shown(terminal: int, wanted: bytes) -> None:
    """Read the shell's output until the given text appears."""
    text = b""
    while wanted not in text:
        assert select.select([terminal], [], [], TIMEOUT_S)[0], text.decode(errors="replace")
        text += os.read(terminal, 4096)


@pytest.mark.needs("sh", *SHELLS)
def test_the_manual_puts_each_script_where_its_shell_finds_it(folder: Path) -> None:
    blocks = re.findall(
        r"```sh\n(.*?)```", (Path(source()) / "docs/reference/scripting.md").read_text(encoding="utf-8"), re.DOTALL
    )
    (block,) = [block for block in blocks if "meshnode completion" in block]
    (folder / "bin" / "meshnode").write_text(f'#!/bin/sh\nexec {sys.executable} -m meshnode "$@"\n')
    for shell, line in [
        ("sh", block),
        ("bash", "source ~/.local/share/bash-completion/completions/meshnode; complete -p meshnode"),
        ("bash", "source <(meshnode completion bash); complete -p meshnode"),
        ("zsh", "fpath+=(~/.zfunc); autoload -U compinit; compinit -D -u; [[ $_comps[meshnode] == _meshnode ]]"),
        ("fish", "test (complete -C 'meshnode tab' | string split -f 1 \\t) = table"),
    ]:
        ran = subprocess.run([shell, "-c", line], cwd=folder, env=environment(folder), capture_output=True, text=True)
        assert (ran.returncode, ran.stderr) == (0, ""), (shell, line)


async def test_missing_shell_lists_the_choices(tmp_path: Path) -> None:
    asked = await meshnode("completion", home=tmp_path)
    assert (asked.code, "bash, zsh, fish" in asked.err) == (2, True)
