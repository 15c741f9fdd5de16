"""The wording of a settings receipt, shared by the `config` command and the dashboard."""

import shlex
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

from meshnode.api.views.settings import ConfigReceipt
from meshnode.home.config import Config, sync_folder_of


def receipt_lines(receipt: ConfigReceipt, format_value: Callable[[Any], str]) -> Iterator[str]:
    """Yield one line per changed setting, then whether the running node applied the changes."""
    for name, change in receipt.changed.items():
        yield f"{name}: {format_value(change.before)} -> {format_value(change.after)}"
    if not receipt.changed:
        yield "nothing changed: config.toml already has these values"
    applied = [name for name in receipt.changed if name not in (*receipt.restart_required, *receipt.overridden)]
    if receipt.reloaded and (applied or not receipt.changed):
        what = ", ".join(applied) if len(applied) < len(receipt.changed) else "the settings"
        yield f"the running node ({receipt.site[:8]}) applied {what}"
    elif receipt.reloaded:
        yield f"the running node ({receipt.site[:8]}) read the file but keeps its current values"
    elif receipt.site:  # a node is running, but failed to apply the file or read another version of it
        yield "the running node did not confirm the change: see `meshnode config show`"
    if receipt.restart_required:
        yield f"restart to apply: {', '.join(receipt.restart_required)}"
    if overridden := [name for name in receipt.overridden if name in receipt.changed]:
        yield f"overridden by startup options: {', '.join(overridden)}"


def path_warning(receipt: ConfigReceipt, home: Path) -> str:
    """Return a warning if `database` or `sync_folder` now names something that is missing."""
    return "; ".join(filter(None, (_missing_database(receipt, home), _missing_folder(receipt, home))))


def _missing_folder(receipt: ConfigReceipt, home: Path) -> str:
    change = receipt.changed.get("sync_folder")
    folder = sync_folder_of(home, Config(sync_folder=change.after)) if change else None
    if folder is None or folder.exists():
        return ""
    return f"{folder} does not exist: nothing syncs through it until you create it or plug in its drive"


def _missing_database(receipt: ConfigReceipt, home: Path) -> str:
    if "database" not in receipt.changed:
        return ""
    from meshnode.home.directory import Home  # most changes do not need it

    change = receipt.changed["database"]
    path = Home(home, Config(database=change.after)).database_path
    if path.exists():
        return ""
    return (
        f"{path} does not exist: stop the node and move the database there, or undo with "
        f"`meshnode config set database {shlex.quote(change.before)}`; the node cannot start until then"
    )
