"""The node's settings, with their descriptions and validation."""

import difflib
import ipaddress
import os
from collections.abc import Iterator, Mapping
from pathlib import Path
from typing import Annotated, Any, get_args, get_type_hints

import msgspec

from meshnode.errors import ConfigError, MeshError, ProtocolError, UsageError
from meshnode.limits import BOOTSTRAP_NODES, IROH_RELAYS, LABEL_BYTES, LIVE_CONNECTIONS, SSID_BYTES, TRUSTED_SSIDS
from meshnode.model.formatting import is_printable_name
from meshnode.model.policy import Policy
from meshnode.model.problems import Remedy
from meshnode.model.scope import Scope
from meshnode.model.transports import BINDING_TRANSPORTS, PUBLIC_RELAYS, TRANSPORT_QUIC, TRANSPORTS, is_relay_url
from meshnode.net.host.wifi_policy import WifiPolicy

PORT_MAX = 65535
QUOTA_MIB_MAX = 2**30
REPLAY_BUDGET_DAYS = 90  # maximum (NEOTH)
HISTORY_DAYS = 36_500  # maximum
DISABLED = "the mesh is disabled on this device"
ENABLE_HINT = Remedy("config set enabled true", after="and restart the node")
SHOWN_CHARACTERS = 60  # of a value quoted in an error
# The settings of the `policy` command: what replicates, and on which networks the node announces itself.
WIFI_POLICY = (
    "announce_on_untrusted_wifi",
    "trusted_ssids",
    "announce_on_unknown_networks",
    "announce_on_wired_networks",
)
POLICY = ("scope", "replicate_raw_ingress", "replay_budget_days", *WIFI_POLICY)


def _reloadable(about: str) -> msgspec.Meta:
    return msgspec.Meta(description=about, extra={"live": True})


def _at_start(about: str) -> msgspec.Meta:
    return msgspec.Meta(description=about, extra={"live": False})


class Config(msgspec.Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """A node's settings, as stored in `config.toml` in its home.

    Every field is optional and keyword-only, and instances are immutable. `meshnode config` shows and changes the
    stored settings.
    """

    name: Annotated[str, _at_start("device name shown to other devices; empty uses the host name")] = ""
    port: Annotated[
        int, msgspec.Meta(ge=0, le=PORT_MAX), _at_start("UDP port; 0 uses the port chosen when the node was created")
    ] = 0
    listen: Annotated[str, _at_start('IP address to listen on; "::" means all interfaces, including IPv4')] = "::"
    database: Annotated[
        str, _at_start("the node's own database, absolute or relative to the home; empty uses meshnode.db")
    ] = ""
    enabled: Annotated[  # NEOTH
        bool, _at_start("connect to other devices; false keeps the node off the network, with local reads and writes")
    ] = True
    peers: Annotated[list[str], _reloadable('addresses to dial without discovery, as "host:port" or an iroh id')] = []
    transports: Annotated[
        list[str], _at_start('"quic" for the LAN and `peers`; add "hyperswarm" or "iroh" to sync from anywhere')
    ] = msgspec.field(default_factory=lambda: [TRANSPORT_QUIC])
    hyperswarm_bootstrap: Annotated[
        list[str], _at_start('bootstrap nodes of a private DHT, as "host:port"; empty uses the public ones')
    ] = []
    iroh_relays: Annotated[
        list[str], _at_start('URLs of iroh relays; "public" stands for iroh\'s public ones, and empty uses none')
    ] = msgspec.field(default_factory=lambda: [PUBLIC_RELAYS])
    iroh_relay_token_file: Annotated[
        str, _at_start("absolute path of a private file with the access token for your own iroh relays")
    ] = ""
    iroh_discovery: Annotated[bool, _at_start("publish and look up addresses on iroh's public DNS servers")] = False
    mdns_enabled: Annotated[bool, _reloadable("announce this device and discover others by mDNS")] = True  # NEOTH
    allow_interfaces: Annotated[
        list[str], _reloadable("interface names or patterns to use for discovery; empty uses all physical ones")
    ] = []
    deny_interfaces: Annotated[
        list[str], _reloadable("interfaces excluded from discovery; overrides `allow_interfaces`")
    ] = []
    announce_on_untrusted_wifi: Annotated[  # NEOTH
        bool, _reloadable("use discovery on any Wi-Fi network; false limits it to `trusted_ssids`")
    ] = True
    trusted_ssids: Annotated[list[str], _reloadable("exact names of trusted Wi-Fi networks")] = []  # NEOTH
    announce_on_unknown_networks: Annotated[
        bool, _reloadable("when limited to trusted Wi-Fi, also use networks whose name cannot be read")
    ] = False
    announce_on_wired_networks: Annotated[
        bool, _reloadable("when limited to trusted Wi-Fi networks, also use wired networks")
    ] = True
    max_links: Annotated[
        int,
        msgspec.Meta(ge=1, le=LIVE_CONNECTIONS),
        _reloadable("maximum connections; 2 or more keeps mutually reachable devices in one mesh"),
    ] = LIVE_CONNECTIONS
    metrics_port: Annotated[
        int, msgspec.Meta(ge=0, le=PORT_MAX), _at_start("loopback TCP port for Prometheus metrics; 0 disables it")
    ] = 0
    dashboard_port: Annotated[
        int,
        msgspec.Meta(ge=0, le=PORT_MAX),
        _at_start("loopback TCP port of the dashboard; 0 reuses the last port or picks a free one"),
    ] = 0
    scope: Annotated[
        list[str], _reloadable('tables to replicate, as "schema.table" patterns; empty means all')
    ] = []  # protocol §8
    auto_create_tables: Annotated[bool, _reloadable("create the tables and columns that other devices define")] = True
    replicate_raw_ingress: Annotated[bool, _reloadable("replicate tables of class raw")] = False  # NEOTH
    replay_budget_days: Annotated[
        int, _reloadable("maximum age in days of raw-table changes to replicate, 1 to 90; 0 means no limit")
    ] = 0
    blob_quota_mib: Annotated[
        int,
        msgspec.Meta(ge=0, le=QUOTA_MIB_MAX),
        _reloadable("most disk space for large values and attachments, in MiB; 0 means no limit"),
    ] = 0
    attachments_on_demand: Annotated[
        list[str], _reloadable('tables whose attachments are downloaded only when read, as "schema.table" patterns')
    ] = []
    history_days: Annotated[
        int,
        msgspec.Meta(ge=0, le=HISTORY_DAYS),
        _reloadable("days for which overwritten and deleted values are kept; 0 keeps them for ever"),
    ] = 0
    fetch_history: Annotated[
        bool, _at_start("when far behind, fetch the history after the current rows; false fetches only the rows")
    ] = True
    sync_folder: Annotated[
        str, _reloadable("shared folder for encrypted sync files, absolute or relative to the home; empty uses none")
    ] = ""
    desktop_notifications: Annotated[bool, _at_start("notify the desktop of conflicts and waiting databases")] = True


class Setting(msgspec.Struct, frozen=True):
    name: str
    default: Any
    live: bool  # applied without a restart
    about: str
    takes: str  # describes the accepted values


def _settings() -> Iterator[Setting]:
    """Describe each field of `Config`, which is annotated with an optional range and then a description."""
    defaults = Config()
    for name, hint in get_type_hints(Config, include_extras=True).items():
        kind, *annotations = get_args(hint)
        bounds, about = annotations[0], annotations[-1]
        # Without a range, `bounds` is the description, whose `ge` is None.
        takes = _KINDS.get(kind, _LIST) if bounds.ge is None else f"a number from {bounds.ge} to {bounds.le}"
        yield Setting(name, getattr(defaults, name), about.extra["live"], about.description, takes)


_KINDS = {str: "text in quotes", bool: "true or false", int: "a number"}
_LIST = 'a list of strings, such as ["a", "b"]'
SETTINGS: Mapping[str, Setting] = {setting.name: setting for setting in _settings()}


def find_setting(name: str) -> Setting:
    """Return the named setting. Raises ConfigError, suggesting the closest name."""
    if name not in SETTINGS:
        raise ConfigError(no_such(name))
    return SETTINGS[name]


def no_such(name: str) -> str:
    near = difflib.get_close_matches(name, SETTINGS, n=1)
    hint = f", did you mean {near[0]!r}?" if near else f"; the settings are {', '.join(SETTINGS)}"
    return f"there is no setting {_short_repr(name)}{hint}"


def setting_error(name: str, value: Any) -> str | None:
    """Return why this name or value is invalid, or None if both are valid."""
    if name not in SETTINGS:
        return no_such(name)
    try:
        config = msgspec.convert({name: value}, Config)
    except msgspec.ValidationError:
        return f"`{name}` must be {SETTINGS[name].takes}, not {_short_repr(value)}"
    return next(_errors(config), None)  # all other settings have valid defaults


def with_overrides(config: Config, **overrides: Any) -> Config:
    """Return the config with command-line overrides applied, ignoring those that are None."""
    changed = {name: value for name, value in overrides.items() if value is not None}
    _check_new_name(changed)
    return validate_config(msgspec.structs.replace(config, **changed), "command line")


def with_settings(config: Config, values: Mapping[str, Any]) -> Config:
    """Return the config with these values changed. Raises ConfigError if one is invalid."""
    for name, value in values.items():
        fault = setting_error(name, value)
        if fault is not None:
            raise ConfigError(fault)
    _check_new_name(values)
    return msgspec.structs.replace(config, **values)


def _check_new_name(values: Mapping[str, Any]) -> None:
    """Refuse a blank name when it is set. One that is already in config.toml must not keep the node from starting."""
    if values.get("name", "").isspace():
        raise ConfigError("`name` must not be only spaces")


def require_enabled(config: Config) -> None:
    if not config.enabled:
        raise UsageError(f"{DISABLED}: {ENABLE_HINT}")


def require_pairing_transport(config: Config) -> None:
    if set(config.transports).isdisjoint(BINDING_TRANSPORTS):
        raise UsageError('devices cannot pair through Hyperswarm: add "quic" to the setting `transports`')


def sync_folder_of(home: Path, config: Config) -> Path | None:
    return home / os.path.expanduser(config.sync_folder) if config.sync_folder else None


def policy_of(config: Config) -> Policy:
    return Policy(Scope(tuple(config.scope)), config.replicate_raw_ingress, config.replay_budget_days)


def wifi_policy_of(config: Config) -> WifiPolicy:
    return WifiPolicy(
        config.announce_on_untrusted_wifi,
        config.announce_on_unknown_networks,
        config.announce_on_wired_networks,
        frozenset(name.encode() for name in config.trusted_ssids),
    )


def validate_config(config: Config, source: str) -> Config:
    """Return the config if its values are valid, or raise ConfigError naming the source and the setting."""
    for fault in _errors(config):
        raise ConfigError(f"{source}: {fault}")
    return config


def _errors(config: Config) -> Iterator[str]:
    if len(config.name.encode("utf-8", "replace")) > LABEL_BYTES:
        yield f"`name` is longer than {LABEL_BYTES} bytes"
    if not is_printable_name(config.name):
        yield "`name` contains an unprintable character"
    for setting in ("port", "metrics_port", "dashboard_port"):
        if not 0 <= getattr(config, setting) <= PORT_MAX:
            yield f"`{setting}` must be a number from 0 to {PORT_MAX}, not {getattr(config, setting)}"
    for setting, values in _texts(config):
        if any(not text.isprintable() for text in values):
            yield f"`{setting}` contains an unprintable character"
        if setting.endswith("_interfaces") and "" in values:
            yield f"`{setting}` contains an empty name; use an interface name or a pattern such as 'eth*'"
    for setting, path in (("database", config.database), ("sync_folder", config.sync_folder)):
        if "\0" in path or not _is_valid_unicode(path):
            yield f"`{setting}` contains a character that is not allowed in a path"
    if not 1 <= config.max_links <= LIVE_CONNECTIONS:
        yield f"`max_links` must be a number from 1 to {LIVE_CONNECTIONS}, not {config.max_links}"
    if not 0 <= config.replay_budget_days <= REPLAY_BUDGET_DAYS:
        yield f"`replay_budget_days` must be 1 to {REPLAY_BUDGET_DAYS} or 0 (no limit), not {config.replay_budget_days}"
    yield from _transport_errors(config)
    if not 0 <= config.history_days <= HISTORY_DAYS:
        yield f"`history_days` must be a number from 0 to {HISTORY_DAYS}, not {config.history_days}"
    yield from _ssid_errors(config.trusted_ssids)
    for setting in ("scope", "attachments_on_demand"):
        for pattern in getattr(config, setting):
            if (fault := _pattern_error(pattern)) is not None:
                yield f"`{setting}`: {_short_repr(pattern)} matches no table: {fault}, such as main.notes or !main.*"
    try:
        ipaddress.ip_address(config.listen)
    except ValueError:
        yield f"`listen` must be an IP address of this device, not {_short_repr(config.listen)}"
    if config.peers:
        yield from _peer_errors(config.peers)


def _transport_errors(config: Config) -> Iterator[str]:
    names = config.transports
    if not names or len(set(names)) < len(names) or not set(names) <= set(TRANSPORTS):
        yield f'`transports` must list one or more of "quic", "hyperswarm" and "iroh", not {_short_repr(names)}'
    for node in config.hyperswarm_bootstrap:
        if not _is_bootstrap_node(node):
            yield f'`hyperswarm_bootstrap`: {_short_repr(node)} is not "host:port" with a host name or an IPv4 address'
    if len(config.hyperswarm_bootstrap) > BOOTSTRAP_NODES:
        yield f"`hyperswarm_bootstrap`: at most {BOOTSTRAP_NODES} nodes, not {len(config.hyperswarm_bootstrap)}"
    if len(config.iroh_relays) > IROH_RELAYS:
        yield f"`iroh_relays`: at most {IROH_RELAYS} relays, not {len(config.iroh_relays)}"
    if any(url != PUBLIC_RELAYS and not is_relay_url(url) for url in config.iroh_relays):
        # The value is not quoted, because it may contain a password.
        yield '`iroh_relays`: each entry must be "public" or a URL such as "https://relay.example.org", without a login'
    path = config.iroh_relay_token_file
    if path and not (path.isprintable() and Path(path).is_absolute()):
        yield "`iroh_relay_token_file` must be the absolute path of a file that holds the token"


def _is_bootstrap_node(text: str) -> bool:
    from meshnode.net.host.addresses import parse_address  # read-only commands do not need it

    try:
        return parse_address(text).text() == text.lower() and not text.startswith("[")  # Hyperswarm has no IPv6
    except UsageError:
        return False


def _pattern_error(pattern: str) -> str | None:
    """Return why a pattern can never match, or None. Schema and table names contain no dots."""
    if pattern.count(".") > 1:
        return "a scope pattern must be schema.table, with one dot"
    try:
        Scope((pattern,))
    except ProtocolError as error:
        return str(error)
    return None


def _texts(config: Config) -> tuple[tuple[str, list[str]], ...]:
    lists = ("peers", "allow_interfaces", "deny_interfaces", "scope", "attachments_on_demand")
    return (("listen", [config.listen]), *((name, getattr(config, name)) for name in lists))


def _peer_errors(peers: list[str]) -> Iterator[str]:
    from meshnode.net.host.addresses import parse_peer  # read-only commands do not need it

    for peer in peers:
        try:
            parse_peer(peer)
        except MeshError as error:
            yield f"`peers`: {error}"


def _ssid_errors(ssids: list[str]) -> Iterator[str]:
    if len(ssids) > TRUSTED_SSIDS:
        yield f"`trusted_ssids`: at most {TRUSTED_SSIDS} names, not {len(ssids)}"
    for name in ssids:
        if not 1 <= len(name.encode("utf-8", "surrogatepass")) <= SSID_BYTES:
            yield f"`trusted_ssids`: a Wi-Fi network name must have 1 to {SSID_BYTES} bytes, got {_short_repr(name)}"
        if not _is_valid_unicode(name):
            yield f"`trusted_ssids`: {name!r} is not valid Unicode"


def _is_valid_unicode(text: str) -> bool:
    return not any(0xD800 <= ord(character) < 0xE000 for character in text)


def _short_repr(value: Any) -> str:
    text = repr(value)
    return text if len(text) <= SHOWN_CHARACTERS else f"{text[:SHOWN_CHARACTERS]}…"
