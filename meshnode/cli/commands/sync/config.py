"""Show, change or validate the settings in config.toml.

Changes are atomic. A running node applies live settings immediately, even if you edit the file directly. Other settings
are listed as pending until the next start.
"""

from __future__ import annotations

import argparse
import json
import sys
from collections.abc import Mapping
from contextlib import suppress
from pathlib import Path
from typing import TYPE_CHECKING, Any

import msgspec

from meshnode.api.views.settings import ConfigCheck, ConfigReceipt, ConfigView, FaultView, SettingView
from meshnode.cli import connect
from meshnode.cli.output import cell, print_one, print_table, print_with_summary, printable
from meshnode.errors import ConfigError, unreadable_file
from meshnode.features.settings.receipt_text import path_warning, receipt_lines
from meshnode.home.config import SETTINGS, Config, find_setting, with_settings
from meshnode.home.config_encoding import decode_config
from meshnode.home.config_toml import (
    find_config_errors,
    parse_config_text,
    parsed_values,
    setting_description,
)
from meshnode.limits import CONFIG_BYTES

if TYPE_CHECKING:
    from meshnode.api.interface import Operations
    from meshnode.features.settings.service import SettingsService
    from meshnode.home.directory import Home

INVALID = 1
CONFIRMS = 3  # attempts to confirm a change, since the file may be edited concurrently
_COLUMNS = ("setting", "value", "default", "source", "applies")


def configure(parser: argparse.ArgumentParser) -> None:
    actions = parser.add_subparsers(dest="action", metavar="show|set|apply|check", required=True)
    show = _action(actions, "show", "Show the effective value and source of each setting.")
    show.add_argument("key", nargs="?", metavar="KEY", help="only this setting (default: all)")
    change = _action(
        actions,
        "set",
        "Change one or more settings atomically. Give a list as a JSON or TOML array, or as separate arguments.",
    )
    change.add_argument("words", nargs="+", metavar="KEY VALUE", help="pairs of setting and value")
    apply = _action(
        actions,
        "apply",
        "Replace config.toml with FILE, including its comments. Omitted settings return to their defaults.",
    )
    apply.add_argument("file", metavar="FILE", help="the new file, or `-` for standard input")
    check = _action(actions, "check", "Validate a config file and list every error with its line number.")
    check.add_argument(
        "file", nargs="?", metavar="FILE", help="the file, or `-` for standard input (default: the node's config.toml)"
    )


def _action(actions: Any, name: str, summary: str) -> argparse.ArgumentParser:
    reference = "\n".join(
        f"  {each.name} = {json.dumps(each.default)}\n      {setting_description(each.name)}"
        for each in SETTINGS.values()
    )
    parser: argparse.ArgumentParser = actions.add_parser(
        name,
        description=summary,
        epilog=f"settings, with their defaults:\n{reference}",
        allow_abbrev=False,
    )
    return parser


def run(options: argparse.Namespace) -> int:
    if options.action == "show":
        return _show(options)
    if options.action == "check":
        return _check(options)
    if options.action == "set":
        values = parsed_values(options.words)
        with_settings(Config(), values)  # reject invalid values before opening the home
        receipt = connect.run(_set(options, values))
    else:
        text, source = _text(options.file)
        parse_config_text(text, source)  # reject an invalid file before opening the home
        receipt = connect.run(_apply(options, text))
    _print_receipt(receipt, options.output)
    if warning := path_warning(receipt, connect.home_path(options)):
        print(printable(f"meshnode: {warning}"), file=sys.stderr)
    return 0


# --- show


def _show(options: argparse.Namespace) -> int:
    if options.key is not None:
        find_setting(options.key)  # raises for an unknown name
    view = connect.run(_view(options))
    if options.key is not None:
        (selected,) = (setting for setting in view.settings if setting.setting == options.key)
        print_one(selected, options.output)
    elif options.output in ("json", "jsonl"):
        print_with_summary(view, "settings", options.output)
    else:
        print_table([_line(setting) for setting in view.settings], _COLUMNS)
        for setting in view.settings:
            if setting.pending is not msgspec.UNSET:
                print(f"{setting.setting} will be {cell(_shown(setting.pending))} after a restart")
    return 0


async def _view(options: argparse.Namespace) -> ConfigView:
    async with connect.open_for_config(options, None) as (home, node):
        # `node` is None if no node is running.
        return await (node or _offline_config(home)).config()


def _offline_config(home: Home) -> SettingsService:
    from meshnode.features.settings.service import file_settings

    return file_settings(home)


def _line(each: SettingView) -> dict[str, Any]:
    row = {name: _shown(getattr(each, name)) for name in ("setting", "value", "default", "source")}
    return {**row, "applies": "immediately" if each.applies == "live" else "on restart"}


def _shown(value: Any) -> Any:
    return json.dumps(value, ensure_ascii=False) if isinstance(value, list) else value


# --- set, apply


async def _set(options: argparse.Namespace, values: Mapping[str, Any]) -> ConfigReceipt:
    """Change settings through the running node and confirm that it reloaded them, or else only edit the file."""
    async with connect.open_for_config(options, "config set") as (home, node):
        if node is None:
            return await _offline_config(home).set_config(values)
        return await _confirmed(home, node, await node.set_config(values), values)


async def _apply(options: argparse.Namespace, text: str) -> ConfigReceipt:
    """Replace config.toml through the running node and confirm that it reloaded it, or else only write the file."""
    wanted = {name: getattr(parse_config_text(text).config, name) for name in SETTINGS}
    async with connect.open_for_config(options, "config apply") as (home, node):
        if node is None:
            return await _offline_config(home).apply_config(text)
        return await _confirmed(home, node, await node.apply_config(text), wanted)


async def _confirmed(home: Home, node: Operations, receipt: ConfigReceipt, wanted: Mapping[str, Any]) -> ConfigReceipt:
    """Return the receipt with `reloaded` set to whether the node has loaded a file with the `wanted` values.

    The file may be edited between our read and the node's. The digests then differ, and the check is repeated.
    """
    from meshnode.features.settings.effective_config import config_digest
    from meshnode.home.config_file import load_config

    with suppress(ConfigError):  # a concurrent edit made the file invalid
        for _ in range(CONFIRMS):
            on_disk, answer = load_config(home.config_path), await node.reload()
            if answer.site != receipt.site or any(getattr(on_disk, name) != value for name, value in wanted.items()):
                break  # another node now answers, or a later edit replaced the values
            if answer.digest == config_digest(on_disk):
                return msgspec.structs.replace(receipt, reloaded=True, restart_required=answer.restart_required)
    return msgspec.structs.replace(receipt, reloaded=False)


def _print_receipt(receipt: ConfigReceipt, output: str | None) -> None:
    if output in ("json", "jsonl"):
        print_one(receipt, output)
        return
    for line in receipt_lines(receipt, lambda value: cell(_shown(value))):
        print(line)


# --- check


def _check(options: argparse.Namespace) -> int:
    text, source = _text(options.file or str(connect.home_path(options) / "config.toml"))
    faults = [FaultView(line=each.line, setting=each.setting, reason=each.reason) for each in find_config_errors(text)]
    if options.output in ("json", "jsonl"):
        print_one(ConfigCheck(file=source, valid=not faults, faults=tuple(faults)), options.output)
    elif faults:
        for each in faults:
            print(printable(f"{source}: line {each.line}: {each.reason}"))
    else:
        print(printable(f"{source} is valid"))
    return INVALID if faults else 0


def _text(file: str) -> tuple[str, str]:
    """Read a config file or standard input, and return its text and display name."""
    try:
        if file == "-":
            data = sys.stdin.buffer.read(CONFIG_BYTES + 1)
        else:
            with Path(file).open("rb") as opened:
                data = opened.read(CONFIG_BYTES + 1)
        if len(data) > CONFIG_BYTES:
            raise ConfigError(f"{file} is too large for a config file: the limit is {CONFIG_BYTES} bytes")
        return decode_config(data), "standard input" if file == "-" else file
    except OSError as error:
        raise unreadable_file(file, error) from error
    except ValueError as error:
        raise ConfigError(f"cannot read {file}: {error}") from error
