"""Checks of the home: its permissions, settings, keys and identity (protocol §3, §8, §9)."""

import os
import stat
from collections.abc import Iterable, Iterator
from contextlib import closing, suppress
from dataclasses import dataclass
from pathlib import Path

from meshnode.admin.doctor.context import DiagnosticContext, failed, or_passed, passed, warned
from meshnode.api.views.common import IDENTITY_CHOICE_HINT
from meshnode.api.views.doctor import FindingView
from meshnode.errors import ConfigError, IdentityError, LockedError, MeshError
from meshnode.home import location
from meshnode.home.config_file import load_config
from meshnode.home.directory import IMPORT, JOINING, Home
from meshnode.home.key_file import is_protected, read_key
from meshnode.home.move_marker import moved_text, read_move_marker
from meshnode.model.site import site_text
from meshnode.store.sqlite import meta
from meshnode.store.sqlite.meta import DUPLICATE_IDENTITY

SEE_HOME = "fix the file permissions (see the `home` check)"
UNLOCK_ADVICE = "run doctor in a terminal, or supply the passphrase with `--passphrase-fd N`"
OTHERS = 0o077  # permission bits of group and others
_RESUME_ADVICE = {
    JOINING: "run `meshnode join INVITE` again, or create a new mesh with `meshnode init`",
    IMPORT: "run `meshnode identity import FILE` again",
}

FROM_BACKUP = (
    "restore it from a backup (`meshnode restore FILE`), or run `meshnode join INVITE` in a new home and "
    "`meshnode retire DEVICE` for this device"
)


@dataclass(frozen=True, slots=True)
class FileFacts:
    path: str
    mode: int
    owner: int
    readable: bool = True  # by the current user
    key: bool = False  # it holds a private key


def check_home(context: DiagnosticContext) -> list[FindingView]:
    """Check that the home contains a node and that other users cannot read its keys."""
    home, path = context.home, context.home.path
    try:
        if path.is_file():
            return [failed("home", f"{path} is not a folder", "choose another --home, or move that file away")]
        os.listdir(path)  # only to find out whether that is permitted
    except FileNotFoundError, NotADirectoryError:
        todo = "create a mesh with `meshnode init`, or join one with `meshnode join INVITE`"
        return [failed("home", f"there is no node in {path}", todo)]
    except OSError as error:
        todo = "run meshnode as the user who owns the folder, or choose another --home"
        return [failed("home", f"cannot list {path}: {error.strerror or error}", todo)]
    findings: list[FindingView] = []
    if os.name == "posix" and hasattr(os, "geteuid") and (folder := _file_facts(path)):  # Windows has no modes
        findings += permission_problems(folder, _private_files(home), os.geteuid())
    if risk := location.location_risk(path):
        findings.append(warned("home", risk, location.ADVICE))
    if todo := _unfinished_setup(home):
        findings.append(failed("home", f"the setup of {path} was not finished", todo))
    elif not home.founded:
        todo = "create one with `meshnode init` or `meshnode join INVITE`, or run `meshnode restore FILE`"
        findings.append(failed("home", f"there is no node in {path}", todo))
    return or_passed("home", findings, f"{path}, accessible only to its owner" if os.name == "posix" else str(path))


def _private_files(home: Home) -> list[FileFacts]:
    """Describe the home's files, except a database that an application owns and chooses the mode of."""
    keys = (home.site_key_path, home.recovery_key_path, home.renewed_key_path)
    database = () if home.config.database else (home.database_path, Path(f"{home.database_path}-wal"))
    paths = (*keys, home.config_path, home.incarnation_path, home.token_path, *database)
    return [facts for each in paths if (facts := _file_facts(each, key=each in keys))]


def _unfinished_setup(home: Home) -> str:
    try:
        return _RESUME_ADVICE.get(home.unfinished_path.read_bytes(), "run `meshnode init` again")
    except OSError:
        return ""


def _file_facts(path: Path, *, key: bool = False) -> FileFacts | None:
    try:
        found = path.stat()
    except OSError:
        return None
    return FileFacts(str(path), stat.S_IMODE(found.st_mode), found.st_uid, os.access(path, os.R_OK), key)


def is_unreadable(path: Path) -> bool:
    return path.exists() and not os.access(path, os.R_OK)


def permission_problems(folder: FileFacts, files: Iterable[FileFacts], user: int) -> Iterator[FindingView]:
    """Report wrong owners, and access by other users. `user` is the effective user id."""
    if folder.mode & OTHERS:
        yield failed(
            "home", f"other users can access {folder.path} (mode {folder.mode:04o})", f"`chmod 700 {folder.path}`"
        )
    if folder.owner != user:
        who = f"{folder.path} belongs to user {folder.owner}, but meshnode is running as user {user}"
        todo = "run meshnode as that user, who may be unable to read files written by another"
        if user != 0:  # root can read the files anyway, so it only gets a warning
            yield failed("home", who, todo)
            return  # further access errors have the same cause
        yield warned("home", who, todo)
    for file in files:
        if file.owner != folder.owner:
            todo = f"`chown {folder.owner} {file.path}`"
            yield failed("home", f"{file.path} belongs to user {file.owner}, and the home to {folder.owner}", todo)
        elif not file.readable:
            yield failed("home", f"{file.path} cannot be read", f"`chmod 600 {file.path}`")
        if file.mode & OTHERS:
            what = f"{file.path} can be read by others (mode {file.mode:04o})"
            todo = f"`chmod 600 {file.path}`"
            if file.key:
                yield failed("home", what, f"{todo}; if the key may have been copied, revoke it with `meshnode retire`")
            else:
                yield warned("home", what, todo)


def check_config(context: DiagnosticContext) -> list[FindingView]:
    """Validate the file on disk, which may differ from what a running node loaded."""
    path = context.home.config_path
    try:
        load_config(path)
    except ConfigError as error:
        todo = f"fix the lines of {path} that `meshnode config check` lists; deleting it loses the name and port"
        return [failed("config", str(error), SEE_HOME if is_unreadable(path) else todo)]
    if path.exists():
        return passed("config", f"{path} is valid")
    now = "after the next restart" if context.running else "as a result"
    found = f"{path} is missing; {now} every setting has its default, including `port` and `name`"
    return [warned("config", found, "restore it from a backup, or run `meshnode config set SETTING VALUE`")]


@dataclass(frozen=True, slots=True)
class _Stored:
    """The identity in the database. Empty if it cannot be opened, which the `database` check reports."""

    site: str = ""
    incarnation: bytes | None = None
    twin: bool = False  # a peer saw two copies of this device running


def _stored_identity(context: DiagnosticContext) -> _Stored:
    try:
        file = context.database()
        immutable = not context.running and file.is_immutable
        with closing(file.reader(immutable=immutable)) as reader, reader.snapshot() as tx:
            site, incarnation = meta.read_bytes(tx, meta.SITE), meta.read_bytes(tx, meta.INCARNATION)
            return _Stored(site_text(site), incarnation, meta.read(tx, DUPLICATE_IDENTITY) is not None)
    except MeshError:
        return _Stored()


def check_key(context: DiagnosticContext) -> list[FindingView]:
    path = context.home.site_key_path
    try:
        protection = _protection(path)
        site = site_text(read_key(path, context.home.passphrase).site)
    except LockedError:
        return [warned("key", f"{path} was not checked because it needs a passphrase", UNLOCK_ADVICE)]
    except MeshError as error:
        return [failed("key", str(error), SEE_HOME if _has_wrong_permissions(path) else FROM_BACKUP)]
    stored_site = _stored_identity(context).site
    if stored_site not in ("", site):
        found = f"{path} belongs to device {site[:8]}, but the database to device {stored_site[:8]}"
        return [failed("key", found, "restore a matching key and database with `meshnode restore FILE`")]
    return passed("key", f"device {site[:8]}, {protection}{', matches the database' if stored_site else ''}")


def _protection(path: Path) -> str:
    return "protected by a passphrase" if is_protected(path) else "no passphrase"


def _has_wrong_permissions(path: Path) -> bool:
    """Return whether the key file is unreadable, or is refused because other users can read it."""
    try:
        return is_unreadable(path) or (os.name == "posix" and bool(path.stat().st_mode & OTHERS))
    except OSError:
        return False


def check_recovery(context: DiagnosticContext) -> list[FindingView]:
    path = context.home.recovery_key_path
    if not path.exists():
        found = "the recovery key is not in this device's home; the mesh's creator should keep it in a safe place"
        return passed("recovery", found)
    about = str(path)
    with suppress(IdentityError):  # it is readable by others, which the `home` check reports
        about += f", {_protection(path)}"
    todo = f"move {path} off this device to a safe place; you need it to retire a stolen authority"
    return [warned("recovery", f"the recovery key is still on this device ({about})", todo)]


def check_identity(context: DiagnosticContext) -> list[FindingView]:
    return or_passed("identity", _identity_problems(context), "no other copy of this device was detected")


def _identity_problems(context: DiagnosticContext) -> Iterator[FindingView]:
    home, stored = context.home, _stored_identity(context)
    if marker := read_move_marker(home):
        yield failed("identity", "this device was moved; this copy cannot write or sync", moved_text(marker))
    try:
        in_home = home.incarnation()
    except IdentityError as error:
        todo = f"restore a backup (`meshnode restore FILE`); or {IDENTITY_CHOICE_HINT}"
        yield failed("identity", str(error), SEE_HOME if is_unreadable(home.incarnation_path) else todo)
    else:
        if stored.incarnation not in (None, in_home):
            why = "is missing" if in_home is None else "does not match it"
            found = f"sending is paused because the database may be a copy: the home's incarnation file {why}"
            yield failed("identity", found, IDENTITY_CHOICE_HINT)
    if stored.twin:
        found = "sending is paused because another device saw two copies of this device running at once"
        yield failed("identity", found, IDENTITY_CHOICE_HINT)
    if home.renewed_key_path.exists():
        todo = "run `meshnode identity renew INVITE` again; any other command that writes undoes or finishes it"
        yield warned("identity", "the renewal of this device's identity was not finished", todo)
