"""Compare a file's version with those of the members' files."""

from typing import Final

from meshnode.engine.members.membership import stored_membership
from meshnode.model.site import short_text
from meshnode.runtime.site_lookup import named_sites
from meshnode.store.log import schema_records
from meshnode.store.sqlite import meta
from meshnode.store.sqlite.database import Tx
from meshnode.store.tables.adopted_files import AdoptedFile
from meshnode.tables.definitions.mesh_schema import MeshSchema
from meshnode.tables.definitions.versions import AppVersion, Order

_VERSION_TEXTS: Final = {
    Order.NEWER: "{device} has version {theirs} and this file has {ours}: its changes wait until the application is "
    "upgraded on this device",
    Order.OLDER: "{device} has version {theirs} and this file has {ours}: changes from here wait until the application "
    "is upgraded there, and rows from there lack the migrations in between",
    Order.UNORDERED: "{device} has version {theirs} and this file has {ours}, and neither is known to follow the "
    "other: changes wait until both devices have the same version; only if both versions store the same data in the "
    "same way, run `meshnode adopt` again with `--no-version-check`",
}
_AWAITED: Final = (
    "{device} has version {theirs} and this file has {ours}: changes in both directions wait until the application is "
    "upgraded there, so a new installation stays empty until then"
)


def awaited_devices(tx: Tx, file: AdoptedFile) -> list[str]:
    """Return the names of the devices whose changes stay out of the file until they have been migrated."""
    members = stored_membership(tx).by_site if file.state.awaits_upgrade else {}
    return sorted((site in members and members[site].name) or short_text(site) for site in file.state.awaits_upgrade)


def version_differences(tx: Tx, file: AdoptedFile) -> dict[str, Order]:
    """Return a sentence for each member whose changes wait here, or for which this file's changes wait.

    Each comes with the order of the other version relative to this file's.
    """
    if file.state.version is None:
        return {}
    mesh: MeshSchema | None = tx.cache.get(__name__)  # status is read after every change, and this rarely differs
    if mesh is None or mesh.generation != schema_records.generation(tx):
        mesh = tx.cache[__name__] = MeshSchema(tx)
    own = AppVersion.of(file.state.version)
    site = meta.read_bytes(tx, meta.SITE)
    others: dict[bytes, AppVersion] = {}  # of the members' files that share a table with this one
    for table in mesh.tables.values():
        files = {member: each.file for member, _, each in table.in_files()}
        if files.get(site) == file.no:
            others.update({member: version for member in files if (version := table.version_at(member))})
    orders = {
        other: order for other, each in others.items() if (order := mesh.versions.compare(each, own)) in _VERSION_TEXTS
    }
    membership = stored_membership(tx) if orders else None
    members = named_sites(tx, membership.members()) if membership else []
    active = {each.site: each.name for each in members if each.current}
    texts = {}
    for other, order in sorted(orders.items()):
        if other in active and other != site:
            device = active[other] or short_text(other)
            text = _AWAITED if order is Order.OLDER and other in file.state.awaits_upgrade else _VERSION_TEXTS[order]
            texts[text.format(device=device, theirs=others[other].label, ours=own.label)] = order
    # Changes also wait if their author has since been retired or downgraded.
    if file.state.waiting and not any(order.is_ahead for other, order in orders.items() if other in active):
        text = f"some changes were written at a version after {own.label}, and wait until this file has it"
        texts[text] = Order.NEWER
    return texts
