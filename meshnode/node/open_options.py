"""The arguments of `Node.open`, and their validation against the home."""

import os
from collections.abc import Mapping
from contextlib import closing, suppress
from pathlib import Path
from typing import Any, TypedDict

import msgspec

from meshnode.errors import ConfigError, MeshError, StoreError, TransportError, UsageError
from meshnode.home.config import Config, validate_config, with_settings
from meshnode.home.config_file import change_settings
from meshnode.home.database_file import adopted_paths, database_of, is_encrypted, read_adopted_files
from meshnode.home.directory import Home
from meshnode.home.iroh_settings import require_extra
from meshnode.home.network_settings import DialFilter
from meshnode.store.sqlite import meta, migrations
from meshnode.store.tables import adopted_files


class Settings(TypedDict, total=False):
    """Overrides of `config.toml` for one run. An omitted setting keeps the file's value, or its default."""

    name: str
    port: int
    listen: str
    enabled: bool
    peers: list[str]
    transports: list[str]
    hyperswarm_bootstrap: list[str]
    iroh_relays: list[str]
    iroh_relay_token_file: str
    iroh_discovery: bool
    mdns_enabled: bool
    allow_interfaces: list[str]
    deny_interfaces: list[str]
    announce_on_untrusted_wifi: bool
    trusted_ssids: list[str]
    announce_on_unknown_networks: bool
    announce_on_wired_networks: bool
    max_links: int
    metrics_port: int
    dashboard_port: int
    scope: list[str]
    auto_create_tables: bool
    replicate_raw_ingress: bool
    replay_budget_days: int
    blob_quota_mib: int
    attachments_on_demand: list[str]
    history_days: int
    fetch_history: bool
    sync_folder: str
    desktop_notifications: bool


class OpenOptions(msgspec.Struct, frozen=True):
    config: Config | None = None  # replaces config.toml
    settings: Mapping[str, Any] = {}  # override config.toml
    database: Path | None = None
    invite: str = ""
    control: bool = False  # serve the control socket
    may_dial: DialFilter | None = None
    may_start_offline: bool = False  # if the network fails

    def tolerates(self, error: Exception) -> bool:
        """Return whether the node starts offline after this failure of its network. Unusable arguments are raised."""
        is_address_refused = isinstance(error, TransportError) and any(map(self.settings.get, ("port", "listen")))
        return self.may_start_offline and not is_address_refused and not isinstance(error, ConfigError)

    def validated(self) -> OpenOptions:
        """Return these options. Raises ConfigError for an unknown setting or an invalid value."""
        # `with_settings` validates the values. `require_extra` raises if they enable iroh and it is not installed.
        require_extra(with_settings(self.config or Config(), self.settings))
        if self.config is not None and self.settings:
            raise UsageError("pass either `config` or individual settings, not both")
        if not isinstance(self.invite, str):
            raise UsageError(f"`invite` must be a string such as `(await node.invite()).invite`, not {self.invite!r}")
        return self

    def settings_of(self, home: Home) -> Config | None:
        """Return the settings for this run, or None if the file applies unchanged."""
        if not self.settings:
            return self.config
        return validate_config(msgspec.structs.replace(home.config, **self.settings), "Node.open")


def use_database(home: Home, database: Path | None) -> None:
    """Set the database of a new home, or check that of an existing home, and follow it if it has moved. Blocks.

    Raises ConfigError if the home uses another database, and StoreError if this file is unusable.
    """
    if database is None:
        return
    if not home.founded:
        _check_usable(home, database)
        if not has_outlived_home(home, database):  # otherwise it is taken over once the home has a mesh
            home.config = change_settings(home.config_path, {"database": str(database)}).after.config
    # An adopted file is accepted too, although the node's own tables are elsewhere.
    elif home.database_path.resolve() != database.resolve() and database.resolve() not in adopted_paths(home):
        _follow_move(home, database)


def _follow_move(home: Home, database: Path) -> None:
    """Use the home's database, an adopted file or a former home's database at this path, or raise ConfigError."""
    from meshnode.app_files.adoption.embedding import moved_to  # these load adoption
    from meshnode.recovery.joining.reinstalled import take_over

    files = read_adopted_files(database_of(home)) if adopted_paths(home) else []
    if _read_meta(home, database, meta.SITE) == home.site_key().site:
        home.change_setting("database", str(database))
    elif moved := moved_to(database, files, home.path):
        with closing(database_of(home).writer()) as store, store.transaction() as tx:
            adopted_files.set_path(tx, moved.no, str(database))
    elif not (has_outlived_home(home, database) and take_over(home, database)):
        raise ConfigError(
            f"the node in {home.path} keeps its tables in {home.database_path}, not in {database}: open it with that "
            "database, or use another home"
        )


def has_outlived_home(home: Home, database: Path | None) -> bool:
    """Return whether a database that is not this home's was last used by one at the same path. Blocks."""
    return (
        database is not None
        and not is_encrypted(database)
        and _read_meta(home, database, meta.HOME) == os.fsencode(home.path)
    )


def _read_meta(home: Home, database: Path, name: str) -> object:
    """Return a value from the node's tables in a file, or None if it has none."""
    with_database = Home(home.path, Config(database=str(database)), passphrase=home.passphrase)
    with suppress(MeshError), closing(database_of(with_database).reader()) as reader, reader.snapshot() as tx:
        return meta.read(tx, name) if migrations.is_present(tx) else None
    return None


def _check_usable(home: Home, database: Path) -> None:
    """Raise StoreError if the database's folder is missing, or if it looks encrypted and `encrypt` is not set."""
    if not database.parent.is_dir():
        raise StoreError(
            f"the folder {database.parent} for the database {database.name} does not exist: create it first"
        )
    if not home.encrypt and is_encrypted(database):
        raise StoreError(
            f"{database} is encrypted or is not a SQLite database: pass "
            "another `database`, or omit it to use a file in the node's home"
        )
