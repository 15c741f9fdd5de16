"""Select a file's profile, agree on it with the other members (PROTOCOL.md §21.5), and put it into effect.

`adopt` takes the user's, the one in effect, the members', or a shipped one, in that order.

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

import sqlite3
from collections.abc import Collection, Iterable, Mapping
from typing import NamedTuple

import msgspec
from msgspec.structs import replace

from meshnode.app_files.adoption.profiles import catalog, fit
from meshnode.app_files.adoption.profiles.mistakes import ProfileError, checked, suggestion
from meshnode.app_files.adoption.state import base_rows, bindings
from meshnode.app_files.adoption.state.bindings import Binding, Scan
from meshnode.app_files.adoption.state.questions import QuestionError
from meshnode.app_files.adoption.state.session import Host
from meshnode.app_files.adoption.state.workspace import Workspace, mesh_schema
from meshnode.app_files.sqlite import schema
from meshnode.engine.core.context import Context
from meshnode.engine.schema import merge_rules
from meshnode.errors import UsageError
from meshnode.model.formatting import quoted
from meshnode.model.hlc import Hlc
from meshnode.model.profiles import ChosenProfile, Ids, Profile
from meshnode.model.record import READER
from meshnode.model.schema_records import MAX_REVISION, PublishedProfile
from meshnode.model.tokens import token_name
from meshnode.store.sqlite.database import Tx
from meshnode.store.tables import adopted_files, declared_rules
from meshnode.store.tables.adopted_files import AdoptedFile, FileOptions, FileState, Question


def select(
    host: Host, db: sqlite3.Connection, options: FileOptions, wanted: Profile | None, *, is_new: bool, may_migrate: bool
) -> tuple[ChosenProfile, list[str]]:
    """Return the file's profile, and warnings about it. Raises ProfileError if the user's does not fit.

    `wanted` is the profile that the user has named, if any, and is empty for "none". `is_new` says that the file is not
    adopted yet. `may_migrate` says that its program has yet to migrate it, after which the profile is checked instead.
    """
    shipped, warnings = catalog.recognize(db), []
    tables = schema.application_tables(db)
    if wanted is not None:
        if tables and (sign := fit.missing_sign(db, wanted.recognize)):
            warnings.append(f"the profile does not recognize this database: {sign}")
        is_new_and_custom = wanted not in (*catalog.shipped().values(), options.chosen.profile)
        if is_new_and_custom and not may_migrate:
            warnings += fit.check_names(db, wanted)

    def job(context: Context, tx: Tx) -> ChosenProfile:
        members = members_choice(context, tx, options, tables)
        if wanted is not None:
            return members.overruled_by(wanted, context.env.wall_ms())
        recognized = ChosenProfile()
        if shipped:
            recognized = ChosenProfile(shipped, at_ms=context.env.wall_ms())
        return members.for_new_file(recognized) if is_new else options.chosen

    chosen = host.transact(job)
    # Mention the shipped profile, unless the user has chosen an unrelated one.
    is_replaceable = shipped is not None and (not chosen.by_user or chosen.profile.name == shipped.name)
    if shipped is not None and is_replaceable and wanted is None and shipped != chosen.profile:
        warnings.append(
            f"the file does not use this release's profile for it: choose `--profile {shipped.name}` to use that on "
            "every device"
        )
    if untested := catalog.untested_tables(db, replace(options, chosen=chosen)):
        warnings.append(f"{untested}: {catalog.UNTESTED_ADVICE}")
    return chosen, warnings


def root_names(profile: Profile) -> list[str]:
    return sorted({root for table in profile.tables.values() for root in table.paths.values()})


def check_roots(options: FileOptions, given: Collection[str]) -> list[str]:
    """Raise UsageError for a root that the profile lacks, or return a warning if it has no paths yet."""
    named = root_names(options.profile)
    for root in (each for each in given if each not in named):
        if named:
            raise UsageError(f"the profile has no root {quoted(root)}: {suggestion(root, named)}")
        return [f"the root {quoted(root)} has no effect until the file gets a profile with `paths`"]
    return []


# --- Agreeing with the members


class MembersChoice(NamedTuple):
    """The profile in use by the members' files that share a table with this one."""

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
    files = {(site, each.file.file) for name in names for site, each in mesh.tables[name].by_site.items() if each.file}
    published = [
        each.file.profile
        for site, each in mesh.with_profile
        if each.file and each.file.profile and (site, each.file.file) in files
        if _may_choose(context, site, each.issued)
    ]
    if published or all(site == context.site for site, _ in files):
        return MembersChoice(max(published, key=_precedence, default=None), syncs_without=False)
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
    matched = ((no, each) for no, each in bound.items() if each.scan is not Scan.MATCH)
    in_use = [each for no, each in matched if base_rows.page(workspace.tx, no, b"", 1)]
    if members.best and members.best.by_user and (own is None or _precedence(members.best) > _precedence(own)):
        chosen = _decode(members.best)
    elif not (chosen.by_user or in_use):
        chosen = members.for_new_file(chosen)
    if chosen != options.chosen:
        after = with_profile(options, chosen)
        if reason := refusal(options, after, in_use):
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


def _precedence(published: PublishedProfile) -> tuple[bool, int, str]:
    """Return a sort key: a user's latest choice wins, and without one the first profile that was recognized."""
    return published.by_user, published.at_ms if published.by_user else -published.at_ms, published.json


def _decode(published: PublishedProfile) -> ChosenProfile:
    try:
        return ChosenProfile(checked(msgspec.json.decode(published.json)), published.by_user, published.at_ms)
    except (ProfileError, msgspec.DecodeError, RecursionError) as error:
        raise _cannot_follow(f"this release cannot read it ({error}): upgrade meshnode") from error


def _cannot_follow(reason: str) -> QuestionError:
    text = f"another device has chosen a profile, but {reason}, or choose another with `--profile`"
    return QuestionError(text, Question.NONE)


# --- Putting a profile into effect. Most keys need nothing here, because a round describes the tables anew.


def with_profile(options: FileOptions, chosen: ChosenProfile) -> FileOptions:
    """Return the options with another profile, and without the tables that it keeps local."""
    options = replace(options, chosen=chosen)
    return replace(options, tables=[name for name in options.tables if not options.profile.is_local(name)])


def refusal(before: FileOptions, after: FileOptions, bindings: Iterable[Binding]) -> str:
    """Return why the tables that sync already cannot follow a change of options, or an empty string."""
    stand_ins = {name.upper(): each for name, each in after.profile.collations.items()}
    with_new_flags = replace(before, flags=after.flags).profile
    for binding in (each for each in bindings if each.scan is not Scan.MATCH and each.name in after.tables):
        for name, stand_in in binding.key_stand_ins:
            if stand_ins.get(name) is not stand_in:
                return f"the key of table {binding.name!r} already syncs with the stand-in collation {stand_in.value!r}"
        old = before.profile.table(binding.name)
        new = after.profile.table(binding.name)
        if new.key != old.key and set(new.key) != set(binding.key):
            return f"table {binding.name!r} already syncs with the key ({', '.join(binding.key)}), which cannot change"
        for column, root in old.paths.items():
            keeps_syncing = column in (*binding.key, *binding.columns) and column not in new.local_columns
            if keeps_syncing and new.paths.get(column) != root:
                return f"the paths in {binding.name}.{column} already sync relative to the root {root!r}"
        if in_key := set(new.local_columns).intersection(binding.key):
            return f"the column {binding.name}.{min(in_key)} cannot be local, because it identifies the rows"
        # The user may make this change with `--own-numbers`, but a profile may not.
        has_own_ids = new.ids is Ids.OWN
        is_changed = has_own_ids != (old.ids is Ids.OWN)
        follows_flags = has_own_ids == (with_new_flags.table(binding.name).ids is Ids.OWN)
        if is_changed and not follows_flags:
            return f'table {binding.name!r} already syncs, so its ids cannot change to or from "own"'
    return ""


def declare_merge_rules(workspace: Workspace, options: FileOptions, state: FileState) -> None:
    """Declare the profile's merge rules, and withdraw those that only the previous profile had.

    Their revision comes from the profile. Every device then declares the same, and a rule set later by hand wins.
    """
    # The highest revision wins, so a profile that the node chose by recognizing the application gets the lowest.
    revision = options.chosen.at_ms if options.chosen.by_user else 1
    for no, table in workspace.tables.items():
        in_code = options.declared.rules(table.app.name, table.app.columns) if options.declared else {}
        stated = options.profile.table(table.app.name).merge
        rules = {name: rule.value for name, rule in stated.items() if name not in in_code}
        earlier = state.profile_rules.pop(no, {})
        if rules or earlier:
            withdrawn = {name: rule for name, rule in earlier.items() if name not in rules}
            merge_rules.declare_at(workspace.context, workspace.tx, no, revision, rules, withdrawn)
        if rules:
            state.profile_rules[no] = rules
        if in_code:
            _declare_rules_in_code(workspace, no, in_code)


def _declare_rules_in_code(workspace: Workspace, table_no: int, rules: Mapping[str, str]) -> None:
    """Declare a program's own rules, at revisions that let the release with the newest file version decide."""
    context, tx = workspace.context, workspace.tx
    versions = mesh_schema(context, tx).versions
    latest = versions.latest(context.site, workspace.file_no)
    version = latest.version if latest else None
    # A device may not have heard of the others yet, so its migrations must count even then.
    migrations = (version.declared or version.number + len(version.steps)) if version else 0
    merge_rules.learn_published(context, tx)
    known = declared_rules.read(tx, table_no, {})
    for name, rule in rules.items():
        before = known.get(name, declared_rules.UNDECLARED)
        if before.rule != rule or before.revision <= migrations:
            revision = 1 if versions.any_ahead_of(version) else min(max(before.revision, migrations) + 1, MAX_REVISION)
            merge_rules.declare_at(context, tx, table_no, revision, {name: rule}, {})
