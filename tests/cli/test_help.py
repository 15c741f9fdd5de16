"""The command registry, `--help` and the manual pages."""

import re
import shlex
import subprocess
from functools import cache
from pathlib import Path

import pytest
from support.command import meshnode
from support.nodes import loopback

from meshnode import Node
from meshnode.cli.commands.about import parser_of
from meshnode.cli.help.command_tree import Command, all_commands, build_command_tree
from meshnode.cli.help.formatter import filled
from meshnode.cli.help.manpages import write_pages
from meshnode.cli.help.reference import _EXAMPLES, ENVIRONMENT, EXITS, FILES, examples_of
from meshnode.cli.help.suggestions import SYNONYMS
from meshnode.cli.main import main, parsed
from meshnode.cli.registry import COMMANDS, commands_by_group


@cache
def commands() -> dict[str, Command]:
    return {each.name: each for each in all_commands(build_command_tree())}


NAMES = [name for name in commands() if name]


def test_every_command_function_is_registered() -> None:
    files = (Path(__file__).parents[2] / "meshnode/cli/commands").glob("*.py")
    pattern = r"def run_(\w+)\(options"
    found = [(name, file.stem) for file in files for name in re.findall(pattern, file.read_text(encoding="utf-8"))]
    assert sorted(found) == sorted((spec.name.replace("-", "_"), spec.module) for spec in COMMANDS)


def test_every_example_belongs_to_a_command() -> None:
    assert [line for spec in COMMANDS for line in examples_of(spec.name)] == [f"meshnode {each}" for each in _EXAMPLES]


@pytest.mark.parametrize("name", ["", *NAMES], ids=lambda name: name.replace(" ", "-") or "program")
def test_help_describes_every_argument_and_fits_the_terminal(name: str, monkeypatch: pytest.MonkeyPatch) -> None:
    command = commands()[name]
    dumb = [option.flags[-1] for option in command.options if not option.about]
    dumb += [argument.name for argument in command.arguments if not argument.about]
    assert dumb == []
    assert re.fullmatch(r"[A-Z`].*\.", command.description.strip().partition("\n\n")[0], re.DOTALL)
    for columns, widest in ((80, 80), (200, 100)):
        monkeypatch.setenv("COLUMNS", str(columns))
        text = parser_of(name.split()).format_help()
        whole = [example.strip() for example in examples_of(name)]
        assert [line for line in text.splitlines() if len(line) > widest and line.strip() not in whole] == []
        if columns == 80:
            assert [line for line in whole if len(line) + 2 > 80 and " > " not in line] == []
    assert name == "" or "example" in text
    assert ("exit codes:" in text) is (name in EXITS)


@pytest.mark.parametrize("name", NAMES, ids=lambda name: name.replace(" ", "-"))
def test_every_example_parses(name: str) -> None:
    assert examples_of(name)
    for line in examples_of(name):
        program, *arguments = shlex.split(re.split(" [<>] ", line)[0])
        run, _ = parsed(arguments)
        assert (program, arguments[: len(name.split())]) == ("meshnode", name.split())
        assert callable(run)


def test_help_placeholders_are_expanded() -> None:
    texts = [each.about for command in commands().values() for each in (*command.options, *command.arguments)]
    assert [text for text in texts if "%(" in text] == []


async def test_the_join_example_joins_a_mesh(tmp_path: Path) -> None:
    (example,) = examples_of("join")
    _, *arguments = shlex.split(example.removesuffix(" < invite.txt"))
    (tmp_path / "lap").mkdir(mode=0o700)
    (tmp_path / "lap" / "config.toml").write_text('listen = "127.0.0.1"\nmdns_enabled = false\n')
    async with Node(tmp_path / "desk", config=loopback()) as desk:
        joined = await meshnode(*arguments, home=tmp_path / "lap", stdin=(await desk.invite()).invite.encode())
        assert joined.code == 0, joined.err
        assert [peer.name for peer in await desk.peers()] == ["lap"]


def test_reference_tables_name_existing_commands() -> None:
    for table in (EXITS, FILES, ENVIRONMENT):
        assert set(table) <= set(commands())


def test_help_fits_one_screen_and_says_where_the_rest_is(
    capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("COLUMNS", "80")
    assert main(["help"]) == 0
    shown = capsys.readouterr().out
    assert len(shown.splitlines()) < 24
    assert max(map(len, shown.splitlines())) <= 80
    assert re.findall(r"(?m)^  (\S+)", shown) == [spec.name for spec in commands_by_group()["everyday commands"]]
    assert "`meshnode help --all`" in shown


def test_help_for_all_lists_every_command_and_option(capsys: pytest.CaptureFixture[str]) -> None:
    assert main(["help", "--all"]) == 0
    listed = set(re.findall(r"(?m)^  (\S+)", capsys.readouterr().out))
    assert listed >= {*(spec.name for spec in COMMANDS), "--version", "--passphrase-fd", "130", "MESHNODE_HOME"}


def test_adopt_leads_with_the_whole_file() -> None:
    assert examples_of("adopt")[0].endswith("--whole")
    assert re.search("whole.*rows", commands()["adopt"].about)


def test_help_leads_with_a_dozen_everyday_commands(capsys: pytest.CaptureFixture[str]) -> None:
    assert main(["help", "--all"]) == 0
    everyday, diagnostic = (part.splitlines() for part in capsys.readouterr().out.split("\n\n")[2:4])
    assert (everyday[0], len(everyday[1:])) == ("everyday commands:", 12)
    assert (diagnostic[1].split()[0], len(diagnostic[1:])) == ("doctor", 10)


@pytest.mark.parametrize(
    ("word", "meant"),
    [
        ("revoke", ["retire"]),
        ("devices", ["members"]),
        ("Device", ["members"]),
        ("undo", ["revert"]),
        ("remove", ["release", "rm", "retire"]),
        ("stauts", ["status"]),
        ("xyzzy", []),
    ],
)
def test_an_unknown_command_gets_suggestions(word: str, meant: list[str], capsys: pytest.CaptureFixture[str]) -> None:
    assert main([word]) == 2
    said = capsys.readouterr().err
    assert [spec.name for spec in COMMANDS if repr(spec.name) in said] == meant


def test_synonyms_lead_to_commands_and_hide_none() -> None:
    names = {spec.name for spec in COMMANDS}
    assert set(SYNONYMS) <= names
    assert names.isdisjoint(" ".join(SYNONYMS.values()).split())


def test_every_command_is_in_one_group() -> None:
    named = [spec.name for specs in commands_by_group().values() for spec in specs]
    assert sorted(named) == sorted({spec.name for spec in COMMANDS})


@pytest.mark.parametrize("name", ["", "up", "table add", "service install"], ids=lambda name: name.replace(" ", "-"))
def test_help_command_matches_the_help_flag(name: str, capsys: pytest.CaptureFixture[str]) -> None:
    assert main(["help", *name.split()]) == 0
    shown = capsys.readouterr().out
    with pytest.raises(SystemExit):
        main([*name.split(), "--help"])
    assert capsys.readouterr().out == shown
    assert shown.startswith(f"usage: meshnode {name}".strip())


@pytest.mark.parametrize(
    ("words", "says"),
    [(["tabel"], "'table'"), (["table", "ad"], "add, list, class"), (["up", "x"], "it has none")],
    ids=["no-verb", "no-verb-of-it", "none-at-all"],
)
async def test_unknown_command_gives_a_one_line_error(tmp_path: Path, words: list[str], says: str) -> None:
    asked = await meshnode("help", *words, home=tmp_path)
    assert (asked.code, asked.err.count("\n")) == (2, 1)
    assert says in asked.err.replace("class, list", "list, class")


def test_wrapping_preserves_paragraphs_and_lists() -> None:
    text = (
        "One two\nthree.\n\nList:\n  ab    one two three four\n  long line of words\n      deeper text that goes\nEnd."
    )
    assert filled(text, 20) == [
        *("One two three.", "", "List:"),
        *("  ab    one two", "        three four"),
        *("  long line of words",),
        *("      deeper text", "      that goes"),
        "End.",
    ]


# --- manual pages


@pytest.fixture(scope="module")
def pages(tmp_path_factory: pytest.TempPathFactory) -> Path:
    folder = tmp_path_factory.mktemp("man") / "man1"
    assert write_pages(folder) == len(COMMANDS) + 1
    return folder


@pytest.mark.needs("mandoc")
def test_manual_pages_pass_lint(pages: Path) -> None:
    files = sorted(map(str, pages.iterdir()))
    judged = subprocess.run(["mandoc", "-Tlint", "-Wwarning", *files], capture_output=True, text=True)
    assert judged.stdout + judged.stderr == ""


@pytest.mark.needs("mandoc")
def test_manual_pages_match_the_help(pages: Path) -> None:
    for verb, _, does, *_ in COMMANDS:
        file = str(pages / f"meshnode-{verb}.1")
        shown = subprocess.run(["mandoc", "-Tutf8", "-Owidth=1000", file], capture_output=True, text=True, check=True)
        text = re.sub(r".\x08", "", shown.stdout)
        assert f"meshnode-{verb} - {does}" in text
        for name in [name for name in commands() if name.split()[:1] == [verb]]:
            told = [option.about for option in commands()[name].options] + list(examples_of(name))
            told += [flag for option in commands()[name].options for flag in option.flags]
            assert [each for each in told if each.replace("…", "...") not in text] == [], name


async def test_unwritable_manual_pages_give_a_one_line_error(tmp_path: Path) -> None:
    (tmp_path / "file").write_text("")
    asked = await meshnode("help", "--man", str(tmp_path / "file"), home=tmp_path)
    assert (asked.code, asked.err.count("\n")) == (2, 1)
    both = await meshnode("help", "up", "--man", str(tmp_path), home=tmp_path)
    assert (both.code, "--man" in both.err) == (2, True)
