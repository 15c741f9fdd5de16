"""Rewrite the records that formats up to 16 stored in another form.

A record that is in the current form stays as it is, and so does a damaged one, which `check` reports. The sentences
below are what earlier releases stored in place of codes, so they must never change.
"""

from collections.abc import Callable
from typing import Any, Final

import msgspec

from meshnode.model.problems import LACKS_ROWS, WRONG_ORDER, Problem
from meshnode.model.profiles import ANY, Ids, Profile, TableProfile, overlay
from meshnode.store.sqlite import meta
from meshnode.store.sqlite.database import Tx

_Record = dict[str, Any]

_WITHHOLDING_CAUSES: Final = {
    "the content of a large value is missing or damaged": "meshnode:no-content",
    "not tried yet: other rows of the table rolled back the whole batch": "meshnode:untried",
}
_NO_ROOM: Final = "the blob quota or the disk is full: see `meshnode notices`"
_NO_KEY: Final = "it has no primary key or UNIQUE index, so its rows cannot be identified across devices"
_FILE_WAITS: Final = {
    "its rows are not signed until this device has caught up with another member": "peer",
    "some rows wait for the rest of a transaction": "changeset",
    "its rows are not signed until the large values of the mesh's matching rows have arrived": "content",
    " is locked by another program": "lock",
}
_FILE_PROBLEMS: Final = {"it lacks the synced rows": LACKS_ROWS, "in the order of the profile's stand-in": WRONG_ORDER}
_DEFAULT_ID_BLOCK: Final = 1_048_576


def convert(tx: Tx) -> None:
    """Convert every kind of record. Idempotent."""
    _convert_withholding_reasons(tx)
    _convert_blob_problems(tx)
    _rewrite(tx, "meshnode_conflicts", "detail", _add_refusal)
    _rewrite(tx, "meshnode_files", "options", _convert_flags)
    _rewrite(tx, "meshnode_files", "state", _convert_file_problem)
    _move_passed_profiles(tx)
    _convert_whole_file_states(tx)


def _convert_withholding_reasons(tx: Tx) -> None:
    for sentence, code in _WITHHOLDING_CAUSES.items():
        tx.execute(
            "UPDATE meshnode_rows INDEXED BY meshnode_rows_withheld SET reason = ? || substr(reason, ?)"
            " WHERE reason IS NOT NULL AND instr(reason, ?) = 1",
            (code, len(sentence) + 1, sentence),
        )


def _convert_blob_problems(tx: Tx) -> None:
    tx.execute(
        "UPDATE meshnode_blobs SET problem = iif(problem = ?, 'no-room', 'unavailable')"
        " WHERE problem NOT IN ('', 'unavailable', 'lost', 'no-room')",
        (_NO_ROOM,),
    )


def _rewrite(tx: Tx, table: str, column: str, change: Callable[[_Record], None]) -> None:
    """Apply a change to each MessagePack map in a column."""
    select = f"SELECT no, {column} FROM {table} WHERE {column} NOT NULL"  # noqa: S608  # constant SQL
    update = f"UPDATE {table} SET {column} = ? WHERE no = ?"  # noqa: S608
    for no, stored in tx.execute(select).fetchall():
        try:
            record = msgspec.msgpack.decode(stored, type=_Record)
            change(record)
        except msgspec.DecodeError, ValueError, TypeError, AttributeError:
            continue
        tx.execute(update, (msgspec.msgpack.encode(record), no))


def _add_refusal(detail: _Record) -> None:
    """Take the reason why a row is invalid from its conflict's text, "hidden: REFUSAL"."""
    if detail.get("kind") == "invalid" and not detail.get("refusal"):
        detail["refusal"] = detail.get("text", "").partition(": ")[2]


def _convert_flags(options: _Record) -> None:
    """Replace the fields for the flags of `adopt` with the profile that means the same."""
    id_block = options.pop("id_block", _DEFAULT_ID_BLOCK)
    profile = Profile(
        id_block=None if id_block == _DEFAULT_ID_BLOCK else id_block,
        tables={ANY: TableProfile(ids=Ids.OWN)} if options.pop("own_numbers_in_all", False) else {},
    )
    profile = profile.with_tables(options.pop("excluded", ()), local=True)
    profile = profile.with_tables(options.pop("own_numbers", ()), ids=Ids.OWN)
    profile = profile.with_references(options.pop("references", {}))
    options["flags"] = overlay(profile, msgspec.convert(options.get("flags", {}), Profile))


def _convert_file_problem(state: _Record) -> None:
    """Derive the cause of a file's pause, and what ends it, from its sentence."""
    problem = state.get("problem", "")
    if problem and state.get("cause") is None:
        code = next((code for text, code in _FILE_PROBLEMS.items() if text in problem), "other")
        state["cause"] = Problem(code, "", detail=problem)
    if state.get("wait") is None:
        state["wait"] = next((wait for text, wait in _FILE_WAITS.items() if problem.endswith(text)), "")


def _move_passed_profiles(tx: Tx) -> None:
    """Move the profile that a program passed to release 0.3.0 into its file's declarations."""
    for no, stored_options, stored_state in tx.execute("SELECT no, options, state FROM meshnode_files").fetchall():
        key = f"passed_profile_{no}"
        try:
            profile = msgspec.msgpack.decode(meta.read(tx, key), type=Profile)
            options = msgspec.msgpack.decode(stored_options, type=_Record)
            state = msgspec.msgpack.decode(stored_state, type=_Record)
        except msgspec.DecodeError, TypeError:  # it has none, or is damaged
            continue
        # As at a program's first declarations, the tables that had no key stay local until it lists them.
        keyless = [name for name, reason in state.get("local", {}).items() if reason == _NO_KEY]
        options["declared"] = {"profile": profile, **(options.get("declared") or {"keyless": keyless})}
        tx.execute("UPDATE meshnode_files SET options = ? WHERE no = ?", (msgspec.msgpack.encode(options), no))
        meta.remove(tx, key)


def _convert_whole_file_states(tx: Tx) -> None:
    for key, state in meta.read_records(tx, _Record, "whole_file_").items():
        if "base_identity" in state:  # release 0.3.0 had no related files
            state["identities"] = [state.pop("identity", None)]
            state["base_identities"] = [state.pop("base_identity")]
        if "formats" not in state:
            state["may_need_repair"] = True  # which makes the node read the files once more
        meta.write(tx, key, msgspec.msgpack.encode(state))
