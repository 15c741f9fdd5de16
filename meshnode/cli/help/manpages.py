"""Generates man(7) pages from the `--help` texts.

argparse-manpage has no wheel, so depending on it would break an installation that is offline or takes only wheels.
"""

import textwrap
from collections.abc import Iterator
from pathlib import Path

from meshnode import __version__
from meshnode.cli.help.command_tree import Argument, Command, Option, build_command_tree
from meshnode.cli.help.reference import ENVIRONMENT, EXITS, FILES, examples_of
from meshnode.cli.registry import commands_by_group
from meshnode.errors import ConfigError, reason_of

SECTION = "1"
DATED = "2026-12-01"  # the release date, fixed so that builds are reproducible
_LINE = 60  # source line width before escaping


def write_pages(folder: Path) -> int:
    """Write all pages and return their number."""
    root = build_command_tree()
    try:
        folder.mkdir(parents=True, exist_ok=True)
        for command in (root, *root.commands):
            (folder / f"{page_name(command)}.{SECTION}").write_text(page(command, root), encoding="utf-8")
    except OSError as error:
        raise ConfigError(f"cannot write manual pages to {folder}: {reason_of(error)}") from error
    return 1 + len(root.commands)


def page_name(command: Command) -> str:
    """Return `meshnode` or `meshnode-COMMAND`."""
    return "-".join(("meshnode", *command.words[:1]))


def page(command: Command, root: Command) -> str:
    """Render the page of a command, including its subcommands.

    The command without `words` is `meshnode` itself. Its page only lists the others, which have their own pages.
    """
    name = page_name(command)
    about = "a peer-to-peer mesh node: plain SQLite tables that sync" if not command.words else command.about
    lines = [
        f'.TH {name.upper()} {SECTION} "{DATED}" "meshnode {__version__}" "meshnode manual"',
        ".SH NAME",
        f"{_escape(name)} \\- {_escape(about)}",
        ".SH SYNOPSIS",
        *_synopsis(command),
        ".SH DESCRIPTION",
        *_paragraphs(command.description),
    ]
    if not command.words:
        for title, specs in commands_by_group().items():
            lines += [f".SS {_escape(title.capitalize())}"]
            for spec in specs:
                lines += _entry(f"\\fBmeshnode\\-{_escape(spec.name)}\\fR(1)", spec.summary)
    lines += _arguments_section(command)
    # Subcommands such as `table add` have no page of their own.
    for sub in command.commands if command.words else ():
        lines += [f'.SH "{_escape(sub.name.upper())}"', *_synopsis(sub), *_paragraphs(sub.description, first=False)]
        lines += _arguments_section(sub)
    shared = [option for option in command.options if option.shared]
    lines += [".SH GLOBAL OPTIONS", *(line for option in shared for line in _option(option))]
    lines += _notes(command)
    others = [page_name(each) for each in root.commands] if not command.words else ["meshnode"]
    lines += [".SH SEE ALSO", ",\n".join(f"\\fB{_escape(other)}\\fR(1)" for other in others)]
    return "\n".join(lines) + "\n"


def _synopsis(command: Command) -> list[str]:
    name, rest = " ".join(("meshnode", *command.words)), command.usage
    if not command.words:  # the top-level page
        return ["\\fBmeshnode\\fR [\\fB\\-\\-home\\fR \\fIDIR\\fR] \\fICOMMAND\\fR ..."]
    return [f"\\fB{_escape(name)}\\fR {_escape(rest.removeprefix(name).strip())}".rstrip()]


def _arguments_section(command: Command) -> list[str]:
    """Render the arguments and the non-global options."""
    shown = [line for argument in command.arguments for line in _argument(argument)]
    shown += [line for option in command.options if not option.shared for line in _option(option)]
    return [".SS Arguments and options", *shown] if shown else []


def _notes(command: Command) -> Iterator[str]:
    """Render exit codes, files, variables and examples, including those of subcommands."""
    subcommands = command.commands if command.words else ()  # the program's commands have their own pages
    for title, table in (("EXIT STATUS", EXITS), ("FILES", FILES), ("ENVIRONMENT", ENVIRONMENT)):
        entries = []
        for each in (command, *subcommands):
            suffix = "" if each is command else f" ({each.name})"
            for name, what in table.get(each.name, {}).items():
                entries += _entry(f"\\fB{_escape(str(name))}\\fR", f"{what}{suffix}")
        if entries:
            yield f".SH {title}"
            yield from entries
    if command.notes and command.words:
        yield ".SH NOTES"
        yield from _paragraphs(command.notes)
    if examples := examples_of(command.name):
        yield from (".SH EXAMPLES", ".nf", *(_escape(line) for line in examples), ".fi")


def _argument(argument: Argument) -> list[str]:
    return _entry(f"\\fI{_escape(argument.name)}\\fR", argument.about)


def _option(option: Option) -> list[str]:
    flags = ", ".join(f"\\fB{_escape(flag)}\\fR" for flag in option.flags)
    return _entry(flags + ("" if option.value is None else f" \\fI{_escape(option.value)}\\fR"), option.about)


def _entry(term: str, text: str) -> list[str]:
    return [".TP", term, *_filled(text)]


def _paragraphs(text: str, *, first: bool = True) -> list[str]:
    """Render paragraphs, leaving indented lines verbatim. `first` means that they directly follow a heading."""
    lines: list[str] = []
    for number, paragraph in enumerate(text.strip().split("\n\n")):
        lines += [".PP"] if number or not first else []
        plain = [line for line in paragraph.split("\n") if not line.startswith(" ")]
        listed = [line for line in paragraph.split("\n") if line.startswith(" ")]
        lines += _filled(" ".join(plain))
        lines += [".nf", *(_escape(line) for line in listed), ".fi"] if listed else []
    return lines


def _filled(text: str) -> list[str]:
    lines = textwrap.wrap(" ".join(text.split()), _LINE, break_long_words=False, break_on_hyphens=False)
    return [_escape(line) for line in lines]


def _escape(text: str) -> str:
    """Escape text for roff, so that no line starts a request and hyphens can be copied."""
    escaped = (
        text.replace("\\", "\\e").replace("-", "\\-").replace("'", "\\(aq").replace("`", "\\(ga").replace("…", "...")
    )
    return f"\\&{escaped}" if escaped.startswith((".", "\\(aq")) else escaped
