"""Decide which missing blobs this node downloads, and which of them `wait` waits for.

A blob has a `problem` if its download has stalled.
"""

from collections.abc import Sequence
from functools import cached_property

from meshnode.api.views.common import BlobsView
from meshnode.engine.members.membership import stored_membership
from meshnode.merge.rows import merge_events
from meshnode.model.blobs import Blob, LargeValue, blobs_in
from meshnode.model.formatting import pluralize
from meshnode.model.hlc import Hlc
from meshnode.store.blobs import content, references, settings, waiting_rows
from meshnode.store.blobs.content import Problem, StoredBlob
from meshnode.store.delivery import policies
from meshnode.store.log import changesets
from meshnode.store.sqlite.database import Tx
from meshnode.store.sqlite.id_maps import SiteNumbers, TableEntry, TableNumbers
from meshnode.store.tables import row_states
from meshnode.store.tables.conflict_needs import ConflictNeeds
from meshnode.store.tables.pending_rows import RowId
from meshnode.store.tables.value_lookup import lookup_values, waiting_events
from meshnode.store.tables.withholding import Cause


def wanted_blobs(tx: Tx, only: Sequence[int] | None = None, *, on_demand: bool = False) -> list[StoredBlob]:
    """Return the blobs to download: first those that rows wait for, then those requested, then the newest.

    Replaced values are included, so that history and reverts work on every device. `only` selects blobs by number.
    `on_demand` adds the attachments that neither a reader nor an open conflict has requested.
    """
    if tx.execute("SELECT 1 FROM meshnode_blobs WHERE missing LIMIT 1").fetchone() is None:
        return []
    tables, blob_settings = replicated_tables(tx), settings.read(tx)
    eager_tables = [each for each in tables if on_demand or not blob_settings.is_on_demand(each.schema, each.name)]
    # Open conflicts add blobs only if some table's attachments are downloaded on demand.
    conflicts = RowNeeds(tx).of_conflicts.values() if len(eager_tables) < len(tables) else ()
    in_conflicts = [stored.no for blobs in conflicts for blob in blobs if (stored := content.find(tx, blob))]
    # The unary `+` keeps SQLite from searching by table instead of by blob.
    found = tx.execute(
        "SELECT no, hash, size, missing, problem FROM meshnode_blobs WHERE missing"  # noqa: S608  # only numbers
        + ("" if only is None else f" AND no IN ({_sql_list(only)})")
        + f" AND EXISTS (SELECT 1 FROM meshnode_blob_refs WHERE blob_no = no"  # noqa: S608
        f"  AND +table_no IN ({_sql_list([each.no for each in tables])})"
        f"  AND (requested OR NOT attachment OR no IN ({_sql_list(in_conflicts)})"
        f"   OR +table_no IN ({_sql_list([each.no for each in eager_tables])})))"
        " ORDER BY EXISTS (SELECT 1 FROM meshnode_waiting WHERE blob_no = no) DESC, requested DESC, no DESC"
    )
    return [StoredBlob(no, Blob(hash_, size), missing, Problem(problem)) for no, hash_, size, missing, problem in found]


def replicated_tables(tx: Tx) -> list[TableEntry]:
    """Return the tables whose blobs this node downloads: those in its scope, if their class replicates at all."""
    policy, known = policies.read(tx), TableNumbers().known(tx)
    return [each for each in known if policy.days(each.table_class) and policy.scope.contains(each.schema, each.name)]


def needed_blobs(tx: Tx, only: Sequence[int] | None = None) -> list[StoredBlob]:
    """Return the wanted blobs, without those that cannot be had and that only history refers to.

    A conflict's blob counts until every member has said that it lacks the content.
    """
    return _worth_waiting_for(tx, wanted_blobs(tx, only))


def _worth_waiting_for(tx: Tx, wanted: Sequence[StoredBlob]) -> list[StoredBlob]:
    """Return the wanted blobs that are worth waiting for.

    A stalled download counts only if a row or a conflict needs it, and one that no member has only if a row does.
    """
    needs = RowNeeds(tx)
    return [
        each
        for each in wanted
        if not needs.is_earlier_version(each.no)
        if not each.problem or (needs.is_row_value(each) if each.problem is Problem.LOST else needs.includes(each))
    ]


def count_missing(tx: Tx, author: bytes | None = None) -> int:
    """Count the blobs that the store lacks, or those that one author wrote. Earlier versions of files do not count."""
    needs = RowNeeds(tx)
    return sum(not needs.is_earlier_version(number) for number in references.missing(tx, author))


def only_for_conflicts(tx: Tx, blobs: Sequence[StoredBlob]) -> list[Blob]:
    needs = RowNeeds(tx)
    return [each.blob for each in blobs if needs.includes(each) and not needs.is_row_value(each)]


def reserved_blobs(tx: Tx, wanted: Sequence[StoredBlob]) -> frozenset[int]:
    """Return the numbers of the blobs that have first claim on a quota that is too small for all wanted ones.

    These are the ones that a reader, a row or a conflict needs, as opposed to those that only history refers to.
    """
    quota = settings.read(tx).quota_bytes
    if not quota or settings.used_bytes(tx) + settings.unstarted_bytes(tx, [each.no for each in wanted]) <= quota:
        return frozenset()
    needs = RowNeeds(tx)
    requested = {no for (no,) in tx.execute("SELECT no FROM meshnode_blobs WHERE missing AND requested")}
    # A blob larger than the whole quota can never be stored, so it must not reserve room.
    fitting = (each for each in wanted if each.blob.size <= quota)
    return frozenset(each.no for each in fitting if each.no in requested or needs.includes(each))


def blobs_view(tx: Tx) -> BlobsView:
    wanted = wanted_blobs(tx)
    needed = _worth_waiting_for(tx, wanted)
    stored = tx.execute("SELECT count(*) FROM meshnode_blobs WHERE hash NOT NULL AND NOT missing").fetchone()[0]
    return BlobsView(
        stored=stored,
        used_bytes=settings.used_bytes(tx),
        quota_bytes=settings.read(tx).quota_bytes,
        missing=len(needed),
        missing_bytes=sum(each.missing_bytes for each in needed),
        waiting_rows=waiting_rows.count(tx),
        problem=_first_problem(needed),
        on_demand=len(wanted_blobs(tx, on_demand=True)) - len(wanted),
    )


def unfinished_reason(tx: Tx) -> str:
    """Return why this node's rows or attachments are not complete, or an empty string."""
    if needed := needed_blobs(tx):
        size = pluralize(sum(each.missing_bytes for each in needed), "byte")
        problem = _first_problem(needed)
        return f"{size} of large values or attachments have not arrived{f' ({problem})' if problem else ''}"
    if not _rows_due(tx):
        return ""
    if changesets.exist(tx, changesets.MISSING_WRITE):
        return "some edits wait for the rows that they edit"
    if changesets.exist(tx):
        return "some rows wait for the rest of a transaction"
    return "some large values are not in their rows yet"


def count_awaited(tx: Tx) -> int:
    """Count the needed blobs. If all have arrived but a row has yet to be updated with one, return 1."""
    # Progress reports publish this count, and 0 would tell the members that this device's rows are complete.
    return len(needed_blobs(tx)) or int(references.exist(tx) and _rows_due(tx))


def _rows_due(tx: Tx) -> bool:
    """Return whether a row was held back for lack of a large value that has arrived since."""
    if waiting_rows.any_due(tx):
        return True
    # Besides events that wait to be merged, a merged row may be withheld from its table. A limit of -1 lists them all.
    for table_no in (each.no for each in TableNumbers().known(tx) if each.registered and each.no is not None):
        for key in row_states.withheld_because(tx, table_no, Cause.NO_CONTENT, -1):
            state = row_states.get(tx, table_no, key)
            values = lookup_values(tx, SiteNumbers(), state.columns if state else {}).values()
            if all(content.has(tx, each.blob) for each in values if type(each) is LargeValue):
                return True
    return False


def _first_problem(blobs: Sequence[StoredBlob]) -> str:
    return next((each.problem.text for each in blobs if each.problem), "")


def _sql_list(numbers: Sequence[int | None]) -> str:
    return ", ".join(map(str, numbers))


class RowNeeds:
    """The needs of the rows in one snapshot. Each row is read once."""

    def __init__(self, tx: Tx) -> None:
        self._tx = tx
        self._sites = SiteNumbers()
        self._conflicts = ConflictNeeds(tx)
        self._values: dict[RowId, set[Blob]] = {}

    def includes(self, stored: StoredBlob) -> bool:
        """Return whether a missing blob is a row's current value, a waiting value, or part of an open conflict."""
        return self.is_row_value(stored) or any(
            stored.blob in self._conflicts.blobs(RowId(*row)) for row in references.rows(self._tx, stored.no)
        )

    def is_row_value(self, stored: StoredBlob) -> bool:
        if self.is_earlier_version(stored.no):
            return False
        return waiting_rows.wait_for(self._tx, stored.no) or any(
            stored.blob in self._blobs_of_values(RowId(*row)) for row in references.rows(self._tx, stored.no)
        )

    def is_earlier_version(self, blob_no: int) -> bool:
        """Return whether a blob belongs only to versions from before a member's admission (protocol §8.14).

        It may never be sent, so nothing waits for it. A later row has the content that the file needs.
        """
        found = references.to_blob(self._tx, blob_no)
        return bool(found) and all(
            references.is_version_table(self._tx, each.table_no) and each.hlc <= self._last_admission for each in found
        )

    @cached_property
    def _last_admission(self) -> Hlc:
        return stored_membership(self._tx).last_admission()

    @cached_property
    def of_conflicts(self) -> dict[RowId, set[Blob]]:
        """The blobs that resolving a row's open conflicts may write, for the rows that lack any content."""
        rows = (row for row in self._conflicts.open_rows() if references.of_row_exist(self._tx, *row, missing=True))
        return {row: self._conflicts.blobs(row) for row in rows}

    def _blobs_of_values(self, row: RowId) -> set[Blob]:
        """Return the blobs of a row's current and waiting values.

        A local write does not rule out a waiting value, because the two conflict once the row is merged.
        """
        if row not in self._values:
            tx, sites = self._tx, self._sites
            state = row_states.get(tx, *row)
            current = lookup_values(tx, sites, state.columns if state else {})
            events = waiting_events(tx, sites, *row)
            waiting = merge_events(None, ((event.rank, event.columns) for event in events)).values
            self._values[row] = blobs_in([*current.values(), *waiting.values()])
        return self._values[row]
