"""Prints results as tables or JSON, escaping control characters so that peers cannot manipulate the terminal."""

import re
import sys
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from typing import TYPE_CHECKING, Any

from meshnode.api.json_values import to_json, to_json_builtins
from meshnode.cli.arguments import NODE_OPTION
from meshnode.model.problems import addressed

if TYPE_CHECKING:
    from meshnode.cli.terminal_table import TerminalTable

_CONTROLS = "\x7f-\x9f\u061c\u200b\u200e\u200f\u2028-\u202e\u2060-\u206f\ufeff"  # DEL, C1, bidi and zero-width
_UNSAFE = re.compile(f"[\x00-\x1f{_CONTROLS}]")
_JSON_UNSAFE = re.compile(f"[{_CONTROLS}]")  # json.dumps escapes C0 itself
Row = Mapping[str, Any]


def message(text: str) -> str:
    """Render a message, in which backquotes mark commands. Stored values must not pass through this."""
    first, *rest = text.split("`")
    return "`".join([first, *(addressed(part, NODE_OPTION.get()) for part in rest)])


def print_message(text: str) -> None:
    print(message(printable(text)))


def printable(text: str) -> str:
    """Escape terminal control characters and bidirectional overrides."""
    escaped = _UNSAFE.sub(lambda found: found[0].encode("unicode_escape").decode(), text)
    return escaped.encode("utf-8", "backslashreplace").decode()


def json_line(value: Any) -> str:
    """Encode a value as one line of terminal-safe JSON."""
    return _JSON_UNSAFE.sub(lambda found: f"\\u{ord(found[0]):04x}", to_json(value))


def print_one(value: Any, output: str | None) -> None:
    """Print an object as name and value lines, or as JSON."""
    if output in ("json", "jsonl"):
        print(json_line(value))
        return
    row: Row = to_json_builtins(value)
    width = max((len(name) for name in row), default=0)
    for name, item in row.items():
        print(f"{printable(name):{width}}  {cell(item)}")


def print_result(value: Any, output: str | None, text: str, *, has_values: bool = False) -> None:
    """Print a result as JSON, or else `text`. That is a message, unless it quotes stored values."""
    shown = text if has_values else message(text)
    print(json_line(value) if output in ("json", "jsonl") else shown)


def print_with[T](print_text: Callable[[T], None], value: T, output: str | None) -> None:
    """Print a result as JSON if that was asked for, and otherwise with `print_text`."""
    if output in ("json", "jsonl"):
        print(json_line(value))
    else:
        print_text(value)


def print_note(text: str) -> None:
    """Print a line on standard error at once."""
    print(message(text), file=sys.stderr, flush=True)


def print_confirmation(text: str) -> None:
    """Tell a person at a terminal that a command has worked. Scripts get no output."""
    if sys.stdout.isatty():
        print_message(text)


def print_progress(text: str) -> None:
    """Print a progress message, which may contain untrusted text, on standard error."""
    print_note(printable(text))


def print_warnings(warnings: Sequence[str]) -> None:
    for warning in warnings:
        print_note(f"Warning: {printable(warning)}.")


def print_many(values: Sequence[Any], output: str | None, columns: Sequence[str] = ()) -> None:
    """Print a list as a table, a JSON array or JSON lines."""
    if output == "json":
        print(json_line(values))
    elif output == "jsonl":
        for value in values:
            print(json_line(value))
    else:
        print_table([to_json_builtins(value) for value in values], columns)


def print_with_summary(value: Any, lines: str, output: str) -> None:
    """Print an object as JSON. For JSONL, print each item of its field `lines`, then the rest as a summary."""
    if output == "json":
        print(json_line(value))
        return
    rest = dict(to_json_builtins(value))
    for each in rest.pop(lines, ()):
        print(json_line(each))
    print(json_line({"line": "summary", **rest}))


def print_table(rows: Sequence[Row], columns: Sequence[str] = ()) -> None:
    """Print aligned columns. A terminal gets a layout for its width, and a pipe gets one line per row."""
    names = list(columns) or list(dict.fromkeys(name for row in rows for name in row))
    table = TableRows(names)
    table.add({name: row.get(name, "") for name in names} for row in rows)
    table.close()


def print_labelled(label: str, text: str) -> None:
    """Print text beside a label. On a terminal, it wraps at spaces and stays in its column."""
    lines = [message(printable(text))]
    if sys.stdout.isatty():
        import shutil
        import textwrap

        room = max(shutil.get_terminal_size().columns - len(label), 20)
        lines = textwrap.wrap(lines[0], room, break_long_words=False, break_on_hyphens=False)
    print(label + f"\n{'':{len(label)}}".join(lines))


def cell(value: Any) -> str:
    if value is None:
        return "null"
    if isinstance(value, bool):
        return "true" if value else "false"
    if isinstance(value, str):
        return printable(value)
    if isinstance(value, Mapping | list):
        return printable(json_line(value))
    return str(value)


class JsonRows:
    def __init__(self, output: str) -> None:
        self._array = output == "json"
        self._has_rows = False

    def add(self, rows: Iterable[Any]) -> None:
        for row in rows:
            if self._array:
                sys.stdout.write((",\n" if self._has_rows else "[") + json_line(row))
            else:
                sys.stdout.write(json_line(row) + "\n")
            self._has_rows = True

    def close(self) -> None:
        if self._array:
            print("]" if self._has_rows else "[]")


class TableRows:
    def __init__(self, columns: Sequence[str] = ()) -> None:
        self._columns = columns  # the header of an empty table
        self._layout: _PipedTable | TerminalTable | None = None

    def add(self, rows: Iterable[Row]) -> None:
        """Print more rows. All rows must have the same keys."""
        batch = list(rows)
        if batch:
            self._print(batch[0], [[cell(value) for value in row.values()] for row in batch])

    def close(self) -> None:
        """Print the header if there were no rows."""
        if self._layout is None and self._columns:
            self._print(self._columns, [])

    def _print(self, names: Iterable[str], rows: Sequence[Sequence[str]]) -> None:
        self._layout = self._layout or _layout([printable(name) for name in names])
        for line in self._layout.lines(rows):
            print(line)


class _PipedTable:
    """Formats one line per row, however long, for programs such as grep."""

    _MOST_PADDING = 1000  # or one large value would make every line as long

    def __init__(self, names: Sequence[str]) -> None:
        self._header = [names]
        self._widths = [0] * len(names)

    def lines(self, rows: Sequence[Sequence[str]]) -> Iterator[str]:
        """Yield padded lines, with the header before the first batch. Columns widen to fit, and never shrink."""
        rows, self._header = [*self._header, *rows], []
        widest = (max(width, *(len(row[at]) for row in rows)) for at, width in enumerate(self._widths))
        self._widths = [min(width, self._MOST_PADDING) for width in widest]
        for row in rows:
            yield "  ".join(f"{text:{width}}" for text, width in zip(row, self._widths, strict=True)).rstrip()


def _layout(names: Sequence[str]) -> _PipedTable | TerminalTable:
    if not sys.stdout.isatty():
        return _PipedTable(names)
    import shutil

    from meshnode.cli.terminal_table import TerminalTable

    return TerminalTable(names, shutil.get_terminal_size().columns)
