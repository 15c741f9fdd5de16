"""Parsing, generating and editing the TOML text of the settings.

Every command reads the settings, so reading uses tomllib. tomlkit is slower to import and is loaded only for writing.
"""

import json
import re
from collections.abc import Mapping
from itertools import takewhile
from typing import Any

import msgspec

from meshnode.errors import ConfigError, UsageError
from meshnode.home.config import SETTINGS, Config, find_setting, setting_error
from meshnode.util.toml_text import load_toml

_HEAD = "# meshnode settings. Commented-out values are defaults. Use `meshnode config` to view or change them."
BOOLEAN_WORDS = {"true": True, "on": True, "yes": True, "false": False, "off": False, "no": False}
_AT_LINE = re.compile(r"at line (\d+)")
_PLACE = re.compile(r" \(at [^)]*\)$")
_DIGITS = 9  # enough for any setting, and within the length that int() accepts


class ParsedConfig(msgspec.Struct, frozen=True):
    """Parsed settings, and the names of those that the text sets explicitly."""

    config: Config
    named: frozenset[str] = frozenset()


class Fault(msgspec.Struct, frozen=True):
    line: int  # 1-based
    setting: str  # empty if a syntax error belongs to no known setting
    reason: str


# --- reading


def parse_config_text(text: str, source: str = "config.toml") -> ParsedConfig:
    """Parse TOML text. Raises ConfigError naming the source and every error."""
    raw, faults = _read(text)
    if faults:
        raise ConfigError(f"{source}: " + "; ".join(f"line {fault.line}: {fault.reason}" for fault in faults))
    return ParsedConfig(msgspec.convert(raw, Config), frozenset(raw))


def parse_config(text: str, source: str = "config.toml") -> Config:
    return parse_config_text(text, source).config


def find_config_errors(text: str) -> list[Fault]:
    return _read(text)[1]


def _read(text: str) -> tuple[dict[str, Any], list[Fault]]:
    """Return the values that a text sets, and its errors."""
    try:
        raw = load_toml(text)
    except ValueError as error:
        return {}, [_syntax_error(text, str(error))]
    reasons = {name: fault for name, value in raw.items() if (fault := setting_error(name, value)) is not None}
    lines = _line_numbers(text) if reasons else {}
    faults = (Fault(lines.get(name, 1), name, reason) for name, reason in reasons.items())
    return raw, sorted(faults, key=lambda fault: fault.line)


def _syntax_error(text: str, error: str) -> Fault:
    """Find the line that tomllib's message `error` refers to and, if possible, the setting on it."""
    at_line = _AT_LINE.search(error)
    # tomllib names no line for an error at the end of the document.
    line = int(at_line[1]) if at_line else text.count("\n") + 1
    name = text.split("\n")[line - 1].partition("=")[0].strip()
    if name in SETTINGS and error.startswith("Cannot overwrite a value"):
        return Fault(line, name, f"{name} is set twice; remove one of the lines")
    reason = _PLACE.sub("", error)
    return Fault(line, name if name in SETTINGS else "", f"invalid TOML: {reason[:1].lower()}{reason[1:]}")


def parse_valid_settings(text: str) -> Config:
    """Return the valid settings of a text that may have errors, for reporting what an edit changed."""
    try:
        raw = load_toml(text)
    except ValueError:
        return Config()
    return msgspec.convert({name: value for name, value in raw.items() if setting_error(name, value) is None}, Config)


def parsed_value(name: str, text: str) -> Any:
    """Parse a command-line value, with lists as JSON or TOML. Raises ConfigError for an unknown setting.

    The value is not validated; see `setting_error`.
    """
    setting = find_setting(name)
    if isinstance(setting.default, str):
        return text
    if isinstance(setting.default, bool):
        return BOOLEAN_WORDS.get(text.lower(), text)
    if isinstance(setting.default, int):
        return int(text) if re.fullmatch(rf"-?[0-9]{{1,{_DIGITS}}}", text, re.ASCII) else text
    return _parsed_list(text) if text.lstrip().startswith("[") else [text]


def parsed_values(words: list[str]) -> dict[str, Any]:
    """Parse `KEY VALUE KEY VALUE …`. Raises UsageError for a missing value or a repeated key.

    A list is either one JSON or TOML argument, or all arguments up to the next setting name.
    """
    values: dict[str, Any] = {}
    at = 0
    while at < len(words):
        name, texts = words[at], words[at + 1 : at + 2]
        setting = find_setting(name)
        if isinstance(setting.default, list) and texts and not texts[0].lstrip().startswith("["):
            texts += takewhile(lambda word: word not in SETTINGS, words[at + 2 :])
        if not texts:
            raise UsageError(f"{name} has no value: write KEY VALUE; an empty list is '[]'")
        if name in values:
            raise UsageError(f"{name} is named twice")
        values[name] = parsed_value(name, texts[0]) if len(texts) == 1 else texts
        at += 1 + len(texts)
    return values


def _parsed_list(text: str) -> Any:
    """Parse a list as JSON or else as TOML. Other text is returned as it is, for validation to reject."""
    try:
        return json.loads(text)
    except ValueError, RecursionError:
        pass
    try:
        return load_toml(f"value = {text}")["value"]
    except ValueError:
        return text


def _line_numbers(text: str) -> dict[str, int]:
    """Return the line on which each name first appears in valid TOML. Neither library reports positions."""
    numbers: dict[str, int] = {}
    lines, first = text.split("\n"), 0
    for last in range(len(lines)):
        try:
            statement = load_toml("\n".join(lines[first : last + 1]) + "\n")
        except ValueError:
            continue  # the statement continues on the next line
        for name in statement:
            numbers.setdefault(name, first + 1)
        first = last + 1
    return numbers


# --- writing


def config_text(config: Config) -> str:
    """Generate a `config.toml` that describes each setting, with default values commented out."""
    parts = [_HEAD]
    for setting in SETTINGS.values():
        value = getattr(config, setting.name)
        mark = "# " if value == setting.default else ""
        parts.append(f"\n# {setting_description(setting.name)}\n{mark}{setting.name} = {value_text(value)}")
    return "\n".join(parts) + "\n"


def setting_description(name: str) -> str:
    setting = SETTINGS[name]
    return f"{setting.about[0].upper()}{setting.about[1:]}.{'' if setting.live else ' Requires a restart.'}"


def update_config_text(text: str, values: Mapping[str, Any]) -> str:
    """Change these settings in the text, preserving everything else.

    Raises ConfigError if the text is invalid or cannot be edited safely.
    """
    before = parse_config_text(text)
    wanted = msgspec.structs.replace(before.config, **values)
    for name, value in values.items():
        if name not in before.named or value != getattr(before.config, name):
            text = _set_value(text, name, value)
    try:
        done = parse_config(text) == wanted
    except ConfigError:
        done = False
    if not done:
        raise ConfigError(f"cannot change config.toml automatically; edit the file to set {', '.join(values)}")
    return text


def _set_value(text: str, name: str, value: Any) -> str:
    """Replace the setting's value, or else its commented-out default, or else append the setting."""
    import tomlkit
    from tomlkit.items import Comment

    document, item = tomlkit.parse(text), tomlkit.item(value)
    if name in document:
        document[name] = item
        return document.as_string()
    # Keep the file's line endings.
    item.trivia.trail = "\r\n" if "\r\n" in text else "\n"
    for at, (_, each) in enumerate(document.body):
        if isinstance(each, Comment) and re.match(rf"[#\s]+{name}\s*=", each.trivia.comment):
            document.body[at] = (tomlkit.key(name), item)
            break
    else:
        document[name] = item
    return document.as_string()


def value_text(value: Any) -> str:
    import tomlkit

    return str(tomlkit.item(value).as_string())
