"""What a node is asked about its settings; over the file alone, where no node runs (NEOTH configuration)."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Mapping, Sequence
from typing import Any

from meshnode.api.views.common import PolicyView
from meshnode.api.views.settings import BeforeAfter, ConfigReceipt, ConfigView, ReloadView
from meshnode.errors import ConfigError, NotFoundError
from meshnode.features.settings.effective_config import EffectiveConfig, config_digest
from meshnode.home.config import POLICY, SETTINGS, Config, PolicyName, PolicyValue
from meshnode.home.config_file import FileChange, change_settings, load_parsed_config, replace_settings
from meshnode.model.formatting import quoted
from meshnode.node.read_only import ReadOnlyNode


class ConfigOperations(ReadOnlyNode):
    """These operations on a node's `config.toml`, for whoever holds its lock; the running node takes over what changes.

    Every change goes this way, whatever verb or call it comes from.
    """

    async def config(self) -> ConfigView:
        """Every setting: what is in force, where that comes from, and what waits."""
        return config_view(str(self.home.config_path), await self._effective_config())

    async def set_config(self, values: Mapping[str, Any]) -> ConfigReceipt:
        """Change some settings, all of them or none."""
        return await self._changing(lambda: change_settings(self.home.config_path, values), frozenset(values))

    async def apply_config(self, text: str) -> ConfigReceipt:
        """Put a whole `config.toml` in place: what it does not name is a default again."""
        return await self._changing(lambda: replace_settings(self.home.config_path, text), None)

    async def reload(self) -> ReloadView:
        """Only a running node has taken over settings."""
        raise NotFoundError("no node runs here: what config.toml says is in force from its next start on")

    async def set_policy(self, setting: PolicyName, value: PolicyValue) -> PolicyView:
        """Change one setting of the policy."""
        if setting not in POLICY:
            raise ConfigError(f"there is no policy {quoted(setting)}: it has {', '.join(POLICY)}")
        whole = [*value] if isinstance(value, Sequence) and not isinstance(value, str | bytes) else value
        await self.set_config({setting: whole})
        return await self.policy()

    # --- for the running node to refine

    async def _effective_config(self) -> EffectiveConfig:
        return EffectiveConfig.begin(await asyncio.to_thread(load_parsed_config, self.home.config_path))

    async def _current_settings(self) -> Config:
        return (await self._effective_config()).config

    async def _changing(self, change: Callable[[], FileChange], _named: frozenset[str] | None) -> ConfigReceipt:
        """`_named` are the settings that somebody asked for, None for every one that the file names."""
        done = await asyncio.to_thread(change)
        self.home.config = done.after.config
        if self._storage is not None:
            await self._apply_settings(done.after.config)
        return receipt_of(done)

    async def _apply_settings(self, config: Config) -> None:
        """What crosses is kept in the store as well."""


def config_view(file: str, force: EffectiveConfig, site: str = "") -> ConfigView:
    """`site` is that of the node that runs, if one does."""
    return ConfigView(
        file=file,
        running=bool(site),
        site=site,
        digest=config_digest(force.said.config),
        restart_required=force.pending,
        settings=tuple(force.view(name) for name in SETTINGS),
    )


def receipt_of(done: FileChange, answer: ReloadView | None = None) -> ConfigReceipt:
    """`answer` is the running node's; without one, what is stopped waits for no new start (NEOTH)."""
    before, after, digest = done.before, done.after.config, config_digest(done.after.config)
    return ConfigReceipt(
        changed={
            name: BeforeAfter(before=getattr(before, name), after=getattr(after, name))
            for name in SETTINGS
            if getattr(before, name) != getattr(after, name)
        },
        reloaded=answer is not None and answer.digest == digest,
        restart_required=() if answer is None else answer.restart_required,
        overridden=() if answer is None else answer.overridden,
        digest=digest,
        site="" if answer is None else answer.site,
    )
