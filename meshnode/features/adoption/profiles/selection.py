"""Select the profile for `adopt`: the user's, the one in effect, the members', or a shipped one, in that order."""

from __future__ import annotations

import sqlite3
from collections.abc import Collection
from typing import Final

from msgspec.structs import replace

from meshnode.engine.core.ancestry_periods import old_members
from meshnode.engine.core.context import Context
from meshnode.errors import UsageError
from meshnode.features.adoption.file import schema
from meshnode.features.adoption.profiles import catalog, fit, sharing
from meshnode.features.adoption.profiles.mistakes import suggestion
from meshnode.features.adoption.session import Host
from meshnode.model.formatting import quoted
from meshnode.model.profiles import ChosenProfile, Profile
from meshnode.store.sqlite.database import Tx
from meshnode.store.tables.adopted_files import FileOptions

_OLD_MEMBER: Final = (
    "another device runs a release without profiles, and may not sync every table of this file: upgrade it first"
)


def select(
    host: Host, db: sqlite3.Connection, options: FileOptions, wanted: Profile | None, *, is_new: bool
) -> tuple[ChosenProfile, list[str]]:
    """Return the file's profile, and warnings about it. Raises ProfileError if the user's does not fit.

    `wanted` is the profile that the user has named, if any, and is empty for "none". `is_new` says that the file is not
    adopted yet.
    """
    shipped, warnings = catalog.recognize(db), []
    # A name that is not valid UTF-8 is not a `str`.
    tables = [name for name in schema.application_tables(db) if isinstance(name, str)]
    if wanted is not None:
        if tables and (sign := fit.missing_sign(db, wanted.recognize)):
            warnings.append(f"the profile does not recognize this database: {sign}")
        if wanted not in (*catalog.shipped().values(), options.chosen.profile):  # only a new, custom one is checked
            warnings += fit.check_names(db, wanted)

    # An old member runs a release without profiles, so no profile is picked automatically.
    has_old_member = bool((shipped or wanted) and host.transact(old_members))
    if has_old_member and wanted != Profile():
        warnings.append(_OLD_MEMBER)

    def job(context: Context, tx: Tx) -> ChosenProfile:
        members = sharing.members_choice(context, tx, options, tables)
        if wanted is not None:
            return members.overruled_by(wanted, context.env.wall_ms())
        recognized = ChosenProfile()
        if shipped and not has_old_member:
            recognized = ChosenProfile(shipped, at_ms=context.env.wall_ms())
        # A new file gets the members' profile, or none if they sync without one, and only otherwise the recognized one.
        return members.for_new_file(recognized) if is_new else options.chosen

    chosen = host.transact(job)
    # Mention the shipped profile, unless the user has chosen an unrelated one.
    is_replaceable = shipped is not None and (not chosen.by_user or chosen.profile.name == shipped.name)
    if shipped is not None and is_replaceable and wanted is None and shipped != chosen.profile:
        warnings.append(
            f"the file does not use this release's profile for it: add `--profile {shipped.name}` to use that on "
            "every device"
        )
    if untested := catalog.untested_tables(db, replace(options, chosen=chosen)):
        warnings.append(f"{untested}: {catalog.UNTESTED_ADVICE}")
    return chosen, warnings


def root_names(profile: Profile) -> list[str]:
    """Return the roots that a profile's paths are relative to."""
    return sorted({root for table in profile.tables.values() for root in table.paths.values()})


def check_roots(options: FileOptions, given: Collection[str]) -> list[str]:
    """Raise UsageError for a root that the profile lacks, or return a warning if it has no paths yet.

    `given` has the names from `--root NAME=DIR`.
    """
    named = root_names(options.profile)
    for root in (each for each in given if each not in named):
        if named:
            raise UsageError(f"the profile has no root {quoted(root)}: {suggestion(root, named)}")
        return [f"the root {quoted(root)} has no effect until the file gets a profile with `paths`"]
    return []
