"""Checks the files that settings name, before the settings are saved."""

from __future__ import annotations

import os
from pathlib import Path

from meshnode.errors import ConfigError, reason_of
from meshnode.features.folder.drive import PATIENCE_S, Drive
from meshnode.home.config import Config, sync_folder_of
from meshnode.home.directory import Home
from meshnode.home.ownership import Content, content_of


def check_paths(home: Home, before: Config, after: Config) -> None:
    """Raise ConfigError if a changed path cannot work. A missing one is allowed, since its drive may be unplugged."""
    changed = Home(home.path, after, passphrase=home.passphrase)
    # A new node may share an application's database.
    if after.database != before.database and home.founded:
        _check_database(changed)
    if after.sync_folder != before.sync_folder and (folder := sync_folder_of(home.path, after)):
        try:
            fault = Drive().call(_folder_fault, folder, home.path, timeout_s=PATIENCE_S)
        except OSError as error:
            fault = reason_of(error)
        if fault:
            raise ConfigError(f"sync_folder cannot be {folder}: {fault}")


def _folder_fault(folder: Path, home: Path) -> str:
    """Return why a folder cannot be shared, or "". Raises OSError if it cannot be listed."""
    if home.resolve().is_relative_to(folder.resolve()):
        return "it contains the node's home, whose keys and database must not be shared"
    try:
        os.scandir(folder).close()
    except FileNotFoundError:
        return ""
    return "" if os.access(folder, os.W_OK) else "it is not writable"


def _check_database(home: Home) -> None:
    content = content_of(home.database_path, home)
    # The default must stay available, to undo a mistake even if that file is damaged.
    if home.config.database and content not in (Content.OWN, Content.NOTHING):
        raise ConfigError(
            f"database must name this node's own database, but {home.database_path} is {content.value}; to sync an "
            "application's database, adopt it instead"
        )
