"""Tell the user what adopting a file would do, and what syncing its rows would get wrong."""

import os
import sqlite3
import stat
from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import Final

from meshnode.api.views.adoption import AdoptedView
from meshnode.app_files.adoption.adopting.lifecycle import Proposal
from meshnode.app_files.adoption.migrations import table_choice
from meshnode.app_files.adoption.profiles import catalog
from meshnode.app_files.adoption.profiles.selection import root_names
from meshnode.app_files.adoption.state.session import Host
from meshnode.app_files.adoption.state.workspace import mesh_schema
from meshnode.app_files.sqlite import app_file, id_blocks, schema
from meshnode.app_files.sqlite.nearby_files import ignore_lines
from meshnode.app_files.sqlite.tables import AppTable
from meshnode.engine.core.context import Context
from meshnode.model.formatting import first_names, quoted
from meshnode.model.profiles import Access, Ids, Profile
from meshnode.store.sqlite.connection import WAL_RESET_ADVICE, has_wal_reset_fix
from meshnode.store.sqlite.database import BUSY_MS, Tx
from meshnode.store.tables.adopted_files import Existing, Question

_ALWAYS_LOCAL: Final = (schema.NOT_CHOSEN, schema.LEDGER, schema.BAD_NAME, table_choice.BY_PROFILE)


def describe(host: Host, path: Path, proposal: Proposal, *, dry_run: bool) -> AdoptedView:
    """Return the view of an adoption that has not happened yet. Only a dry run warns of every risk."""
    options, profile = proposal.options, proposal.options.profile

    def count_shared(context: Context, tx: Tx) -> int:
        tables = (mesh_schema(context, tx).table(*name) for name in proposal.destinations)
        return sum(any(site != context.site for site, _, _ in table.in_files()) for table in tables)

    shared = host.transact(count_shared)  # the tables that other devices are known to sync
    is_first = proposal.is_new and not shared
    is_in_mesh = 0 < shared == len(proposal.destinations)  # unrelated applications can have a table's name in common
    local, warnings = proposal.state.local, list(proposal.warnings)
    # Another device may yet turn out to have a profile, which can supply a key or a collation.
    if is_first and proposal.state.awaits_peer and not (options.chosen.by_user or host.caught_up()):
        text = "table {} syncs only if another device has a profile for it: {}"
        warnings += [text.format(quoted(name), why) for name, why in local.items() if why not in _ALWAYS_LOCAL]
        local = {name: why for name, why in local.items() if why in _ALWAYS_LOCAL}
    with app_file.open_file(path, BUSY_MS / 1000) as db, app_file.transaction(db):
        warnings += _stale_indexes(db, profile)
        if proposal.is_new:
            warnings += _risks(db, proposal, schema.describe(db, options.tables, profile)[0], dry_run=dry_run)
    return AdoptedView(
        database=str(path),
        tables=proposal.tables,
        signed=0,
        readable_by_others=os.name == "posix" and bool(path.stat().st_mode & (stat.S_IRGRP | stat.S_IROTH)),
        local=local,
        changes=proposal.changes,
        warnings=warnings,
        dry_run=dry_run,
        question=Question.EXISTING.value if proposal.is_undecided else "",
        schema=options.schema,
        profile=profile.name,
        roots={root: options.roots.get(root, "") for root in root_names(profile)},
        creates=list(profile.create),
        folders=[os.path.normpath(path.parent / each) for each in profile.folders],
        ignore=[*ignore_lines(path), *catalog.shipped_keys(profile).ignore] if profile.folders else [],
        whole_recommended=proposal.is_new and not is_in_mesh and options.chosen.profile == Profile(),
    )


def _stale_indexes(db: sqlite3.Connection, profile: Profile) -> Iterator[str]:
    """Warn of each virtual table that stores rows, and that the application fills without a trigger."""
    for name in schema.unfilled_virtual_tables(db):
        if not profile.is_local(name):
            yield (
                f"the search index or virtual table {quoted(name)} does not sync and no trigger fills it, so it will "
                "miss other devices' changes"
            )


def _risks(db: sqlite3.Connection, proposal: Proposal, tables: Sequence[AppTable], *, dry_run: bool) -> Iterator[str]:
    """Warn of ids that will grow or change, and of a SQLite that is unsafe beside the application."""
    profile = proposal.options.profile
    numbered = [each for each in tables if each.rowid_key and profile.table(each.name).ids is not Ids.OWN]
    small = [each.name for each in numbered if not each.has_moving_key and id_blocks.largest_id(db, each) < 2**31]
    if small and profile.id_block is None and profile.name not in catalog.shipped():
        yield (
            f"ids in {first_names(small)} will pass 32 bits within 20 inserts on alternating devices: if the "
            "application cannot hold such ids, use `--id-block 1024` on every device"
        )
    if not dry_run:
        return
    may_merge = proposal.is_undecided or proposal.state.existing is Existing.MERGE
    if may_merge and (used := [each.name for each in numbered if app_file.has_rows(db, each)]):
        yield (
            f"merging a separate database changes the ids in {first_names(used)} if another device uses any too, "
            "but not where text, file names or other databases hold them"
        )
    if profile.access is Access.LIVE and not has_wal_reset_fix(sqlite3.sqlite_version_info):
        yield (
            f"SQLite {sqlite3.sqlite_version} has the rare WAL-reset bug, which can corrupt a file that two programs "
            f"write at once: {WAL_RESET_ADVICE}"
        )
