"""Checks of the site key, the recovery key and copies of this device (profile §3, §8, §9). No fact holds a secret."""

from __future__ import annotations

import os
from collections.abc import Iterator
from contextlib import closing
from dataclasses import dataclass
from pathlib import Path

from meshnode.api.views.common import IDENTITY_CHOICE_HINT
from meshnode.api.views.doctor import FindingView
from meshnode.engine.core.publish_guard import DUPLICATE_IDENTITY
from meshnode.errors import IdentityError, LockedError, MeshError
from meshnode.features.doctor.context import DiagnosticContext
from meshnode.features.doctor.findings import failed, or_passed, passed, warned
from meshnode.features.doctor.home import OTHERS, SEE_HOME, is_unreadable
from meshnode.home.key_file import is_protected, read_key
from meshnode.home.move_marker import moved_text, read_move_marker
from meshnode.model.site import site_text
from meshnode.store.sqlite import meta

FROM_BACKUP = (
    "restore it from a backup (`meshnode restore FILE`), or run `meshnode join INVITE` in a new home and "
    "`meshnode retire SITE` for this device"
)


@dataclass(frozen=True, slots=True)
class _Stored:
    """The identity in the database. Empty if it cannot be opened, which the `database` check reports."""

    site: str = ""
    incarnation: str | None = None
    twin: bool = False  # a peer saw two copies of this device running


def _stored_identity(context: DiagnosticContext) -> _Stored:
    """Read the site, the incarnation, and whether a peer has seen two copies of this device running.

    The result is empty if the database cannot be opened, which the `database` check reports.
    """
    try:
        file = context.database()
        # SQLite can read a database in a read-only folder only as immutable, which assumes that nothing writes to it.
        immutable = not context.running and file.is_immutable
        with closing(file.reader(immutable=immutable)) as reader, reader.snapshot() as tx:
            site, incarnation = meta.read_bytes(tx, meta.SITE), meta.read_bytes(tx, meta.INCARNATION)
            return _Stored(site_text(site), incarnation.hex(), meta.read(tx, DUPLICATE_IDENTITY) is not None)
    except MeshError:
        return _Stored()


@dataclass(frozen=True, slots=True)
class KeyFacts:
    path: str
    site: str = ""  # empty if the key cannot be read
    error: str = ""
    wrong_permissions: bool = False  # the error is caused by file permissions
    locked: bool = False  # needs a passphrase that was not given
    protected: bool = False
    stored_site: str = ""  # empty if the database cannot be opened


def probe_key(context: DiagnosticContext) -> KeyFacts:
    path, protected = context.home.site_key_path, False
    try:
        protected = is_protected(path)
        site = site_text(read_key(path, context.home.passphrase).site)
    except LockedError:
        return KeyFacts(str(path), locked=True, protected=True)
    except MeshError as error:
        return KeyFacts(
            str(path), error=str(error), wrong_permissions=_has_wrong_permissions(path), protected=protected
        )
    return KeyFacts(str(path), site, protected=protected, stored_site=_stored_identity(context).site)


def _has_wrong_permissions(path: Path) -> bool:
    """Return whether the key file is unreadable, or is refused because other users can read it."""
    try:
        return is_unreadable(path) or (os.name == "posix" and bool(path.stat().st_mode & OTHERS))
    except OSError:
        return False


def evaluate_key(facts: KeyFacts) -> list[FindingView]:
    if facts.locked:
        todo = "run doctor in a terminal, or supply the passphrase with `--passphrase-fd N`"
        return [warned("key", f"{facts.path} was not checked because it needs a passphrase", todo)]
    if facts.error:
        return [failed("key", facts.error, SEE_HOME if facts.wrong_permissions else FROM_BACKUP)]
    # `stored_site` is empty if the database cannot be opened.
    if facts.stored_site and facts.stored_site != facts.site:
        found = f"{facts.path} belongs to site {facts.site[:8]}, but the database to site {facts.stored_site[:8]}"
        return [failed("key", found, "restore a matching key and database with `meshnode restore FILE`")]
    protection = "protected by a passphrase" if facts.protected else "no passphrase"
    match = ", matches the database" if facts.stored_site else ""
    return passed("key", f"site {facts.site[:8]}, {protection}{match}")


@dataclass(frozen=True, slots=True)
class RecoveryFacts:
    path: str
    in_home: bool
    protected: bool = False


async def probe_recovery(context: DiagnosticContext) -> RecoveryFacts:
    path = context.home.recovery_key_path
    try:
        return RecoveryFacts(str(path), path.exists(), path.exists() and is_protected(path))
    except IdentityError:  # readable by others, which the `home` check reports
        return RecoveryFacts(str(path), in_home=True)


def evaluate_recovery(facts: RecoveryFacts) -> list[FindingView]:
    if not facts.in_home:
        found = "the recovery key is not in this node's home; the mesh's creator should keep it in a safe place"
        return passed("recovery", found)
    protection = "protected by a passphrase" if facts.protected else "no passphrase"
    todo = f"move {facts.path} off this device to a safe place; you need it to retire a stolen authority"
    return [warned("recovery", f"the recovery key is still on this device ({facts.path}, {protection})", todo)]


@dataclass(frozen=True, slots=True)
class IdentityFacts:
    """Evidence that the device was copied, restored or moved."""

    in_home: str | None  # the incarnation in the home, or None if it is missing
    home_error: str = ""
    unreadable: bool = False  # this user may not read that file
    stored: str | None = None  # the incarnation in the database, or None if it cannot be opened
    twin: bool = False  # a peer saw two copies of this device running
    moved: str = ""  # the explanation, if the device was exported from this home
    renewing: bool = False  # a renewal was interrupted


def probe_identity(context: DiagnosticContext) -> IdentityFacts:
    """Read the incarnation from both the home and the database."""
    home, stored, error = context.home, _stored_identity(context), ""
    # Exporting the device to another home leaves this marker behind.
    move_marker = read_move_marker(home)
    in_home: bytes | None = None
    try:
        in_home = home.incarnation()
    except IdentityError as damaged:
        error = str(damaged)
    return IdentityFacts(
        None if in_home is None else in_home.hex(),
        error,
        is_unreadable(home.incarnation_path),
        stored.incarnation,
        stored.twin,
        "" if move_marker is None else moved_text(move_marker),
        home.renewed_key_path.exists(),
    )


def evaluate_identity(facts: IdentityFacts) -> list[FindingView]:
    """Check that this is the only active copy of the device."""
    return or_passed("identity", _identity_problems(facts), "no other copy of this device was detected")


def _identity_problems(facts: IdentityFacts) -> Iterator[FindingView]:
    if facts.moved:
        yield failed("identity", "this device was moved; this copy cannot write or sync", facts.moved)
    # `home_error` says why the incarnation file is unusable. `stored` is the database's incarnation, if it opens.
    if facts.home_error:
        todo = (
            SEE_HOME if facts.unreadable else f"restore a backup (`meshnode restore FILE`); or {IDENTITY_CHOICE_HINT}"
        )
        yield failed("identity", facts.home_error, todo)
    elif facts.stored is not None and facts.stored != facts.in_home:
        why = "is missing" if facts.in_home is None else "does not match it"
        found = f"sending is paused because the database may be a copy: the home's incarnation file {why}"
        yield failed("identity", found, IDENTITY_CHOICE_HINT)
    if facts.twin:
        found = "sending is paused because a peer saw two copies of this device running at once"
        yield failed("identity", found, IDENTITY_CHOICE_HINT)
    if facts.renewing:
        todo = "run `meshnode identity renew INVITE` again; any other command that writes undoes or finishes it"
        yield warned("identity", "the renewal of this device's identity was not finished", todo)
