"""Operations that read and change `config.toml`."""

import asyncio
import os
from collections.abc import Callable, Mapping, Sequence
from functools import partial
from pathlib import Path
from typing import Any, Protocol

from meshnode.admin.settings.effective_config import EffectiveConfig, config_digest
from meshnode.api.views.common import PolicyView
from meshnode.api.views.settings import BeforeAfter, ConfigReceipt, ConfigView, PolicyName, PolicyValue, ReloadView
from meshnode.errors import ConfigError, NotFoundError, reason_of
from meshnode.home.config import POLICY, SETTINGS, Config, policy_of, sync_folder_of
from meshnode.home.config_file import FileChange, change_settings, load_parsed_config, replace_settings
from meshnode.home.directory import Home
from meshnode.home.ownership import Content, content_of
from meshnode.limits import MIB
from meshnode.model.formatting import quoted
from meshnode.offline.folder.drive import PATIENCE_S, Drive
from meshnode.runtime import row_queries
from meshnode.runtime.runtime import Runtime
from meshnode.store.blobs import settings as blob_settings


class ConfigSource(Protocol):
    """A node's settings: `StoredConfig` while it is stopped, and `LiveConfig` while it runs."""

    @property
    def site(self) -> str:
        """The site ID of the running node, or an empty string."""

    async def effective(self) -> EffectiveConfig:
        """Return the settings in effect."""

    async def change(self, edit: Callable[[], FileChange], named: frozenset[str] | None) -> ConfigReceipt:
        """Edit the file and apply it. `named` lists the requested settings; None means all that the file sets."""

    async def reload(self) -> ReloadView:
        """Read the file again and apply it."""


class SettingsService:
    def __init__(self, runtime: Runtime, source: ConfigSource) -> None:
        self._runtime = runtime
        self._source = source

    async def config(self) -> ConfigView:
        return config_view(str(self._runtime.home.config_path), await self._source.effective(), self._source.site)

    async def set_config(self, values: Mapping[str, Any]) -> ConfigReceipt:
        home = self._runtime.home
        edit = partial(change_settings, home.config_path, values, partial(check_paths, home))
        return await self._source.change(edit, frozenset(values))

    async def apply_config(self, text: str) -> ConfigReceipt:
        home = self._runtime.home
        edit = partial(replace_settings, home.config_path, text, partial(check_paths, home))
        return await self._source.change(edit, None)

    async def reload(self) -> ReloadView:
        return await self._source.reload()

    async def policy(self) -> PolicyView:
        config = (await self._source.effective()).config
        classes = await self._runtime.storage.read(row_queries.table_classes)
        return PolicyView(classes=classes, **{name: getattr(config, name) for name in POLICY})

    async def set_policy(self, setting: PolicyName, value: PolicyValue) -> PolicyView:
        if setting not in POLICY:
            raise ConfigError(f"unknown policy setting {quoted(setting)}: choose from {', '.join(POLICY)}")
        plain = [*value] if isinstance(value, Sequence) and not isinstance(value, str | bytes) else value
        await self.set_config({setting: plain})
        return await self.policy()


class StoredConfig:
    """The settings of a stopped node. The caller must hold the home's lock to change them."""

    site = ""

    def __init__(self, runtime: Runtime) -> None:
        self._runtime = runtime

    async def effective(self) -> EffectiveConfig:
        return EffectiveConfig.begin(await asyncio.to_thread(load_parsed_config, self._runtime.home.config_path))

    async def change(self, edit: Callable[[], FileChange], named: frozenset[str] | None) -> ConfigReceipt:
        """Run `edit`, which rewrites the file, and copy the new replication policy to the database if that is open.

        Otherwise the node copies it when it starts. `named`, the settings that the caller asked to set, matters only
        to a running node, whose values may differ from the file's.
        """
        done = await asyncio.to_thread(edit)
        self._runtime.home.config = done.after.config
        if self._runtime.opened_storage is not None:
            await store_policy(self._runtime, done.after.config)
        return receipt_of(done)

    async def reload(self) -> ReloadView:
        raise NotFoundError("the node is not running: config.toml takes effect at the next start")


def file_settings(home: Home) -> SettingsService:
    runtime = Runtime(home)
    return SettingsService(runtime, StoredConfig(runtime))


async def store_policy(runtime: Runtime, config: Config) -> None:
    """Copy the replication policy and blob settings to the database, and apply them to open connections."""
    from meshnode.engine.delivery.policy import apply_policy  # read-only commands do not load the engine

    blobs = blob_settings.BlobSettings(config.blob_quota_mib * MIB, tuple(config.attachments_on_demand))
    await runtime.storage.transact(lambda _context, tx: blob_settings.write(tx, blobs))
    # A narrower policy discards staged frames. The sessions of the `linked` peers restage their own.
    policy, linked = policy_of(config), runtime.peers.linked
    change = await runtime.storage.write(lambda engine: apply_policy(engine.context, policy, linked=linked))
    if change.any:
        await runtime.peers.policy_changed(change)


def config_view(file: str, effective: EffectiveConfig, site: str = "") -> ConfigView:
    """Describe the settings. `site` is empty unless the node is running."""
    return ConfigView(
        file=file,
        running=bool(site),
        site=site,
        digest=config_digest(effective.loaded.config),
        restart_required=effective.pending,
        settings=tuple(effective.view(name) for name in SETTINGS),
    )


def receipt_of(done: FileChange, result: ReloadView | None = None) -> ConfigReceipt:
    """Describe a change. `result` is None for a stopped node, which never needs a restart."""
    before = done.before
    after = done.after.config
    digest = config_digest(done.after.config)
    return ConfigReceipt(
        changed={
            name: BeforeAfter(before=getattr(before, name), after=getattr(after, name))
            for name in SETTINGS
            if getattr(before, name) != getattr(after, name)
        },
        # The digests differ if the reload failed, or if another program changed the file before it.
        reloaded=result is not None and result.digest == digest,
        restart_required=() if result is None else result.restart_required,
        overridden=() if result is None else result.overridden,
        digest=digest,
        site="" if result is None else result.site,
    )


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
            raise ConfigError(f"`sync_folder` cannot be {folder}: {fault}")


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
