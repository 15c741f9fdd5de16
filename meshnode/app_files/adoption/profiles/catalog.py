"""Find and read a profile: the one that the user names, or the shipped one that recognizes a file."""

import codecs
import sqlite3
from bisect import bisect_left
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from functools import cache
from importlib import resources
from pathlib import Path
from typing import Any, Final

from msgspec import Struct, convert
from msgspec.structs import replace

from meshnode.app_files.adoption.profiles import fit
from meshnode.app_files.adoption.profiles.mistakes import KeyPath, ProfileError, checked, suggestion
from meshnode.app_files.sqlite import ledgers, schema
from meshnode.errors import NotFoundError, UsageError
from meshnode.limits import KIB, PROFILE_BYTES
from meshnode.model.formatting import quoted
from meshnode.model.profiles import Profile, match
from meshnode.store.tables.adopted_files import FileOptions
from meshnode.util.paths import path_of
from meshnode.util.private_files import open_file
from meshnode.util.toml_text import load_toml

NONE: Final = "none"
UNTESTED_ADVICE: Final = "upgrade meshnode, or sync the file with `--whole`, or check that those tables arrive intact"
_ENDINGS: Final = ("", "]", "]}", "]}]")  # what may still be open at the end of a line


@cache
def shipped() -> dict[str, Profile]:
    return {name: parse(text, name) for name, text in _shipped_texts().items()}


def shipped_keys(profile: Profile) -> ShippedKeys:
    """Return the unpublished keys of this release's profile with the same name."""
    return convert(load_toml(_shipped_texts().get(profile.name, "")), ShippedKeys)


def recognize(db: sqlite3.Connection) -> Profile | None:
    return next((each for each in shipped().values() if not fit.missing_sign(db, each.recognize)), None)


def untested_tables(db: sqlite3.Connection, options: FileOptions) -> str:
    """Return a warning if the file has tables that its shipped profile was not tested with, or an empty string."""
    profile = options.profile
    if not (tested := shipped_keys(profile).tested_tables):
        return ""
    names = [
        quoted(name)
        for name in schema.application_tables(db)
        if not (profile.is_local(name) or ledgers.has_tool_name(name))
        # A user's copy of the profile may have a section for the table, and `table add` creates tables too.
        if name not in (*options.chosen.profile.tables, *options.created)
        if all(match(pattern, name) is None for pattern in (*tested, *profile.create))
    ]
    text = f"the profile {profile.name} was not tested with this version's tables {', '.join(names)}"
    return f"{text}, so merging rows may break rules that only the application knows" if names else ""


def is_name(choice: str | Path) -> bool:
    """Return whether a choice is the name of a shipped profile or the word "none", rather than a file's path."""
    return isinstance(choice, str) and choice.lower() in (NONE, *_shipped_texts())


def load(choice: str | Path) -> tuple[Profile, str]:
    """Return the profile that the user has named, and its text. Raises NotFoundError or UsageError."""
    if is_name(choice):
        text = _shipped_texts().get(str(choice).lower(), "")  # "none" is the empty profile
        return parse(text), text
    path = path_of(choice, "profile")
    text = _read(path)
    if not text.strip():  # a failed draft leaves an empty file behind
        raise UsageError(f"the profile {path} is empty: to use none, pass `--profile {NONE}`")
    profile = parse(text, str(path))
    profile = replace(profile, name=profile.name or path.stem)
    with naming_lines(text, str(path)):
        _check_shipped_keys(text, profile.name)
    return profile, text


def _check_shipped_keys(text: str, name: str) -> None:
    """Raise ProfileError for one of the ShippedKeys, unless the shipped profile of that name has the same value."""
    in_effect = load_toml(_shipped_texts().get(name, ""))
    for key, value in load_toml(text).items():
        if key in ShippedKeys.__struct_fields__ and value != in_effect.get(key):
            raise ProfileError((key,), f"{quoted(key)} can be set only by a shipped profile: remove it")


@cache
def _shipped_texts() -> dict[str, str]:
    files = sorted((resources.files(__package__) / "shipped").iterdir(), key=lambda each: each.name)
    return {each.name.removesuffix(".toml"): each.read_text("utf-8") for each in files if each.name.endswith(".toml")}


def _read(path: Path) -> str:
    try:
        with open_file(path) as file:
            data = file.read(PROFILE_BYTES + 1)
    except FileNotFoundError:
        advice = suggestion(path.stem, (*_shipped_texts(), NONE))
        raise NotFoundError(f"there is no file {path}, and no shipped profile {quoted(path.name)}: {advice}") from None
    except OSError as error:
        raise UsageError(f"cannot read the profile {path}: {error.strerror}") from error
    if len(data) > PROFILE_BYTES:
        raise UsageError(f"{path} is not a profile: the limit is {PROFILE_BYTES // KIB} KiB")
    is_utf16 = data.startswith((codecs.BOM_UTF16_LE, codecs.BOM_UTF16_BE))  # as PowerShell saves a draft
    try:
        return data.decode("utf-16" if is_utf16 else "utf-8-sig")
    except UnicodeDecodeError as error:
        line = data.count(b"\n", 0, error.start) + 1
        raise UsageError(f"{path}, line {line}: the text is not UTF-8; save it with that encoding") from None


# --- The TOML format


class Companion(Struct, frozen=True):
    """A column of ids in a second database. `where` is SQL that selects the rows which refer to `:table`."""

    file: str
    table: str
    column: str
    where: str


class ShippedKeys(Struct, frozen=True):
    """The keys that only shipped profiles have. They are not published, since a `Profile` refuses unknown keys."""

    tested_tables: tuple[str, ...] = ()
    lookup_tables: tuple[str, ...] = ()  # the application adds a row when it needs one, and deletes unused ones
    ignore: tuple[str, ...] = ()  # patterns for further files that no file-sync tool may copy
    companion: Companion | None = None


def parse(text: str, source: str = "the profile") -> Profile:
    """Return the profile in a text. Raises UsageError."""
    try:
        data = load_toml(text + "\n")  # without a line break, an error in the last line has no line number
    except ValueError as error:
        raise UsageError(f"{source} is not valid TOML: {error}") from error
    with naming_lines(text, source):
        return checked({key: value for key, value in data.items() if key not in ShippedKeys.__struct_fields__})


@contextmanager
def naming_lines(text: str, source: str) -> Iterator[None]:
    """Add its place in the text to a ProfileError from the block."""
    try:
        yield
    except ProfileError as error:
        raise UsageError(f"{source}, line {_line_of(text, error.path)}: {error}") from error


def _line_of(text: str, path: KeyPath) -> int:
    """TOML parsers keep no positions, so find the shortest beginning of the text that has the value."""
    lines = [line + "\n" for line in text.split("\n")]
    return bisect_left(range(len(lines)), True, key=lambda count: _has("".join(lines[:count]), path))


def _has(beginning: str, path: KeyPath) -> bool:
    """Return whether the first lines of a document define a key. `_ENDINGS` closes what they leave open."""
    for ending in _ENDINGS:
        with suppress(ValueError, LookupError):
            value: Any = load_toml(beginning + ending)
            for part in path:
                value = value[part]
            return True
    return False
