"""Check, timestamp and sign local writes, then pass them to the ingest pipeline (protocol §4, §6).

A local write is applied by the same code as a peer's event, so this device cannot show a row that its peers would
compute differently. There are two entry points, which differ in whether the writer can still be told no:

- `write_changes` serves the API. What would be ignored or withheld in a peer's event, such as an unknown column or a
  broken constraint, raises an error here and rolls back the transaction.
- `write_captured` serves adopted files. The application has already committed the rows, so those checks are skipped.
"""

from collections.abc import Callable, Iterable, Iterator, Sequence
from functools import partial
from itertools import chain, islice, pairwise, repeat

import msgspec

from meshnode.codec import cbor
from meshnode.engine.apply import skipped_triggers
from meshnode.engine.apply.ancestry_writer import AncestryWriter
from meshnode.engine.apply.commit import IngestBatch
from meshnode.engine.apply.local_changes import API_VIEW, LocalChange, View
from meshnode.engine.apply.validation import APPLIED
from meshnode.engine.core.ancestry_periods import by_own_range
from meshnode.engine.core.context import Context
from meshnode.engine.core.signature_verification import VerifiedEvent
from meshnode.errors import BusyError, ErrorText, MembershipError, NotFoundError, UsageError
from meshnode.limits import BATCH_EVENTS
from meshnode.model.authorization import NO_MEMBER_HERE, READER_HERE, RETIRED_HERE
from meshnode.model.blobs import LargeValue, blob_of
from meshnode.model.changeset import MAX_EVENTS, ChangesetClock
from meshnode.model.event import Draft, Event, draft_event, encode_key, sign_drafts
from meshnode.model.formatting import key_text, quoted
from meshnode.model.hlc import Hlc, Span
from meshnode.model.origin_keys import ORIGIN, may_sign
from meshnode.model.scope import Scope
from meshnode.model.site import site_text
from meshnode.model.tokens import is_internal, plain_name
from meshnode.model.verdict import ValidationResult
from meshnode.store.blobs import content, large_values
from meshnode.store.blobs import settings as blob_settings
from meshnode.store.sqlite.database import Tx
from meshnode.store.sqlite.id_maps import TableEntry
from meshnode.store.tables import adopted_files, row_states, withholding
from meshnode.store.tables.definition import ReplicatedTable
from meshnode.store.tables.token_keys import birth_token, complete_key, shows_deleted_row

type Store = Callable[[str | bytes], LargeValue]
type ExtraChanges = Callable[[Context, Tx, Sequence[LocalChange]], Sequence[LocalChange]]

_DROP_MESSAGES = {"unknown-signer": NO_MEMBER_HERE, "role": READER_HERE}  # messages by drop reason


def write_changes(
    context: Context,
    tx: Tx,
    changes: Sequence[LocalChange],
    *,
    changeset: bool = False,
    ends_undo: bool = True,
    checks_triggers: bool = True,
    extra_changes: ExtraChanges | None = None,
) -> list[Event]:
    """Sign and apply one event per change, in order. Raises if any change is invalid, so that none is committed.

    With `changeset`, adopted files show the events together or not at all. With `ends_undo`, an application can no
    longer undo its earlier commits to a file that has one of these tables. With `checks_triggers`, no change may need
    an application's trigger to write synced rows. `extra_changes` returns more changes to sign in the same changeset.
    """
    key = context.key
    if key is None:
        raise UsageError("cannot write: this device's key is not loaded")
    if context.membership.retired(key.site) is not None and not context.env.is_embedded:
        raise MembershipError(RETIRED_HERE, text=ErrorText.RETIRED)
    names = [(change.schema, change.table) for change in changes]
    tables = {name: require_table(context, tx, *name) for name in dict.fromkeys(names)}
    destinations = [tables[name][1] for name in names]
    # Two devices can assign the same automatic id, so such a key also gets a token that tells the rows apart.
    if any(destination.has_token for _, destination in tables.values()):
        _check_ids(tx, changes, destinations)
        changes = _with_tokens(context, tx, changes, [tables[name] for name in names])
    for change, destination in zip(changes, destinations, strict=True):
        _check_change(change, destination)
        _check_origin(change, destination, key.site)
    if any(change.columns is None for change in changes):
        _check_deleted(tx, changes, destinations)
    if checks_triggers:
        skipped_triggers.check(context, tx, changes)
    now_ms, store = context.env.wall_ms(), partial(_store_within_quota, tx)
    added = extra_changes(context, tx, changes) if extra_changes else ()
    timed = list(_with_ancestry(context, tx, zip(repeat(now_ms), chain(changes, added)), API_VIEW))
    # Ancestry can add events, such as the annotation before a delete. They must be shown together with their change.
    if changeset or len(timed) > len(changes):
        drafts = list(_draft_changeset(context, timed, store, context.next_position))
    else:
        clocks = context.ticks(now_ms, len(timed))
        drafts = [_draft(change, hlc, store) for (_, change), hlc in zip(timed, clocks, strict=True)]
    events = sign_drafts(key, context.mesh_id, drafts)
    for event in events:
        if event.referring:
            _check_references(tx, event)
    batch = IngestBatch(context, tx, author_stream=True, scope=Scope(), peer=None)
    results = batch.run([VerifiedEvent(event, context.generation) for event in events])
    _check_applied(batch, events, results)
    if ends_undo:
        context.user_writes.update((table.no, context.clock) for _, table in tables.values())
    return [event for event in events if not event.is_annotation]


def _check_applied(batch: IngestBatch, events: Sequence[Event], results: Sequence[ValidationResult]) -> None:
    """Raise if ingest has dropped one of these local events, or a table has refused one of their rows."""
    for event, result in zip(events, results, strict=True):
        if result is APPLIED:
            continue
        if result.reason == "forgotten":
            raise UsageError(
                f"row {key_text(event.key)} of table {plain_name(event.table)!r} is forgotten on this device: run "
                "`meshnode forget … --undo` first"
            )
        why = _DROP_MESSAGES.get(result.reason or "", result.text())
        raise MembershipError(
            f"this device may not write to {plain_name(event.table)!r}: {why}",
            text=ErrorText.READ_ONLY if result.reason == "role" else None,
        )
    for entry, row in batch.rows.withheld:
        # A row that already had a reason to be withheld is not this write's fault.
        if row.reason_before is None:
            shown = key_text(cbor.decode_untrusted(row.key_bytes))
            raise UsageError(f"table {entry.text!r} does not allow row {shown}: {withholding.describe(row.reason)}")


def require_table(context: Context, tx: Tx, schema: str, name: str) -> tuple[TableEntry, ReplicatedTable]:
    """Return a registered table. Raises NotFoundError if it is unregistered or unusable."""
    entry = context.tables.named(tx, schema, name)
    destination = context.destination(tx, entry)
    if destination is None:
        state = "cannot be used: see `meshnode notices`" if entry.registered else "is not registered: add it first"
        raise NotFoundError(f"table {entry.text!r} {state}")
    return entry, destination


def may_write(context: Context) -> bool:
    """Return whether this device can sign events now: it is a writer, and is not paused."""
    return not context.env.writes_paused() and is_writer(context)


def is_writer(context: Context) -> bool:
    """Return whether this device has its key, and a role that allows writing."""
    if context.key is None:
        return False
    return context.membership.judge(context.site, context.next_hlc(context.env.wall_ms())) is None


def write_captured(context: Context, tx: Tx, changes: Iterable[tuple[int, LocalChange]]) -> int:
    """Sign changes to an adopted file as one changeset, each at the time given with it. Return their number.

    The changes are consumed a batch at a time, so there may be more than fit in memory.
    """
    ((count, _),) = write_changesets(context, tx, [changes])
    return count


def write_changesets(
    context: Context, tx: Tx, changesets: Iterable[Iterable[tuple[int, LocalChange]]]
) -> list[tuple[int, Span]]:
    """Do what `write_captured` does for each of several changesets, and return its number of events and their span.

    They share batches, so no two may write one row.
    """
    assert context.key is not None
    written = []

    def all_drafts() -> Iterator[Draft]:
        position = context.next_position
        store = partial(large_values.store, tx)  # the application has committed, so the quota cannot refuse a value
        for changes in changesets:
            before, count = context.clock, 0
            for draft in _draft_changeset(context, _with_ancestry(context, tx, changes, View()), store, position):
                count += 1
                yield draft
            written.append((count, (before, context.clock)))
            position += count

    drafts = all_drafts()
    while page := sign_drafts(context.key, context.mesh_id, list(islice(drafts, BATCH_EVENTS))):
        batch = IngestBatch(context, tx, author_stream=True, scope=Scope(), peer=None, captured=True)
        results = batch.run([VerifiedEvent(event, context.generation) for event in page])
        for event, result in zip(page, results, strict=True):
            if result is not APPLIED:
                raise MembershipError(f"this device may not write to {plain_name(event.table)!r}: {result.text()}")
    return written


def _with_ancestry(
    context: Context, tx: Tx, changes: Iterable[tuple[int, LocalChange]], default_view: View
) -> Iterator[tuple[int, LocalChange]]:
    """Add to each (time in ms, change) its ancestry: the earlier writes that its author had seen.

    `default_view` says what the author saw, for a change that does not say so itself. A delete cannot carry ancestry,
    so it may be preceded by an annotation event that does.
    """
    for own_range, run in by_own_range(context, tx, changes):
        writer = AncestryWriter(context, tx, own_range, default_view)
        while page := list(islice(run, BATCH_EVENTS)):
            if rewritten := writer.rewrite([change for _, change in page]):
                for index, (at_ms, change) in enumerate(page):
                    for each in rewritten.get(index, [change]):
                        yield at_ms, each
            else:
                yield from page


def _draft_changeset(
    context: Context, changes: Iterable[tuple[int, LocalChange]], store: Store, first_position: int
) -> Iterator[Draft]:
    """Draft events whose clocks mark them as one changeset (protocol §4.6).

    The last event is marked as such, hence the look ahead. A lone change needs no mark, and more than `MAX_EVENTS`
    continue in a new changeset.

    Each change comes with its time in ms. `store` saves a large value as a blob. `first_position` is the first event's
    place in the log, which tells this changeset from others.
    """
    clock: ChangesetClock | None = None
    for position, (current, following) in enumerate(pairwise(chain(changes, [None])), first_position):
        assert current is not None
        at_ms, change = current
        if clock is None:
            if following is None:
                yield _draft(change, context.tick(at_ms), store)
                return
            nonce = position + context.counters.stride.step  # differs in a restored copy
            clock = ChangesetClock(context.site, context.next_hlc(at_ms), nonce)
        is_last = following is None or clock.issued == MAX_EVENTS - 1
        hlc = clock.next(at_ms, last=is_last)
        # Move past the changeset's range of clocks, so that a later event does not look like part of it.
        context.clock = clock.end
        yield _draft(change, hlc, store)
        if is_last:
            clock = None


def _check_ids(tx: Tx, changes: Sequence[LocalChange], tables: Sequence[ReplicatedTable]) -> None:
    """Raise BusyError for the id of a deleted row that a file still shows, because its delete awaits an upgrade."""
    states = [file.state for file in adopted_files.read_all(tx)]
    unmigrated = {no for each in states for no in each.waiting}
    awaits_peer = any(each.awaits_upgrade for each in states)
    for change, table in zip(changes, tables, strict=True):
        if (table.no in unmigrated or awaits_peer) and shows_deleted_row(tx, table, change.key):
            version, device = ("a newer", "this") if table.no in unmigrated else ("an older", "the other")
            raise BusyError(
                f"{version} version of the application has deleted row {key_text(change.key)} of table {table.text!r}, "
                f"which the file still shows: change it in the application, or first upgrade that on {device} device"
            )


def _with_tokens(
    context: Context, tx: Tx, changes: Sequence[LocalChange], tables: Sequence[tuple[TableEntry, ReplicatedTable]]
) -> list[LocalChange]:
    """Turn plain table names and ids into those that replicate (protocol §5.10)."""
    token = birth_token(context.env.wall_ms(), context.env.random_bytes(4))
    return [
        msgspec.structs.replace(
            change, schema=entry.schema, table=entry.name, key=complete_key(tx, destination, change.key, token)
        )
        for change, (entry, destination) in zip(changes, tables, strict=True)
    ]


def _draft(change: LocalChange, hlc: Hlc, store: Store) -> Draft:
    return draft_event(change.schema, change.table, change.key, change.columns, hlc, store, change.ancestry)


def _store_within_quota(tx: Tx, value: str | bytes) -> LargeValue:
    return large_values.store(tx, value, admit=partial(blob_settings.check_quota, tx))


def _check_references(tx: Tx, event: Event) -> None:
    """Raise NotFoundError for a large value without content, or an attachment that is unknown on this device."""
    for name, reference in event.references().items():
        blob = content.find(tx, blob_of(reference))
        # A large value is needed to show the row. An attachment can be downloaded later.
        if blob is None or (blob.missing and isinstance(reference, LargeValue)):
            raise NotFoundError(
                f"column {quoted(name)} of table {plain_name(event.table)!r} refers to content that this device "
                "does not have: add the file or write the value again"
            )


def _check_change(change: LocalChange, destination: ReplicatedTable) -> None:
    """Reject a bad key, column or value. An unknown column is ignored in a peer's event, but is an error here."""
    if not destination.resolves(change.key):
        named = ", ".join(
            f"{column.name} {column.declared}".rstrip() for column in destination.key if not is_internal(column.name)
        )
        raise UsageError(
            f"invalid key for table {destination.text!r}: expected exactly the key columns {named}, "
            f"got {key_text(change.key) or 'an empty key'}"
        )
    # If `accepted` returns its argument itself, every column is valid.
    if change.columns is None or destination.accepted(change.columns) is change.columns:
        return
    for name, value in change.columns.items():
        if name in destination.key_names:
            raise UsageError(
                f"column {quoted(name)} is part of the key of table {destination.text!r}: it cannot be changed"
            )
        if name in destination.aliases:
            current = quoted(destination.aliases[name])
            raise UsageError(f"column {quoted(name)} of table {destination.text!r} was renamed to {current}")
        if name not in destination.columns:
            raise UsageError(f"table {destination.text!r} has no column {quoted(name)}")
        if not destination.accepts(name, value):
            declared = destination.columns[name].declared
            raise UsageError(
                f"column {quoted(name)} of table {destination.text!r} is {declared} and cannot store this value"
            )


def _check_origin(change: LocalChange, destination: ReplicatedTable, site: bytes) -> None:
    """Raise UsageError if the row's key names another device as its origin, the only one that may write it."""
    if not may_sign(site, change.key):
        raise UsageError(
            f"only its origin can change a row of table {destination.text!r}: {ORIGIN} must be this device's id "
            f"{site_text(site)}, not {quoted(change.key[ORIGIN])}"
        )


def _check_deleted(tx: Tx, changes: Sequence[LocalChange], destinations: Sequence[ReplicatedTable]) -> None:
    """Raise NotFoundError for a delete of a row that does not exist at that point in the batch."""
    exists: dict[tuple[int, bytes], bool] = {}
    for change, destination in zip(changes, destinations, strict=True):
        row = (destination.no, encode_key(change.key))
        if change.columns is None and not change.missing_ok:  # a delete that requires the row
            if row not in exists:
                state = row_states.get(tx, *row)
                exists[row] = state is not None and state.exists
            if not exists[row]:
                raise NotFoundError(f"table {destination.text!r} has no row {key_text(change.key)}")
        exists[row] = change.columns is not None
