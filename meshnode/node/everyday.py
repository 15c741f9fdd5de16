"""The members of a node that most applications need, which `dir(node)` and the first reference page show."""

from typing import Final

TASKS: Final = {
    "Start and stop": "open close wait_closed home set_online",
    "Use your own SQL": "database",
    "Use typed tables": "table transaction add_attachment read_attachment",
    "Query": "query live on_live until",
    "Add and remove devices": "pairing invite join members set_role retire move_to_new_mesh leave",
    "Show the state of sync": "on_status on_unsynced wait_synced",
    "Resolve conflicts": "conflicts explain_conflicts settle_conflicts",
    "Undo": "history revert",
    "Find a problem": "doctor",
}
EVERYDAY: Final = frozenset(" ".join(TASKS.values()).split())


def everyday_dir(node: object, cls: type) -> list[str]:
    """List the attributes of `node`, an instance of `cls`, without the less common public members of `cls`."""
    return [name for name in object.__dir__(node) if name in EVERYDAY or name[0] == "_" or not hasattr(cls, name)]
