"""The configuration in effect, compared with the file now and at startup."""

from collections.abc import Iterable

import msgspec
from msgspec.structs import replace

from meshnode.api.views.settings import SettingView
from meshnode.codec import cbor
from meshnode.codec.digest import blake3_256
from meshnode.home.config import SETTINGS, Config
from meshnode.home.config_toml import ParsedConfig

DEFAULT, FILE, COMMAND_LINE = "default", "file", "command line"


class EffectiveConfig(msgspec.Struct, frozen=True):
    """An immutable snapshot of a running node's configuration."""

    config: Config  # in effect
    loaded: ParsedConfig  # `config.toml` as last read
    started: ParsedConfig  # `config.toml` at startup

    @classmethod
    def begin(cls, loaded: ParsedConfig, given: Config | None = None) -> EffectiveConfig:
        return cls(given or loaded.config, loaded, loaded)

    def with_file_config(self, loaded: ParsedConfig, named: Iterable[str] = ()) -> tuple[EffectiveConfig, list[str]]:
        """Apply a reloaded file, returning the new snapshot and the names of the settings that changed.

        A live setting follows the file if it changed there, or if the user has just set it (`named`). All others keep
        their values, so that startup options survive a reload.
        """
        asked = set(named)
        follow = [
            name
            for name, setting in SETTINGS.items()
            if setting.live and (name in asked or getattr(loaded.config, name) != getattr(self.loaded.config, name))
        ]
        changed = [name for name in follow if getattr(loaded.config, name) != getattr(self.config, name)]
        config = replace(self.config, **{name: getattr(loaded.config, name) for name in changed})
        return replace(self, config=config, loaded=loaded), changed

    def with_database(self, database: str) -> EffectiveConfig:
        """Return the snapshot of a node that now uses this database, and needs no restart for it."""
        if database == self.started.config.database:
            return self
        loaded, started = (
            ParsedConfig(replace(each.config, database=database), each.named | {"database"})
            for each in (self.loaded, self.started)
        )
        return EffectiveConfig(replace(self.config, database=database), loaded, started)

    @property
    def pending(self) -> tuple[str, ...]:
        return tuple(
            name
            for name, setting in SETTINGS.items()
            if not setting.live and getattr(self.loaded.config, name) != getattr(self.started.config, name)
        )

    @property
    def overridden(self) -> tuple[str, ...]:
        return tuple(name for name in SETTINGS if self.source(name) == COMMAND_LINE)

    def source(self, name: str) -> str:
        loaded = self.loaded if SETTINGS[name].live else self.started
        if getattr(self.config, name) != getattr(loaded.config, name):
            return COMMAND_LINE
        return FILE if name in loaded.named else DEFAULT

    def view(self, name: str) -> SettingView:
        setting = SETTINGS[name]
        return SettingView(
            setting=name,
            value=getattr(self.config, name),
            default=setting.default,
            source=self.source(name),
            applies="live" if setting.live else "restart",
            pending=getattr(self.loaded.config, name) if name in self.pending else msgspec.UNSET,
            about=setting.about,
        )


def config_digest(config: Config) -> str:
    return blake3_256(cbor.encode(msgspec.structs.asdict(config))).hex()
