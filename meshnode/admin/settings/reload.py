"""Reloading the settings of a running node, on request and when the file is saved."""

import asyncio
import logging
from collections.abc import Callable, Iterable, Sequence
from contextlib import suppress

from msgspec.structs import replace

from meshnode.admin.settings.effective_config import EffectiveConfig, config_digest
from meshnode.admin.settings.service import receipt_of, store_policy
from meshnode.api.views.settings import ConfigReceipt, ReloadView
from meshnode.errors import ConfigError, MeshError
from meshnode.home.config import Config
from meshnode.home.config_file import FileChange, load_parsed_config, read_text
from meshnode.home.config_toml import ParsedConfig, parse_config_text
from meshnode.mesh.replication.mesh import Mesh
from meshnode.model.site import site_text
from meshnode.runtime.runtime import Runtime
from meshnode.store.log import notices
from meshnode.util.file_watch import watch_file
from meshnode.util.log_events import LogEvent, log_event
from meshnode.util.supervisor import report_success

LOG = logging.getLogger("meshnode.config")
REFUSED = "config-refused"  # the notice that is active while the file is invalid


class LiveConfig:
    """The settings of a running node. Implements `ConfigSource`."""

    def __init__(self, runtime: Runtime, mesh: Mesh) -> None:
        self._runtime = runtime
        self._mesh = mesh
        self._effective: EffectiveConfig | None = None
        self._notice_reason: str | None = None  # the reason in the active notice; None until the database is checked

    @property
    def site(self) -> str:
        return site_text(self._runtime.storage.engine.context.site)

    async def load(self, overrides: Config | None) -> Config:
        """Read the file, and return the settings in effect. Only for startup: it would undo later changes."""
        assert self._effective is None
        parsed = await asyncio.to_thread(load_parsed_config, self._runtime.home.config_path)
        self._effective = EffectiveConfig.begin(parsed, overrides)
        return self._effective.config

    def follow_store_move(self) -> None:
        """Take over the `database` setting if the node has changed it by moving its store."""
        assert self._effective is not None
        self._effective = self._effective.with_database(self._runtime.home.config.database)

    async def watch(self) -> None:
        """Reload the file whenever it is saved, until cancelled. An invalid file produces a notice."""
        await watch_file(self._runtime.home.config_path, self._on_saved)

    async def reload(self) -> ReloadView:
        async with self._mesh.lock:
            return await self._reload(())

    async def effective(self) -> EffectiveConfig:
        self._runtime.check_open()
        assert self._effective is not None
        return self._effective

    async def change(self, edit: Callable[[], FileChange], named: frozenset[str] | None) -> ConfigReceipt:
        """Run `edit`, which rewrites the file, and apply the result.

        The `named` settings replace startup options even if the file already had their values. None means all that the
        file sets.
        """
        async with self._mesh.lock:
            done = await asyncio.to_thread(edit)
            try:
                result = await self._reload(done.after.named if named is None else named)
            except MeshError as error:  # the receipt reports that the file was written but not applied
                log_event(LOG, logging.ERROR, LogEvent.CONFIG_REFUSED, reason=f"not applied yet: {error}")
                result = ReloadView(site=self.site, digest="")
            else:
                log_reload(result)
            return receipt_of(done, result)

    async def _reload(self, named: Iterable[str]) -> ReloadView:
        """Apply the file as it is on disk, so that the result describes exactly that file."""
        try:
            parsed = await asyncio.to_thread(self._read)
        except ConfigError as error:
            await self._record_notice(str(error))
            raise
        effective, changed = (await self.effective()).with_file_config(parsed, named)
        if changed:
            await self._apply(effective.config, changed)
        self._effective = effective  # `home.config` keeps its startup values, such as the database path
        await self._clear_notice()
        return ReloadView(
            site=self.site,
            digest=config_digest(parsed.config),
            changed=tuple(changed),
            restart_required=effective.pending,
            overridden=effective.overridden,
        )

    async def _apply(self, config: Config, changed: Sequence[str]) -> None:
        await store_policy(self._runtime, config)
        updated = replace(self._mesh.settings.config, **{name: getattr(config, name) for name in changed})
        self._mesh.settings = replace(self._mesh.settings, config=updated)
        self._runtime.storage.changed.notify()  # background tasks read their settings again
        await self._runtime.peers.follow(updated)

    def _read(self) -> ParsedConfig:
        path = self._runtime.home.config_path
        text = read_text(path)
        if text is None:
            raise ConfigError(f"{path} is missing: restore it, or the next start will use the default settings")
        return parse_config_text(text, str(path))

    async def _on_saved(self) -> None:
        before = self._effective
        with suppress(ConfigError):  # the notice says why
            result = await self.reload()
            if self._effective != before:
                log_reload(result)
        report_success()

    async def _record_notice(self, why: str) -> None:
        """Record why the file was refused, unless the current notice already gives that reason."""
        if self._notice_reason == why:
            return
        text = f"{why}; the previous settings remain in effect"
        await self._runtime.storage.transact(lambda context, tx: context.record_notice(tx, REFUSED, None, text))
        self._notice_reason = why

    async def _clear_notice(self) -> None:
        """Clear the `config-refused` notice, including one left by an earlier run."""
        active = self._notice_reason != ""
        if self._notice_reason is None:  # not known yet in this run
            active = await self._runtime.storage.read(lambda tx: notices.is_active(tx, REFUSED))
        if active:
            await self._runtime.storage.transact(lambda _context, tx: notices.end(tx, REFUSED))
        self._notice_reason = ""


def log_reload(result: ReloadView) -> None:
    changed, waiting = ",".join(result.changed), ",".join(result.restart_required)
    log_event(LOG, logging.INFO, LogEvent.CONFIG_RELOADED, changed=changed, restart_required=waiting)
