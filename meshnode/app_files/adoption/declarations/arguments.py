"""Check the arguments of `node.database`, and combine them with those of earlier starts."""

from collections.abc import Iterable, Mapping
from inspect import iscoroutinefunction

from msgspec.structs import replace

from meshnode.app_files.sqlite import schema
from meshnode.engine.schema.merge_rules import parse_rules
from meshnode.errors import UsageError
from meshnode.limits import ID_BLOCK, NAME_BYTES, SMALLEST_ID_BLOCK
from meshnode.model.declarations import Declarations
from meshnode.model.formatting import quoted
from meshnode.model.profiles import split_pattern
from meshnode.store.tables.adopted_files import AdoptedFile


def parse(
    local: Iterable[str], synced: Iterable[str], merge: Mapping[str, str] | None, id_block: int | None, setup: object
) -> Declarations:
    """Return the arguments as declarations. Raises UsageError."""
    if id_block is not None and (type(id_block) is not int or not SMALLEST_ID_BLOCK <= id_block <= ID_BLOCK):
        raise UsageError(f"`id_block` must be an integer from {SMALLEST_ID_BLOCK} to {ID_BLOCK}, got {id_block!r}")
    if setup is not None and (not callable(setup) or iscoroutinefunction(setup)):
        raise UsageError(f"`setup` must be an ordinary function that takes a sqlite3 connection, got {setup!r}")
    declared = Declarations(
        local=_names("local", local),
        synced=_names("synced", synced),
        merge=parse_rules(merge),
        id_block=id_block,
        has_setup=setup is not None,
    )
    for name in _names("merge", declared.merge):
        if "." not in name:
            raise UsageError(f'`merge` must name a table and a column, as in "cards.notes", not {quoted(name)}')
    for name in (*declared.synced, *declared.merge):
        table, _, column = name.partition(".")
        if declared.keeps_local(table) or declared.keeps_local(table, column):
            raise UsageError(f"{quoted(name)} is local, so it cannot be in `synced` or `merge`")
    return declared


def check_name(name: str, known: AdoptedFile | None) -> None:
    """Raise UsageError unless a file can sync under this name."""
    if not isinstance(name, str) or "." in name or not 0 < len(name.encode(errors="replace")) <= NAME_BYTES:
        raise UsageError(f"`name` must be text of 1 to {NAME_BYTES} bytes without a dot, not {quoted(str(name))}")
    if known is None or known.options.schema == name:
        return
    # A second file without a name syncs nothing if the first has the same tables, and may still get one.
    if known.options.schema != "main" or known.options.primary or known.options.tables:
        raise UsageError(
            f"{known.path} already syncs under the name {quoted(known.options.schema)}: pass that as `name`"
        )


def with_earlier(declared: Declarations, known: AdoptedFile | None) -> Declarations:
    """Add what has been local on this device, which stays so until `synced` names it."""
    if known is None:
        return replace(declared, once_local=declared.local)
    keyless = tuple(name for name, reason in known.state.local.items() if reason == schema.NO_KEY)
    earlier = known.options.declared or Declarations(keyless=keyless)
    return replace(
        declared,
        profile=earlier.profile,
        id_block=declared.id_block or earlier.id_block,
        once_local=tuple(sorted({*earlier.once_local, *declared.local}.difference(declared.synced))),
        keyless=tuple(name for name in earlier.keyless if name not in declared.synced),
    )


def _names(argument: str, given: Iterable[str]) -> tuple[str, ...]:
    if isinstance(given, str) or not isinstance(given, Iterable):
        raise UsageError(f'`{argument}` must be a list of names, as in ["settings", "cards.is_open"]')
    names = list(given)
    for name in names:
        if not isinstance(name, str) or not all(name.split(".")) or len(split_pattern(name)) > 2:
            raise UsageError(
                f"invalid name {quoted(str(name))} in `{argument}`: use TABLE or TABLE.COLUMN, with one * at most"
            )
    return tuple(sorted(set(names)))
