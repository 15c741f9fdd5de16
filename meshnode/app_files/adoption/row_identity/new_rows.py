"""The replicated key and the base of a row that the node reads for the first time."""

from meshnode.app_files.adoption.state.base_rows import BaseRow, Unsigned
from meshnode.app_files.adoption.state.bindings import BoundTable
from meshnode.app_files.adoption.state.shown_parents import FindParent
from meshnode.app_files.adoption.state.workspace import Workspace
from meshnode.app_files.sqlite.tables import Values, differing
from meshnode.codec import cbor
from meshnode.codec.digest import blake3_256
from meshnode.codec.encoders import msgpack_encoder
from meshnode.store.tables import token_keys

_encode = msgpack_encoder(enc_hook=bytes)


def mesh_key(workspace: Workspace, table: BoundTable, values: Values, find_parent: FindParent | None = None) -> Values:
    """Return a row's replicated key, without the token if the row needs one of its own.

    A foreign key within the key gets its parent's values in the mesh, which may differ from those in the file.
    """
    key = {name: values[name] for name in table.app.key_names}
    for reference in table.app.key_references:
        parent = (find_parent or workspace.shown_parent)(reference, values)
        key.update({name: each for name, each in workspace.translate(reference, parent).items() if name in key})
        if table.token is not None and reference is table.owner:
            key[table.token] = (parent and workspace.token_of(reference, parent)) or 0
    return key


def insert_token(workspace: Workspace, key: Values, at_ms: int) -> int:
    """Return a new row's token. It is not random, so that a restored or rebuilt store gives the same one again."""
    return token_keys.birth_token(at_ms, blake3_256(workspace.context.site + cbor.encode(key))[:4])


def new_base(
    workspace: Workspace,
    table: BoundTable,
    key: Values,
    values: Values,
    unsigned: Unsigned,
    claims: list[bytes] | None = None,
) -> BaseRow:
    """Return the base of a row of the file that is not signed yet. `claims` are its own, if the caller has them."""
    return BaseRow(
        values=key,
        kept={name: values[name] for name in table.app.columns if values[name] is not None},
        mapped={name: values[name] for name in differing(values, key, table.app.key_names)},
        claims=claims or table.checks.claims(values),
        parents=workspace.parent_claims(table, values),
        unsigned=unsigned,
    )


def content_token(row: Values) -> int:
    """Return a birth token that is the same for equal rows on every device."""
    content = sorted((name, value) for name, value in row.items() if value is not None)
    return token_keys.content_token(blake3_256(_encode(content)))


def keys_without_base(workspace: Workspace, table: BoundTable) -> list[bytes]:
    """Return the keys of the store's live and deleted rows that the file neither shows nor hides."""
    absent = workspace.tx.execute(
        "SELECT key FROM meshnode_rows AS r WHERE table_no = ?"
        " AND NOT EXISTS (SELECT 1 FROM meshnode_base WHERE table_no = r.table_no AND key = r.key)",
        (table.no,),
    )
    return [key for (key,) in absent]
