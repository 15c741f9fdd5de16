"""Formats `--help`: command groups, exit codes, files, environment variables and examples.

Imported only for help, manual pages and completion, to keep startup fast.
"""

import argparse
import re
import textwrap
from collections.abc import Iterable, Mapping

from meshnode.cli.help.reference import ENVIRONMENT, EXITS, FILES, examples_of
from meshnode.cli.registry import COMMANDS, commands_by_group

PROGRAM = "meshnode"
MAX_WIDTH = 100  # columns; longer lines are hard to read
GLOBAL = ("home", "app", "output", "passphrase_fd", "help")  # omitted from usage lines
_ENTRY = 2  # indentation of a list entry
_MORE = "`meshnode help --all` lists every command, global option and exit code."
_HANGING = re.compile(r" *(\S+ {2,})?")


class Paragraphs(argparse.HelpFormatter):
    """A formatter that preserves paragraphs and indented lines, and never wraps at a hyphen."""

    def __init__(self, prog: str) -> None:
        super().__init__(prog, max_help_position=26)
        self._width = min(self._width, MAX_WIDTH)

    def add_usage(
        self,
        usage: str | None,
        actions: Iterable[argparse.Action],
        groups: Iterable[argparse._MutuallyExclusiveGroup],
        prefix: str | None = None,
    ) -> None:
        """Add the usage line without the global options."""
        super().add_usage(usage, [each for each in actions if each.dest not in GLOBAL], groups, prefix)

    def _fill_text(self, text: str, width: int, indent: str) -> str:
        return "\n".join(filled(text, width))

    def _split_lines(self, text: str, width: int) -> list[str]:
        return _wrapped(" ".join(text.split()), width)


def filled(text: str, width: int) -> list[str]:
    """Wrap each paragraph as a whole and each indented line separately."""
    lines: list[str] = []
    for paragraph in text.strip().split("\n\n"):
        lines += [""] if lines else []
        prose: list[str] = []
        for line in paragraph.split("\n"):
            if not line.startswith(" "):
                prose.append(line)
                continue
            lines += _wrapped(" ".join(prose), width)
            prose = []
            # In a line such as "  NAME   description", further lines align with the description.
            hanging = _HANGING.match(line)
            assert hanging is not None
            prefix, name = hanging[0], hanging[1]
            is_plain_entry = not name and len(prefix) <= _ENTRY  # such as an example, whose continuation is indented
            lines += _wrapped(line, width, " " * (len(prefix) + (4 if is_plain_entry else 0)))
        lines += _wrapped(" ".join(prose), width)
    return lines


def _wrapped(text: str, width: int, hanging: str = "") -> list[str]:
    return textwrap.wrap(
        text, width, subsequent_indent=hanging, break_on_hyphens=False, break_long_words=False, drop_whitespace=True
    )


def overview(parser: argparse.ArgumentParser) -> str:
    """Return the program's help on one screen, with only the everyday commands."""
    formatter = Paragraphs(parser.prog)
    formatter.add_usage(parser.usage, [], [])
    for text in (parser.description, _command_lists()[0], parser.epilog, _MORE):
        formatter.add_text(text)
    return formatter.format_help()


def add_help_sections(parser: argparse.ArgumentParser) -> None:
    """Attach the formatter and the extra sections to a parser that is about to show its help."""
    if parser.formatter_class is Paragraphs:
        return  # already attached
    name = parser.prog.removeprefix(PROGRAM).strip()
    parser.formatter_class = Paragraphs
    parser._positionals.title = "arguments"
    for action in parser._actions:
        if isinstance(action, argparse._SubParsersAction):
            action._choices_actions = [  # argparse lists only the subcommands that have such an entry
                action._ChoicesPseudoAction(sub, [], first_clause(each)) for sub, each in action.choices.items()
            ]
    if not name:  # the program's own help
        parser.description = "\n\n".join([parser.description or "", *_command_lists()])
    parser.epilog = "\n\n".join(part for part in (parser.epilog, *sections(name)) if part)


def sections(name: str) -> list[str]:
    """Return the sections that follow a command's options. An empty name means the program itself."""
    exits = EXITS.get(name, {})
    examples = examples_of(name)
    heading = "example" if len(examples) == 1 else "examples"
    return [
        _listed("exit codes", {str(code): what for code, what in exits.items()}),
        _listed("files", FILES.get(name, {})),
        _listed("environment", ENVIRONMENT.get(name, {})),
        f"{heading}:\n" + "\n".join(f"  {line}" for line in examples) if examples else "",
    ]


def first_clause(parser: argparse.ArgumentParser) -> str:
    """Return the first clause of a parser's description, for use as a summary."""
    text = " ".join((parser.description or "").split())
    clause = re.split(r"[.;:](?= |$)", text, maxsplit=1)[0]
    return clause[:1].lower() + clause[1:]


def _listed(title: str, entries: Mapping[str, str]) -> str:
    if not entries:
        return ""
    width = max(map(len, entries))
    return "\n".join([f"{title}:", *(f"  {name:{width}}  {what}" for name, what in entries.items())])


def _command_lists() -> list[str]:
    width = max(len(spec.name) for spec in COMMANDS)
    return [
        _listed(title, {spec.name.ljust(width): spec.summary for spec in specs})
        for title, specs in commands_by_group().items()
    ]
