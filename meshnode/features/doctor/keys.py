"""Checks of the site key, the recovery key and copies of this device (profile §3, §8, §9)."""

from __future__ import annotations

import os
from collections.abc import Iterator
from contextlib import closing, suppress
from dataclasses import dataclass
from pathlib import Path

from meshnode.api.views.common import IDENTITY_CHOICE_HINT
from meshnode.api.views.doctor import FindingView
from meshnode.errors import IdentityError, LockedError, MeshError
from meshnode.features.doctor.context import DiagnosticContext
from meshnode.features.doctor.findings import failed, or_passed, passed, warned
from meshnode.features.doctor.home import OTHERS, SEE_HOME, UNLOCK_ADVICE, is_unreadable
from meshnode.home.key_file import is_protected, read_key
from meshnode.home.move_marker import moved_text, read_move_marker
from meshnode.model.site import site_text
from meshnode.store.sqlite import meta
from meshnode.store.sqlite.meta import DUPLICATE_IDENTITY

FROM_BACKUP = (
    "restore it from a backup (`meshnode restore FILE`), or run `meshnode join INVITE` in a new home and "
    "`meshnode retire SITE` for this device"
)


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
        found = f"{path} belongs to site {site[:8]}, but the database to site {stored_site[:8]}"
        return [failed("key", found, "restore a matching key and database with `meshnode restore FILE`")]
    return passed("key", f"site {site[:8]}, {protection}{', matches the database' if stored_site else ''}")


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
        found = "the recovery key is not in this node's home; the mesh's creator should keep it in a safe place"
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
        found = "sending is paused because a peer saw two copies of this device running at once"
        yield failed("identity", found, IDENTITY_CHOICE_HINT)
    if home.renewed_key_path.exists():
        todo = "run `meshnode identity renew INVITE` again; any other command that writes undoes or finishes it"
        yield warned("identity", "the renewal of this device's identity was not finished", todo)
