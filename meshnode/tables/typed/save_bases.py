"""Find the version of a row that a save started from, so that it replaces only what its author saw.

| The saved object                                  | Its write gets                                            |
|---------------------------------------------------|-----------------------------------------------------------|
| Was read or saved by this program                 | Those values as its `base`                                |
| Is a copy of one that was read, as from `replace` | The values of the latest saved copy, or else of the read  |
| Was built anew, and the program has seen its row  | No base, and the most similar version as `seen`           |
| Was built anew, and the program has not           | Nothing: it is an assignment                              |
| Is missing, as in a patch or a delete             | No base, and the values that were last read as `seen`     |
| Names a base                                      | That, as it was before the program edited it in place     |

A base lets a save leave out the unchanged columns, so it needs proof. A copy has that: it shares objects, such as the
strings of its key and texts, that only one read has produced. `seen` is a guess, which can only add a conflict.
"""

import asyncio
from collections.abc import AsyncIterator, Callable, Collection, Mapping, Sequence
from contextlib import asynccontextmanager, suppress
from typing import Any, Final

from msgspec.structs import replace

from meshnode.errors import MeshError, RowError, TransportError
from meshnode.model.event import Scalar
from meshnode.tables.typed.row_writes import Intent, RequestedWrite, SavedObjects
from meshnode.tables.typed.seen_rows import SEEN_ROWS, Reading, Source, Version

type Sources = Callable[[RequestedWrite], Sequence[Source]]
"""Returns the places from which the program can have read a write's table. The first is the one that is written."""

_WRITES_AT_A_TIME: Final = 256  # between which other tasks can run
_CACHED_INTEGERS: Final = range(-5, 257)  # Python has one object for each, as for each text of one character


@asynccontextmanager
async def with_bases(writes: Sequence[RequestedWrite], sources: Sources) -> AsyncIterator[list[RequestedWrite]]:
    """Yield the writes with what their authors saw. Unless the block raises, the next saves start from these."""
    completed: list[RequestedWrite] = []
    saved: list[Version] = []  # noted before the commit, because the next save of an object need not wait for it
    try:
        for write in writes:
            completed.append(_complete(write, write.objects, sources(write), saved) if write.objects else write)
            if len(completed) % _WRITES_AT_A_TIME == 0:
                await asyncio.sleep(0)
        yield completed
    except BaseException as error:
        if saved and isinstance(error, MeshError) and not isinstance(error, TransportError):
            SEEN_ROWS.remove(saved)
        else:  # the commit may have happened
            for version in saved:
                version.is_certain = False
        raise


def _complete(
    write: RequestedWrite, objects: SavedObjects, sources: Sequence[Source], saved: list[Version]
) -> RequestedWrite:
    """Return a write with its base, and add the versions that it leaves behind to `saved`."""
    if write.intent is Intent.DELETE:
        return _complete_delete(write, sources)
    if write.intent is Intent.PATCH:
        return _complete_patch(write, objects, sources, saved)
    versions = SEEN_ROWS.find(sources, objects.row, write.columns)
    parent = _own_version(versions, objects.row) or _copied_version(versions, objects.fields)
    if objects.base is None:
        write = _with_implied_base(write, parent, versions, objects)
    else:
        write = _with_original_base(write, parent, objects, sources, saved)
    reading = parent.reading if parent else None
    saved.append(SEEN_ROWS.add_saved(sources[0], objects.row, write.columns, reading, objects.base))
    return replace(write, objects=None)


def _complete_patch(
    write: RequestedWrite, objects: SavedObjects, sources: Sequence[Source], saved: list[Version]
) -> RequestedWrite:
    """Do the same for a patch. It is remembered because the program may make the same edit in a row that it saves."""
    key = _named_key(write, sources)
    if objects.base is None:
        write = replace(write, seen=_last_seen(SEEN_ROWS.find(sources, None, key), write.columns))
    else:
        write = _with_original_base(write, None, objects, sources, saved)
    saved.append(version := SEEN_ROWS.add_saved(sources[0], object(), {**write.columns, **key}, None))
    version.patch = objects.fields
    return replace(write, objects=None)


def _complete_delete(write: RequestedWrite, sources: Sequence[Source]) -> RequestedWrite:
    assert write.row_type is not None
    versions = SEEN_ROWS.find(sources, None, _named_key(write, sources))
    columns = {name for each in versions for name in _names(each)}
    if write.row_type.fields:  # the row may have been read as another type
        columns &= {field.column for field in write.row_type.fields}
    return replace(write, seen=_last_seen(versions, columns), objects=None)


def _named_key(write: RequestedWrite, sources: Sequence[Source]) -> Mapping[str, Scalar]:
    return write.key if isinstance(write.key, Mapping) else dict.fromkeys(SEEN_ROWS.key_names(sources[0]), write.key)


def _names(version: Version) -> Collection[str]:
    """Return the columns that were read or saved."""
    return version.reading.page.names if version.reading and version.saved is None else version.saved or ()


def _own_version(versions: Sequence[Version], row: object) -> Version | None:
    return next((each for each in versions if each.is_of(row)), None)


# --- Saves that name no base


def _with_implied_base(
    write: RequestedWrite, parent: Version | None, versions: Sequence[Version], objects: SavedObjects
) -> RequestedWrite:
    if parent is not None and parent.is_certain:
        patches = [each for each in reversed(versions) if each.patch and each.number > parent.number]
        return _after_patches(write, _stored_values(parent), patches, objects.fields)
    seen = _stored_values(parent) if parent else _most_similar(versions, write.columns, objects.fields)
    return write if seen is None else replace(write, base={}, seen=seen, is_base_implied=True)


def _after_patches(
    write: RequestedWrite, values: Mapping[str, Scalar], patches: Sequence[Version], fields: Mapping[str, object]
) -> RequestedWrite:
    """Return the write as an edit of these values, without the edits that the program has since saved as patches."""
    base, seen = dict(values), {}
    latest = {name: each for each in patches for name in each.patch if name in write.columns and name in base}
    for name, version in latest.items():
        value, given = _stored_values(version)[name], version.patch[name]
        if write.columns[name] == value or fields[name] is given:
            base[name] = value
        elif write.columns[name] != base[name]:  # it may have started from either value
            seen[name] = base.pop(name)
    return replace(write, base=base, seen=seen, is_base_implied=True)


def _last_seen(versions: Sequence[Version], columns: Collection[str]) -> dict[str, Scalar]:
    """Return the latest value that the program has seen in each column, or nothing if it has never read the row."""
    seen: dict[str, Scalar] = {}
    for version in versions if any(each.reading for each in versions) else ():
        known = _names(version)
        if names := [name for name in columns if name in known and name not in seen]:
            values = _stored_values(version)
            seen |= {name: values.get(name) for name in names}
    return seen


def _copied_version(versions: Sequence[Version], fields: Mapping[str, object]) -> Version | None:
    """Return the latest version that descends from the same read as a row with these fields."""
    for version in versions:
        if version.reading and _shares_object(version.reading, fields) and _may_be_copy(version.reading, fields):
            return version
    return None


def _shares_object(reading: Reading, fields: Mapping[str, object]) -> bool:
    """Return whether a field has an object that only this read has produced."""
    if reading.uuid is not None and any(each is reading.uuid for each in fields.values()):
        return True
    cells = zip(reading.page.names, reading.cells, strict=False)
    return any(fields.get(name) is cell and _is_unique(cell) for name, cell in cells)


def _may_be_copy(reading: Reading, fields: Mapping[str, object]) -> bool:
    """Return False if a text equals the one that was read and is another object, as when it comes from a form."""
    cells = zip(reading.page.names, reading.cells, strict=False)
    texts = ((cell, fields.get(name)) for name, cell in cells if type(cell) is str and _is_unique(cell))
    return not any(type(text) is str and text is not cell and text == cell for cell, text in texts)


def _is_unique(value: object) -> bool:
    """Return whether each read makes a new object for this value."""
    if isinstance(value, str | bytes):
        return len(value) > 1
    return type(value) is float or (type(value) is int and value not in _CACHED_INTEGERS)


def _most_similar(
    versions: Sequence[Version], columns: Mapping[str, Scalar], fields: Mapping[str, object]
) -> Mapping[str, Scalar] | None:
    """Return the version from which a row has probably been built, or None if the program has not seen the row.

    Of equally similar ones it is the latest, or an older one that the program still has and may have copied.
    """
    best, fewest = None, 0
    for version in (each for each in versions if each.reading or (not each.patch and _may_be_reused(each, fields))):
        values = _stored_values(version)
        differences = sum(name not in values or values[name] != value for name, value in columns.items())
        may_be_copied = version.is_in_use and version.reading is not None and _may_be_copy(version.reading, fields)
        # A row that equals an older version, after a newer one was seen, is a deliberate return to it.
        if best is None or 0 < differences < fewest or (differences == fewest and may_be_copied):
            best, fewest = values, differences
    return best


def _may_be_reused(made_up: Version, fields: Mapping[str, object]) -> bool:
    """Return whether a row may be a copy of one that the program has made up and saved."""
    key_names = SEEN_ROWS.key_names(made_up.source)
    values = ((name, value) for name, value in (made_up.saved or {}).items() if name not in key_names)
    return made_up.is_in_use or any(fields.get(name) is value and _is_unique(value) for name, value in values)


def _stored_values(version: Version) -> Mapping[str, Scalar]:
    """Return a version as the table had it. What a validator has changed since is saved like an edit."""
    if version.saved is not None:
        return version.saved
    assert version.reading is not None
    return version.reading.page.stored_values(version.reading.cells)


# --- Saves that name a base


def _with_original_base(
    write: RequestedWrite,
    parent: Version | None,
    objects: SavedObjects,
    sources: Sequence[Source],
    saved: list[Version],
) -> RequestedWrite:
    """Return the write with its base as it was before any edits in place, which would otherwise look like no change."""
    stated, is_row = write.base or {}, objects.row is objects.base
    version = _own_version(SEEN_ROWS.find(sources, objects.base, stated), objects.base)
    original = stated if version is None else {**stated, **_object_values(version)}
    if any(original.get(name) != stated.get(name) for name in SEEN_ROWS.key_names(sources[0])):
        version, original = None, stated  # the object now stands for another row
    if version is None and is_row:  # it says nothing about where the edit began
        return _with_implied_base(replace(write, base=None), parent, (), objects)
    if version and parent and parent.base is version.holder and parent.is_of(objects.row) and stated == original:
        return replace(write, base=parent.saved)  # the row's last save has written its earlier edits
    unedited = [name for name, value in write.columns.items() if name in stated and stated[name] == value]
    # A list that a row shares with its base is edited in both, and so is every field if they are one object.
    shared = [name for name in unedited if is_row or name in objects.shared]
    if version is None and parent is not None and shared:
        original = {**stated, **{name: each for name, each in _object_values(parent).items() if name in shared}}
    base = {**stated, **{name: original[name] for name in shared}}
    # Any other value that has changed in the base is an edit, or was read again. So it is written, but not merged.
    seen = {name: original[name] for name in unedited if base[name] != original[name]}
    if version is None or stated != original:
        values = {**original, **{name: stated[name] for name in write.columns if name in stated}}
        saved.append(SEEN_ROWS.add_saved(sources[0], objects.base, values, version.reading if version else None))
    return replace(write, base={name: each for name, each in base.items() if name not in seen}, seen=seen)


def _object_values(version: Version) -> Mapping[str, Scalar]:
    """Return the values that a version's object had, which its validators may have made differ from the table's."""
    if version.saved is not None:
        return version.saved
    assert version.reading is not None
    row_type = version.reading.page.row_type
    values = {}
    for name, value in _fields_as_read(version.reading).items():
        with suppress(RowError):  # it cannot be saved, so the caller has replaced it
            values[name] = row_type.value(name, value)
    return values


def _fields_as_read(reading: Reading) -> dict[str, Any]:
    page = reading.page
    fields = page.row_type.field_objects(page.build(reading.cells))
    made_up = {each.column for each in page.row_type.varying}.difference(page.names)  # not the same as last time
    return {name: value for name, value in fields.items() if name not in made_up}


def fields_as_read(source: Source, row: object) -> dict[str, Any]:
    """Return the values that an object had when a query returned it, or nothing if it has another origin."""
    version = _own_version(SEEN_ROWS.find([source], row, {}), row)
    return _fields_as_read(version.reading) if version and version.reading else {}
