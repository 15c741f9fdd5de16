"""Agree with the other members on a file's profile (PROTOCOL.md §21.5).

The files that share tables must also share a profile, or they would show different rows. Each device publishes its own
in the definition of one table, so it reaches the members that may have those tables, ahead of their events.

| The best published profile  | A file without synced rows | Any other file |
|-----------------------------|----------------------------|----------------|
| Is the user's latest choice | Takes it                   | Takes it       |
| Was only recognized         | Takes it                   | Keeps its own  |
| None, but the files sync    | Drops a recognized one     | Keeps its own  |

A profile is *recognized* if it ships with meshnode and was picked by the file's schema, not by the user. So installing
a release with new profiles never changes how a file syncs.
"""

from __future__ import annotations

from collections.abc import Collection
from typing import NamedTuple

import msgspec

from meshnode.engine.core.context import Context
from meshnode.features.adoption.profiles import changes
from meshnode.features.adoption.profiles.mistakes import ProfileError, checked
from meshnode.features.adoption.questions import QuestionError
from meshnode.features.adoption.sync import base_rows, bindings
from meshnode.features.adoption.sync.bindings import Scan
from meshnode.features.adoption.sync.workspace import Workspace, mesh_schema
from meshnode.model.hlc import Hlc
from meshnode.model.profiles import ChosenProfile, Profile
from meshnode.model.record import READER
from meshnode.model.schema_records import MAX_REVISION, PublishedProfile
from meshnode.model.tokens import token_name
from meshnode.store.sqlite.database import Tx
from meshnode.store.tables import adopted_files
from meshnode.store.tables.adopted_files import AdoptedFile, FileOptions, Question


class MembersChoice(NamedTuple):
    """The profile in use by the members' files that share a table with this one.

    `best` is the published profile that takes precedence. `syncs_without` says that they have synced rows without any.
    """

    best: PublishedProfile | None
    syncs_without: bool  # they have rows and no profile

    def for_new_file(self, recognized: ChosenProfile) -> ChosenProfile:
        """Return the profile of a file that has not synced yet. Raises QuestionError."""
        if self.best is not None:
            return _decode(self.best)
        return ChosenProfile() if self.syncs_without else recognized

    def overruled_by(self, profile: Profile, now_ms: int) -> ChosenProfile:
        """Return the user's choice, dated so that it wins even if another device's clock is ahead."""
        after_ms = min(self.best.at_ms + 1, MAX_REVISION) if self.best else 0
        return ChosenProfile(profile, by_user=True, at_ms=max(now_ms, after_ms))


def members_choice(context: Context, tx: Tx, options: FileOptions, tables: Collection[str]) -> MembersChoice:
    """Return the profile of the members' files that have one of these tables."""
    mesh = mesh_schema(context, tx)
    plain = [options.renamed.get(name, name) for name in tables if not options.flags.is_local(name)]
    names = {(options.schema, form) for name in plain for form in (name, token_name(name))} & mesh.tables.keys()
    # Each file is identified by its member, and that member's number for it.
    files = {(site, each.file.file) for name in names for site, each in mesh.tables[name].by_site.items() if each.file}
    published = [
        each.file.profile
        for site, each in mesh.with_profile
        if each.file and each.file.profile and (site, each.file.file) in files
        if _may_choose(context, site, each.issued)
    ]
    if published or all(site == context.site for site, _ in files):
        return MembersChoice(max(published, key=_precedence, default=None), syncs_without=False)
    # Other members have the file and no profile. Note whether they have synced rows that way.
    return MembersChoice(None, any(bindings.has_events(tx, context.tables.entry(tx, *name).no) for name in names))


def follow_members(workspace: Workspace, file: AdoptedFile) -> None:
    """Take the members' profile if the module's table says so. Raises QuestionError if the file cannot."""
    options, chosen = file.options, file.options.chosen
    if not workspace.mesh.with_profile and chosen == ChosenProfile():
        return
    members = members_choice(workspace.context, workspace.tx, options, options.tables)
    own = published_form(chosen)
    if members.best == own:
        return
    bound = bindings.read_bindings(workspace.tx, file.no)
    # The tables that have synced rows.
    in_use = [each for no, each in bound.items() if each.scan is not Scan.MATCH and _has_base(workspace, no)]
    if members.best and members.best.by_user and (own is None or _precedence(members.best) > _precedence(own)):
        chosen = _decode(members.best)
    elif not (chosen.by_user or in_use):
        chosen = members.for_new_file(chosen)
    if chosen != options.chosen:
        after = changes.with_profile(options, chosen)
        if reason := changes.refusal(options, after, in_use):
            raise _cannot_follow(f"{reason}: release the file and adopt it again")
        adopted_files.save(workspace.tx, file.path, after, file.state)


def published_form(chosen: ChosenProfile) -> PublishedProfile | None:
    """Return a file's profile as the members get it, or None if there is nothing to tell them."""
    if not chosen.by_user and chosen.profile == Profile():
        return None
    return PublishedProfile(msgspec.json.encode(chosen.profile).decode(), chosen.by_user, chosen.at_ms)


def _may_choose(context: Context, site: bytes, issued: Hlc) -> bool:
    """Return whether a member had the right to choose a profile. A reader could backdate one, so it never has."""
    member = context.membership.by_site.get(site)
    return member is not None and member.role != READER and context.membership.judge(site, issued) is None


def _has_base(workspace: Workspace, table_no: int) -> bool:
    """Return whether any of a table's rows has been synced with the file."""
    return bool(base_rows.page(workspace.tx, table_no, b"", 1))


def _precedence(published: PublishedProfile) -> tuple[bool, int, str]:
    """Return a sort key: a user's latest choice wins, and without one the first profile that was recognized."""
    return published.by_user, published.at_ms if published.by_user else -published.at_ms, published.json


def _decode(published: PublishedProfile) -> ChosenProfile:
    """Parse and validate a member's profile. Raises QuestionError if this release cannot read it."""
    try:
        return ChosenProfile(checked(msgspec.json.decode(published.json)), published.by_user, published.at_ms)
    except (ProfileError, msgspec.DecodeError, RecursionError) as error:
        raise _cannot_follow(f"this release cannot read it ({error}): upgrade meshnode") from error


def _cannot_follow(reason: str) -> QuestionError:
    text = f"another device has chosen a profile, but {reason}, or choose another with `--profile`"
    return QuestionError(text, Question.NONE)
