"""Reading `config.toml`, and updating it atomically without overwriting concurrent edits."""

import os
import stat
from collections.abc import Callable, Mapping
from contextlib import suppress
from pathlib import Path
from typing import Any

import msgspec

from meshnode.errors import ConfigError, reason_of
from meshnode.home.config import Config, with_settings
from meshnode.home.config_encoding import decode_config
from meshnode.home.config_toml import (
    ParsedConfig,
    config_text,
    parse_config,
    parse_config_text,
    parse_valid_settings,
    update_config_text,
)
from meshnode.home.iroh_settings import require_extra
from meshnode.limits import CONFIG_BYTES
from meshnode.util.private_files import open_file, write_private

ATTEMPTS = 5  # when another program, such as an editor, changes the file at the same time

Check = Callable[[Config, Config], None]
"""Gets the settings before and after a change, and raises ConfigError to refuse it."""


class FileChange(msgspec.Struct, frozen=True):
    before: Config
    after: ParsedConfig


class _ConcurrentEditError(Exception):
    """The file changed after it was read."""


def load_parsed_config(path: Path) -> ParsedConfig:
    """Parse a config file, or return the defaults if it is missing. Raises ConfigError if it is invalid."""
    text = read_text(path)
    return ParsedConfig(Config()) if text is None else parse_config_text(text, str(path))


def load_config(path: Path) -> Config:
    return load_parsed_config(path).config


def read_text(path: Path) -> str | None:
    try:
        with open_file(path) as file:
            data = file.read(CONFIG_BYTES + 1)
        if len(data) > CONFIG_BYTES:
            raise ConfigError(f"{path} is too large for a config file: it has more than {CONFIG_BYTES} bytes")
        return decode_config(data)
    except (FileNotFoundError, NotADirectoryError) as error:  # Windows raises the first for both
        if isinstance(error, NotADirectoryError) or any(map(os.path.isfile, path.parents)):
            raise ConfigError(f"{path.parent} is not a folder; choose a folder as the node's home") from error
        return None
    except (OSError, UnicodeDecodeError) as error:
        raise ConfigError(f"cannot read {path}: {reason_of(error)}") from error


def change_settings(path: Path, values: Mapping[str, Any], check: Check | None = None) -> FileChange:
    """Update these settings in the file. Raises ConfigError if a value is invalid or the write fails."""
    fresh = with_settings(Config(), values)

    def edit(original: str | None) -> tuple[Config, str]:
        if original is None:
            return Config(), config_text(fresh)
        return parse_config(original, str(path)), update_config_text(original, values)

    return _change(path, edit, check)


def replace_settings(path: Path, text: str, check: Check | None = None) -> FileChange:
    """Replace the file, even an invalid one, with `text`. Raises ConfigError if `text` is invalid."""
    text = text.removeprefix("\ufeff")  # a caller may have read the file as plain UTF-8
    parse_config_text(text)
    return _change(path, lambda old: (Config() if old is None else parse_valid_settings(old), text), check)


def _change(path: Path, edit: Callable[[str | None], tuple[Config, str]], check: Check | None) -> FileChange:
    """Rewrite the file, retrying if another program changes it meanwhile.

    `edit` gets the current text, or None without a file, and returns the current settings and the new text.
    """
    for _ in range(ATTEMPTS):
        original = read_text(path)
        before, text = edit(original)
        after = parse_config_text(text)
        if after.config.transports != before.transports:
            require_extra(after.config)  # the node could not start with a transport that is not installed
        if check is not None:
            check(before, after.config)
        with suppress(_ConcurrentEditError):
            if text != original:
                _write(path, original, text)
            return FileChange(before, after)
    raise ConfigError(f"{path} is being changed by another program: nothing was written, try again")


def _write(path: Path, original: str | None, text: str) -> None:
    """Replace the file, or the target of a symlink, if it still contains `original`."""
    if len(text.encode()) > CONFIG_BYTES:
        raise ConfigError(f"{path} would exceed {CONFIG_BYTES} bytes; nothing was written")
    target = Path(os.path.realpath(path))
    try:
        writable = target.stat().st_mode & stat.S_IWUSR
    except OSError:
        writable = 1  # the file is missing, or the write will report the error
    if not writable:
        raise ConfigError(f"{path} is read-only; run `chmod u+w {target}` to allow changes")

    def check_unchanged() -> None:
        if read_text(path) != original:
            raise _ConcurrentEditError

    write_private(target, text.encode(), ready=check_unchanged)
