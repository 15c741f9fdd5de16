"""The node's home: keys, configuration, incarnation, lock and control socket (protocol §3, §8, §9).

Only the database may be elsewhere. The file `unfinished` exists during initialization, so that an interrupted attempt
can be repeated. A home without that marker is never initialized over its contents.
"""

from __future__ import annotations  # `inspect.signature` cannot resolve names imported only for type checking

import os
import platform
import socket
from contextlib import suppress
from pathlib import Path
from typing import TYPE_CHECKING, Any, cast

from meshnode.errors import ConfigError, IdentityError, NotFoundError, UsageError, reason_of
from meshnode.home.app_home import DATABASE, app_name
from meshnode.home.config import Config
from meshnode.home.config_file import change_settings, load_config
from meshnode.home.config_toml import config_text
from meshnode.home.key_file import is_protected, keyring_entry_name, read_key, write_key
from meshnode.home.lock import TOKEN_FILE
from meshnode.home.passphrase import Passphrase
from meshnode.limits import DEFAULT_PORT
from meshnode.util.private_files import (
    make_folder_private,
    require_private_file,
    require_private_folder,
    sync_folder,
    write_private,
)

if TYPE_CHECKING:  # read-only commands do not load libsodium
    from meshnode.model.site import SiteKey

INCARNATION_BYTES = 16  # protocol §8
# Contents of `unfinished` during a join or an identity import. It is empty while creating a mesh.
JOINING = b"joining\n"
IMPORT = b"import\n"


def _file(name: str, doc: str) -> Path:
    """Return a property for the path of a file in the home."""
    return cast(Path, property(lambda home: home.path / name, doc=doc))


class Home:
    """The directory that holds a node's keys, settings and, by default, its database.

    Pass a `Home` instead of a path to use these options. `config` is used instead of reading `config.toml`.
    `passphrase` unlocks protected keys, and protects the keys of a new node. `encrypt` encrypts the node's database
    and the files of `node.database`, which needs the `meshnode[encrypted]` extra. To encrypt an existing home, it needs
    a passphrase too.
    """

    __slots__ = ("config", "encrypt", "passphrase", "path")

    config_path = _file("config.toml", "The settings file, `config.toml`.")
    dashboard_port_path = _file("dashboard-port", "The dashboard's last port.")
    incarnation_path = _file("incarnation", "The database's incarnation id, to detect a restore (protocol §8).")
    lock_path = _file("lock", "The lock held by a running node or by a command that writes.")
    manifest_path = _file("manifest", "The state needed to rebuild a lost database.")
    moved_path = _file("moved", "The marker file written when `identity export` moves this device elsewhere.")
    port_path = _file("port", "The chosen UDP port, if the settings specify none.")
    recovery_key_path = _file("recovery.key", "The recovery key, to be moved off the device (protocol §9).")
    next_recovery_key_path = _file("recovery.key.new", "The recovery key of a new mesh while the device moves there.")
    renewed_key_path = _file("site.key.new", "The file with the new site key during `identity renew`.")
    site_key_path = _file("site.key", "The site key: a COSE_Key, or encrypted PKCS#8 if it has a passphrase.")
    socket_path = _file("control.sock", "The control socket of a running node.")
    token_path = _file(TOKEN_FILE, "A running node's control port and token, on systems without Unix sockets.")
    unfinished_path = _file("unfinished", "The marker file that exists while the home is being initialized.")

    def __init__(
        self,
        path: str | os.PathLike[str],
        config: Config | None = None,
        *,
        passphrase: Passphrase | str | None = None,
        encrypt: bool = False,
    ) -> None:
        self.encrypt = encrypt
        self.path = Path(path).absolute()
        self.config = load_config(self.config_path) if config is None else config
        self.passphrase = passphrase if isinstance(passphrase, Passphrase) else Passphrase(passphrase)

    @classmethod
    def load(cls, path: Path, *, passphrase: Passphrase | None = None) -> Home:
        """Return the home of an existing node. Raises NotFoundError if there is none."""
        return cls(path, passphrase=passphrase).reloaded()

    def reloaded(self) -> Home:
        """Return this home with its settings read again. Raises NotFoundError if it has no node."""
        self.refuse_empty()
        return Home(self.path, passphrase=self.passphrase, encrypt=self.encrypt)

    @property
    def founded(self) -> bool:
        """Whether a mesh was created or joined here, even if some files have been lost since."""
        node_files = (self.incarnation_path, self.site_key_path, self.path / DATABASE)
        try:
            return not _exists(self.unfinished_path) and any(map(_exists, node_files))
        except OSError as error:
            raise ConfigError(
                f"cannot access {self.path}: {error.strerror}; "
                "run meshnode as the user who owns it, or choose another --home"
            ) from error

    @property
    def database_path(self) -> Path:
        """The SQLite file: the `database` setting relative to the home, or `meshnode.db`."""
        if not self.config.database:
            return self.path / DATABASE
        return (self.path / Path(self.config.database).expanduser()).absolute()

    def prepare(self) -> None:
        """Create the folder with mode 0700. An existing one that holds at most a config file gets that mode too."""
        try:
            self.path.mkdir(mode=0o700, parents=True, exist_ok=True)
            if all(each == self.config_path for each in self.path.iterdir()):
                make_folder_private(self.path)
        except OSError as error:
            raise ConfigError(f"cannot create the node's home {self.path}: {reason_of(error)}") from error
        require_private_folder(self.path)

    def refuse_empty(self) -> None:
        """Raise NotFoundError if the home has no node, or UsageError if the path is not a folder."""
        founded = self.founded
        if self.path.exists() and not self.path.is_dir():
            raise UsageError(f"{self.path} is not a folder; choose another --home")
        if not founded:
            raise NotFoundError(f"there is no node in {self.path}: create a mesh with `meshnode init`, or `join` one")

    def refuse_founded(self) -> None:
        """Raise UsageError if the home already has a node."""
        if self.founded:
            raise UsageError(f"there is already a node in {self.path}; use it, or choose another --home")

    def site_key(self) -> SiteKey:
        """Read the site key. Fails if other users can read it or the recovery key."""
        require_private_file(self.recovery_key_path)
        return self._read_key(self.site_key_path)

    def recovery_key(self) -> SiteKey:
        """Read the recovery key. Raises IdentityError if it is no longer in the home."""
        return self._read_key(self.recovery_key_path)

    def write_site_key(self, seed: bytes) -> SiteKey:
        """Store and return a new site key, or return the one left by an interrupted initialization."""
        return self._write_key(self.site_key_path, seed)

    def write_recovery_key(self, seed: bytes) -> SiteKey:
        """Store and return a new recovery key, or return the one left by an interrupted initialization."""
        return self._write_key(self.recovery_key_path, seed)

    def incarnation(self) -> bytes | None:
        """Return the stored incarnation id, or None if the file is missing. Raises IdentityError if it is damaged."""
        try:
            text = self.incarnation_path.read_text(encoding="ascii").strip()
            incarnation = bytes.fromhex(text)
        except FileNotFoundError:
            return None
        except (OSError, ValueError) as error:
            raise IdentityError(f"cannot read {self.incarnation_path}: {reason_of(error)}") from error
        if len(incarnation) != INCARNATION_BYTES:
            raise IdentityError(f"{self.incarnation_path} is damaged: expected {INCARNATION_BYTES} bytes in hex")
        return incarnation

    def write_incarnation(self, incarnation: bytes) -> None:
        """Store the incarnation id of a new or renewed database."""
        write_private(self.incarnation_path, incarnation.hex().encode() + b"\n")

    def refuse_joining(self) -> None:
        """Raise UsageError if a join is unfinished, so that a new mesh is not created here by accident."""
        try:
            begun = self.unfinished_path.read_bytes()
        except OSError:
            return
        if begun == JOINING:
            raise UsageError(
                f"{self.path} has an unfinished join; run `meshnode join INVITE` with the same or a new invite, or "
                "create a new mesh with `meshnode init`. In Python, pass `invite` again, or use a new home"
            )

    def begin(self, making: bytes = b"") -> None:
        """Start initializing the home. `making` is empty for a new mesh, or `JOINING` or `IMPORT`.

        Keys left by an interrupted import are removed, because they belong to another identity.
        """
        self.refuse_founded()
        if self.encrypt:
            from meshnode.store.sqlite.sqlcipher import sqlcipher  # commands that talk to a node do not load the store

            sqlcipher()  # fail before creating anything if it is not installed
        unfinished = self.unfinished_path.read_bytes() if self.unfinished_path.exists() else b""
        if IMPORT in (making, unfinished):
            self.site_key_path.unlink(missing_ok=True)
            self.recovery_key_path.unlink(missing_ok=True)
        self.manifest_path.unlink(missing_ok=True)  # it would describe an earlier attempt's database
        self.sweep()
        write_private(self.unfinished_path, making)

    def sweep(self) -> None:
        """Remove temporary files left by a killed process, which may contain keys. The caller must hold the lock."""
        stems = {f".{path.name}" for path in state_files(self)}
        for temporary in self.path.glob(".*.[0-9]*"):  # as `write_private` names them
            if temporary.stem in stems:
                temporary.unlink(missing_ok=True)

    def finish(self) -> None:
        """Mark the initialization as complete."""
        self.unfinished_path.unlink()
        sync_folder(self.path)

    @property
    def port(self) -> int:
        """The UDP port: the `port` setting, or else the one chosen at initialization (protocol §11)."""
        if self.config.port:
            return self.config.port
        try:
            return int(self.port_path.read_text(encoding="ascii"))
        except OSError, ValueError:
            return 0  # no port was stored, or its file is unreadable

    def write_port(self, port: int) -> None:
        """Store the chosen port, unless the settings specify one."""
        if not self.config.port:
            write_private(self.port_path, f"{port}\n".encode())

    def renewed_key(self) -> SiteKey:
        """Read the new site key of a renewal in progress."""
        return self._read_key(self.renewed_key_path)

    def write_renewed_key(self, seed: bytes) -> SiteKey:
        """Store and return a renewal's key, protected like the site key. An existing one is reused."""
        if not self.renewed_key_path.exists():
            self._write_like_site_key(self.renewed_key_path, seed)
        return self.renewed_key()

    def write_next_recovery_key(self, seed: bytes) -> None:
        """Store a new mesh's recovery key, protected like the site key. `finish_merge` installs or removes it."""
        self._write_like_site_key(self.next_recovery_key_path, seed)

    def _write_like_site_key(self, path: Path, seed: bytes) -> None:
        self.site_key()  # caches the passphrase, if there is one
        protected = is_protected(self.site_key_path)
        entry = keyring_entry_name(self.site_key_path)
        write_key(path, seed, self.passphrase.said() if protected else None, entry)

    def _read_key(self, path: Path) -> SiteKey:
        require_private_folder(self.path)
        return read_key(path, self.passphrase)

    def _write_key(self, path: Path, seed: bytes) -> SiteKey:
        """Store and return a key. One left by an interrupted initialization is reused, and `seed` is then ignored."""
        if not path.exists():
            write_key(path, seed, self.passphrase.said())
        key = self._read_key(path)
        if self.passphrase.said() is not None and not is_protected(path):  # that attempt had no passphrase
            write_key(path, key.seed, self.passphrase.said())
        return key

    def change_setting(self, setting: str, value: Any) -> Config:
        """Change a setting in `config.toml` and return the new config. Raises ConfigError if it is invalid."""
        self.config = change_settings(self.config_path, {setting: value}).after.config
        return self.config

    def write_config(self, config: Config) -> None:
        """Write the settings of a new node, or add only its name to an existing file that sets none."""
        if not self.config_path.exists():
            self.config = config
            write_private(self.config_path, config_text(config).encode())
        elif config.name != platform.node():  # an empty name already means the host name
            with suppress(ConfigError):  # the file may be read-only on purpose
                if not load_config(self.config_path).name:
                    self.change_setting("name", config.name)


def state_files(home: Home) -> list[Path]:
    """Return the files that can make up a device, apart from its database. The site key comes first."""
    keys = [home.site_key_path, home.renewed_key_path, home.recovery_key_path, home.next_recovery_key_path]
    markers = [home.moved_path, home.unfinished_path, home.incarnation_path]
    return [*keys, home.config_path, home.port_path, home.manifest_path, *markers]


def choose_port(home: Home) -> int:
    """Return 4747 if that UDP port is free, otherwise a port picked by the system (protocol §11).

    Applications never get 4747: two that are first started at different times would both keep it.
    """
    for port in (0,) if app_name(home.path) else (DEFAULT_PORT, 0):
        with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as probe:
            try:
                probe.bind(("", port))
            except OSError:
                continue
            return int(probe.getsockname()[1])
    raise ConfigError("no UDP port is free on this device")


def _exists(path: Path) -> bool:
    """Return whether a file exists. Raises OSError if that is unknown, which `Path.exists` hides."""
    try:
        path.stat()
    except FileNotFoundError, NotADirectoryError, ValueError:
        return False
    return True
