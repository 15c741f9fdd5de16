"""Probes of the keys and the identity stored in the database. The facts contain no secrets."""

from __future__ import annotations

import asyncio
import os
from contextlib import closing
from dataclasses import dataclass
from pathlib import Path

from meshnode.engine.core.publish_guard import DUPLICATE_IDENTITY
from meshnode.errors import IdentityError, LockedError, MeshError
from meshnode.features.doctor.context import DiagnosticContext
from meshnode.features.doctor.home import OTHERS
from meshnode.features.doctor.keys import IdentityFacts, KeyFacts, RecoveryFacts
from meshnode.features.doctor.probe_home import is_unreadable
from meshnode.home.key_file import is_protected, read_key
from meshnode.home.move_marker import moved_text, read_move_marker
from meshnode.model.site import site_text
from meshnode.store.sqlite import meta


@dataclass(frozen=True, slots=True)
class _Stored:
    """The identity in the database. Empty if it cannot be opened, which the `database` check reports."""

    site: str = ""
    incarnation: str | None = None
    twin: bool = False


def _stored(context: DiagnosticContext) -> _Stored:
    try:
        file = context.database()
        standalone = not context.running and file.stands_alone
        with closing(file.reader(immutable=standalone)) as reader, reader.snapshot() as tx:
            site, incarnation = meta.read_bytes(tx, meta.SITE), meta.read_bytes(tx, meta.INCARNATION)
            return _Stored(site_text(site), incarnation.hex(), meta.read(tx, DUPLICATE_IDENTITY) is not None)
    except MeshError:
        return _Stored()


async def probe_key(context: DiagnosticContext) -> KeyFacts:
    """Read the site key, using the home's passphrase if needed."""
    return await asyncio.to_thread(_key, context)


def _key(context: DiagnosticContext) -> KeyFacts:
    path, protected = context.home.site_key_path, False
    try:
        protected = is_protected(path)
        site = site_text(read_key(path, context.home.passphrase).site)
    except LockedError:
        return KeyFacts(str(path), locked=True, protected=True)
    except MeshError as error:
        return KeyFacts(str(path), error=str(error), modes=_modes(path), protected=protected)
    return KeyFacts(str(path), site, protected=protected, stored_site=_stored(context).site)


def _modes(path: Path) -> bool:
    """Return whether the key file is unreadable, or is refused because other users can read it."""
    try:
        return is_unreadable(path) or (os.name == "posix" and bool(path.stat().st_mode & OTHERS))
    except OSError:
        return False


async def probe_recovery(context: DiagnosticContext) -> RecoveryFacts:
    """Look for the recovery key in the home."""
    path = context.home.recovery_key_path
    try:
        return RecoveryFacts(str(path), path.exists(), path.exists() and is_protected(path))
    except IdentityError:  # readable by others, which the `home` check reports
        return RecoveryFacts(str(path), True)


async def probe_identity(context: DiagnosticContext) -> IdentityFacts:
    """Read the incarnation from both the home and the database."""
    return await asyncio.to_thread(_identity, context)


def _identity(context: DiagnosticContext) -> IdentityFacts:
    home, stored, error = context.home, _stored(context), ""
    mark = read_move_marker(home)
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
        "" if mark is None else moved_text(mark),
        home.renewed_key_path.exists(),
    )
