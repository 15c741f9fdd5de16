"""Checks the files that settings name, before the settings are saved."""

from __future__ import annotations

from meshnode.errors import ConfigError
from meshnode.home.config import Config
from meshnode.home.directory import Home
from meshnode.home.ownership import Content, content_of


def check_paths(home: Home, before: Config, after: Config) -> None:
    """Raise ConfigError if a changed path cannot work. A missing one is allowed, since its drive may be unplugged."""
    changed = Home(home.path, after, passphrase=home.passphrase)
    # A new node may share an application's database.
    if after.database != before.database and home.founded:
        _check_database(changed)


def _check_database(home: Home) -> None:
    content = content_of(home.database_path, home)
    # The default must stay available, to undo a mistake even if that file is damaged.
    if home.config.database and content not in (Content.OWN, Content.NOTHING):
        raise ConfigError(
            f"database must name this node's own database, but {home.database_path} is {content.value}; to sync an "
            "application's database, adopt it instead"
        )
