"""Shell completion of commands, options and names from the database, which must never be evaluated."""

from __future__ import annotations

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
from functools import cache
from pathlib import Path

import pytest
from support.command import TIMEOUT_S, meshnode
from support.working_copies import listed, sync, with_profile

from meshnode.cli.completion.scripts import CommandCompletion, entries, script
from meshnode.cli.completion.words import completion_words
from meshnode.cli.help.command_tree import build_command_tree
from meshnode.store.tables.completion_names import QUERIES, list_names

SHELLS = ("bash", "zsh", "fish")
INSTALLED_SHELLS = [pytest.param(shell, marks=pytest.mark.needs(shell)) for shell in SHELLS]
WAITING_S = 3.0  # below the five seconds that a blocked call would take
HOSTILE = "a $(touch PWNED)`touch PWNED`;touch PWNED & 'x' \"y\" \\ *"
# The stub answers completion queries and logs all other invocations.
PROGRAM = """\
#!{python}
import json, os, runpy, sys
if "--words" in sys.argv:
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


@cache
def known() -> dict[str, CommandCompletion]:
    """Return the completion entries of the command tree, by command name."""
    return {entry.name: entry for entry in entries(build_command_tree())}


@pytest.fixture
def folder(tmp_path: Path) -> Path:
    """A folder with the completion scripts and a stub `meshnode` program."""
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


def completed_by_bash(folder: Path, lines: Sequence[Sequence[str]]) -> list[list[str]]:
    """Return bash's completions for the last word of each line."""
    (folder / "script").write_text(script("bash"))
    ask = """\
source ./script
compopt() { COMPREPLY+=("$*"); }
while IFS= read -r -d '' line; do
    mapfile -d $'\\x1f' -t COMP_WORDS <<< "$line"
    COMP_WORDS[-1]=${COMP_WORDS[-1]%$'\\n'}
    COMP_CWORD=$((${#COMP_WORDS[@]} - 1))
    _meshnode meshnode "${COMP_WORDS[COMP_CWORD]}" ''
    (IFS=$'\\x1f'; printf '%s\\0' "${COMPREPLY[*]}")
done
"""
    told = "".join("\x1f".join(("meshnode", *line)) + "\0" for line in lines)
    ran = subprocess.run(
        ["bash", "-c", ask], input=told, cwd=folder, env=environment(folder), capture_output=True, text=True, check=True
    )
    assert ran.stderr == ""
    return [answer.split("\x1f") if answer else [] for answer in ran.stdout.split("\0")[:-1]]


@pytest.mark.needs("bash")
def test_bash_offers_every_command_and_option(folder: Path) -> None:
    names = list(known())
    lines = [[*name.split(), last] for name in names for last in ("", "-")]
    found = completed_by_bash(folder, lines)
    assert len(found) == 2 * len(names)
    for name, words, options in zip(names, found[::2], found[1::2], strict=True):
        verbs = [word for word, _ in known()[name].commands]
        assert [word for word in words if word in verbs] == verbs, name
        assert sorted(options) == sorted(flag for flag, _ in known()[name].options), name


@pytest.mark.needs("zsh")
def test_zsh_offers_every_command_and_option(folder: Path) -> None:
    (folder / "script").write_text(script("zsh"))
    names = "\n".join(known())
    ask = """\
compdef() { : }; source ./script
while IFS= read -r name; do
    _meshnode_of "$name" && print -r -- "$name|${(j: :)${verbs[@]%%:*}}|${(j: :)${flags[@]%%:*}}"
done
"""
    ran = subprocess.run(["zsh", "-f", "-c", ask], input=f"{names}\n", cwd=folder, capture_output=True, text=True)
    assert (ran.returncode, ran.stderr) == (0, "")
    assert ran.stdout.splitlines() == [
        f"{name}|{' '.join(word for word, _ in entry.commands)}|{' '.join(flag for flag, _ in entry.options)}"
        for name, entry in known().items()
    ]


@pytest.mark.needs("fish")
def test_fish_offers_every_command_and_option(folder: Path) -> None:
    (folder / "script").write_text(script("fish"))
    lines = "".join(f"meshnode {name} {last}".replace("  ", " ") + "\n" for name in known() for last in ("", "-"))
    ask = 'source ./script; while read -l line; echo "== $line"; complete -C "$line" | string split -f 1 \\t; end'
    ran = subprocess.run(
        ["fish", "--no-config", "-c", ask],
        input=lines,
        cwd=folder,
        env=environment(folder),
        capture_output=True,
        text=True,
    )
    assert (ran.returncode, ran.stderr) == (0, "")
    answers = [answer.splitlines()[1:] for answer in ran.stdout.split("== ")[1:]]
    for (name, entry), words, options in zip(known().items(), answers[::2], answers[1::2], strict=True):
        assert {word for word, _ in entry.commands} <= set(words), name
        assert sorted(options) == sorted(flag for flag, _ in entry.options), name


PARTIAL = {
    "ta": ["table"],
    "table ": ["add", "alter", "class", "list", "remove", "show"],
    "table add --cl": ["--class"],
    "table class x ": ["shared", "raw", "private"],
    "table add x --class r": ["raw"],
    "--output ": ["table", "json", "jsonl"],
    "--output = j": ["json", "jsonl"],
    "status --output j": ["json", "jsonl"],
    "role x ": ["authority", "member", "reader"],
    "config set max_": ["max_links"],
    "config set max_links ": [],
    "policy set replay": ["replay_budget_days"],
    "doctor wal d": ["database", "disk"],
    "invite a": ["approve"],
    "help serv": ["service"],
    "completion ": ["bash", "zsh", "fish"],
    "import notes ": ["-o default"],
    "demo --keep ": ["-o dirnames"],
    "put notes id = ": [],
    "no-such-verb ": [],
    "up --name --p": [],
}


@pytest.mark.needs("bash")
def test_candidates_depend_on_the_partial_line(folder: Path) -> None:
    found = completed_by_bash(folder, [line.split(" ") for line in PARTIAL])
    assert {line: sorted(words) for line, words in zip(PARTIAL, found, strict=True)} == {
        line: sorted(words) for line, words in PARTIAL.items()
    }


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


async def test_words_option_prints_the_candidates(home: Path) -> None:
    shown = await meshnode("completion", "--words", "tables", home=home)
    assert (shown.code, shown.out, shown.err) == (0, f"{HOSTILE}\nnotes\n", "")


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


def test_reading_candidates_imports_few_modules() -> None:
    code = (
        "import sys; from meshnode.cli.main import main;"
        "main(['--home', '/nowhere', 'completion', '--words', 'tables']);"
        "print(*{name.partition('.')[0] for name in sys.modules}, *sys.modules)"
    )
    loaded = set(
        subprocess.run([sys.executable, "-c", code], check=True, capture_output=True, text=True).stdout.split()
    )
    assert "sqlite3" in loaded
    assert not {"asyncio", "msgspec", "cbor2", "blake3", "nacl", "rich", "platformdirs", "subprocess"} & loaded
    assert len([name for name in loaded if name.startswith("meshnode.")]) < 20


# --- interactive shells


@pytest.mark.needs("setsid")
@pytest.mark.parametrize("shell", INSTALLED_SHELLS)
def test_peer_chosen_name_is_inserted_as_one_word_and_never_run(shell: str, folder: Path, home: Path) -> None:
    (folder / "script").write_text(script(shell))
    typed = [f"meshnode --home {home} status --outp\tjsonl\r", f"meshnode --home {home} get a\tlast\r"]
    called = as_typed(shell, folder, typed)
    assert called == [
        ["--home", str(home), "status", "--output", "jsonl"],
        ["--home", str(home), "get", HOSTILE, "last"],
    ]
    assert not list(folder.rglob("PWNED"))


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


@pytest.mark.slow
@pytest.mark.parametrize("shell", SHELLS)
async def test_command_prints_the_script(shell: str, tmp_path: Path) -> None:
    printed = await meshnode("completion", shell, home=tmp_path)
    assert (printed.code, printed.out) == (0, script(shell))


@pytest.mark.parametrize("shell", INSTALLED_SHELLS)
def test_script_has_valid_syntax(shell: str) -> None:
    assert not re.search("@[A-Z]+@", script(shell))
    subprocess.run([shell, "-n"], input=script(shell), text=True, check=True)


async def test_missing_shell_lists_the_choices(tmp_path: Path) -> None:
    asked = await meshnode("completion", home=tmp_path)
    assert (asked.code, "bash, zsh, fish" in asked.err) == (2, True)


def test_an_application_name_is_not_completed_as_a_table() -> None:
    assert "'--app tables'" not in script("bash")
