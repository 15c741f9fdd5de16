"""Settings and the replication policy."""

import argparse
import json
import sys
from collections.abc import Awaitable, Callable, Mapping
from contextlib import suppress
from pathlib import Path
from typing import TYPE_CHECKING, Any

import msgspec

from meshnode.admin.settings.receipt_text import path_warning, receipt_lines
from meshnode.api.views.settings import ConfigCheck, ConfigReceipt, FaultView, SettingView
from meshnode.cli import connect
from meshnode.cli.arguments import argument, has_subcommands, subcommand
from meshnode.cli.output import (
    cell,
    print_message,
    print_one,
    print_progress,
    print_result,
    print_table,
    print_with_summary,
    printable,
)
from meshnode.errors import ConfigError, UsageError, unreadable_file
from meshnode.home.config import SETTINGS, Config, find_setting, with_settings
from meshnode.home.config_encoding import decode_config
from meshnode.home.config_toml import (
    BOOLEAN_WORDS,
    find_config_errors,
    parse_config_text,
    parsed_values,
    setting_description,
)
from meshnode.limits import CONFIG_BYTES

if TYPE_CHECKING:
    from meshnode.admin.settings.service import SettingsService
    from meshnode.api.interface import Operations
    from meshnode.home.directory import Home

CONFIRMS = 3  # attempts to confirm a change, since the file may be edited concurrently
_COLUMNS = ("setting", "value", "default", "source", "applies")
_REFERENCE = "\n".join(
    f"  {each.name} = {json.dumps(each.default)}\n      {setting_description(each.name)}" for each in SETTINGS.values()
)


@has_subcommands(epilog=f"settings, with their defaults:\n{_REFERENCE}", allow_abbrev=False)
def run_config(options: argparse.Namespace) -> None:
    """Show, change or validate the settings in config.toml.

    Changes are atomic. A running node applies live settings immediately, even if you edit the file directly. Other
    settings are listed as pending until the next start.
    """


@subcommand(run_config, "show")
@argument("key", nargs="?", metavar="KEY", help="only this setting (default: all)")
async def _show_config(options: argparse.Namespace) -> None:
    """Show the effective value and source of each setting."""
    if options.key is not None:
        find_setting(options.key)  # raises for an unknown name
    async with connect.open_for_config(options, None) as (home, node):
        view = await (node or _offline_config(home)).config()
    if options.key is not None:
        (selected,) = (setting for setting in view.settings if setting.setting == options.key)
        print_one(selected, options.output)
    elif options.as_json:
        print_with_summary(view, "settings", options.output)
    else:
        print_table([_line(setting) for setting in view.settings], _COLUMNS)
        for setting in view.settings:
            if setting.pending is not msgspec.UNSET:
                print(f"{setting.setting} will be {cell(_shown(setting.pending))} after a restart")


@subcommand(run_config, "set")
@argument("words", nargs="+", metavar="KEY VALUE", help="pairs of setting and value")
def _set_config(options: argparse.Namespace) -> None:
    """Change one or more settings atomically. Give a list as a JSON or TOML array, or as separate arguments."""
    values = parsed_values(options.words)
    with_settings(Config(), values)  # reject invalid values before opening the home
    connect.run(_change(options, lambda settings: settings.set_config(values), values))


@subcommand(run_config, "apply")
@argument("file", metavar="FILE", help="the new file, or `-` for standard input")
def _apply_config(options: argparse.Namespace) -> None:
    """Replace config.toml with FILE, including its comments. Omitted settings return to their defaults."""
    text, source = _read_file(options.file)
    config = parse_config_text(text, source).config
    wanted = {name: getattr(config, name) for name in SETTINGS}
    connect.run(_change(options, lambda settings: settings.apply_config(text), wanted))


@subcommand(run_config, "check")
@argument(
    "file", nargs="?", metavar="FILE", help="the file, or `-` for standard input (default: the node's config.toml)"
)
def _check_config(options: argparse.Namespace) -> int:
    """Validate a config file and list every error with its line number."""
    text, source = _read_file(options.file or str(connect.home_path(options) / "config.toml"))
    faults = [FaultView(line=each.line, setting=each.setting, reason=each.reason) for each in find_config_errors(text)]
    lines = [f"{source}: line {each.line}: {each.reason}" for each in faults] or [f"{source} is valid"]
    result = ConfigCheck(file=source, valid=not faults, faults=tuple(faults))
    print_result(result, options.output, "\n".join(map(printable, lines)))
    return 1 if faults else 0


async def _change(
    options: argparse.Namespace,
    write: Callable[[Operations | SettingsService], Awaitable[ConfigReceipt]],
    wanted: Mapping[str, Any],
) -> None:
    """Change settings through the running node and confirm that it reloaded them, or else only edit the file."""
    async with connect.open_for_config(options, f"config {options.action}") as (home, node):
        receipt = await write(node or _offline_config(home))
        if node is not None:
            receipt = await _confirmed(home, node, receipt, wanted)
    if options.as_json:
        print_one(receipt, options.output)
    else:
        for line in receipt_lines(receipt, lambda value: cell(_shown(value))):
            print_message(line)
    if warning := path_warning(receipt, connect.home_path(options)):
        print_progress(f"meshnode: {warning}")


def _offline_config(home: Home) -> SettingsService:
    from meshnode.admin.settings.service import file_settings

    return file_settings(home)


def _line(each: SettingView) -> dict[str, Any]:
    row = {name: _shown(getattr(each, name)) for name in ("setting", "value", "default", "source")}
    return {**row, "applies": "immediately" if each.applies == "live" else "on restart"}


def _shown(value: Any) -> Any:
    return json.dumps(value, ensure_ascii=False) if isinstance(value, list) else value


async def _confirmed(home: Home, node: Operations, receipt: ConfigReceipt, wanted: Mapping[str, Any]) -> ConfigReceipt:
    """Return the receipt with `reloaded` set to whether the node has loaded a file with the `wanted` values.

    The file may be edited between our read and the node's. The digests then differ, and the check is repeated.
    """
    from meshnode.admin.settings.effective_config import config_digest
    from meshnode.home.config_file import load_config

    with suppress(ConfigError):  # a concurrent edit made the file invalid
        for _ in range(CONFIRMS):
            on_disk, answer = load_config(home.config_path), await node.reload()
            if answer.site != receipt.site or any(getattr(on_disk, name) != value for name, value in wanted.items()):
                break  # another node now answers, or a later edit replaced the values
            if answer.digest == config_digest(on_disk):
                return msgspec.structs.replace(receipt, reloaded=True, restart_required=answer.restart_required)
    return msgspec.structs.replace(receipt, reloaded=False)


def _read_file(file: str) -> tuple[str, str]:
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


@has_subcommands()
def run_policy(options: argparse.Namespace) -> None:
    """Show or change what this device replicates, and on which networks it announces itself.

    Changes are saved to config.toml and apply immediately, even to a running node. To change the class of one table,
    use `meshnode table class`.
    """


@subcommand(run_policy, "show")
def _show_policy(options: argparse.Namespace) -> None:
    """Show the current policy and the table classes."""
    print_one(connect.read(options, lambda node: node.policy()), options.output)


@subcommand(run_policy, "set")
@argument("setting", metavar="KEY", help="the setting")
@argument("values", nargs="*", metavar="VALUE", help="the new value, or any number of values for a list")
def _set_policy(options: argparse.Namespace) -> None:
    """Change one setting: scope PATTERN… (none means all tables), replicate_raw_ingress true|false, replay_budget_days
    1 to 90 (0: no limit), announce_on_untrusted_wifi true|false, trusted_ssids NAME…, announce_on_unknown_networks
    true|false, announce_on_wired_networks true|false.
    """
    value = _policy_value(options.setting, options.values)
    policy = connect.write(options, "policy set", lambda node: node.set_policy(options.setting, value))
    print_one(policy, options.output)


def _policy_value(setting: str, values: list[str]) -> Any:
    """Parse command-line values for a setting. Raises UsageError if they do not fit its type."""
    default = getattr(Config(), setting, None)
    if isinstance(default, list):
        return values
    if len(values) != 1:
        raise UsageError(f"{setting} takes one value")
    if isinstance(default, bool):
        if values[0].lower() not in BOOLEAN_WORDS:
            raise UsageError(f"{setting} must be true or false, not {values[0]!r}")
        return BOOLEAN_WORDS[values[0].lower()]
    is_number = values[0].isascii() and values[0].isdigit() and len(values[0]) < 10
    return int(values[0]) if is_number else values[0]  # the setting's own validation reports anything else
