"""The list of commands, from which dispatch, help, manual pages and completion are built.

To add a command, list it here twice, give it an example in `help/reference.py`, and write a function
`run_NAME(options)` with the decorators of `arguments.py`.
"""

from typing import Final, NamedTuple


class CommandSpec(NamedTuple):
    """Describes a command without importing it."""

    name: str
    module: str  # in the package `commands`
    summary: str


COMMANDS: Final = (
    CommandSpec("demo", "demo", "run a demo with three local devices"),
    CommandSpec("init", "lifecycle", "create a mesh"),
    CommandSpec("join", "join", "join a mesh with an invite"),
    CommandSpec("up", "lifecycle", "run the node in the foreground"),
    CommandSpec("stop", "lifecycle", "stop the running node"),
    CommandSpec("service", "service", "run the node as a background service"),
    CommandSpec("status", "status", "show whether this device is up to date"),
    CommandSpec("table", "table", "add, show, alter or remove tables"),
    CommandSpec("adopt", "adopt", "sync an existing database, as a whole file or by rows"),
    CommandSpec("release", "adopt", "stop syncing an adopted database"),
    CommandSpec("put", "rows", "insert or update one row"),
    CommandSpec("get", "rows", "show one row"),
    CommandSpec("rm", "rows", "delete one row"),
    CommandSpec("rows", "rows", "list the rows of a table"),
    CommandSpec("attachment", "attachment", "attach a file to a row, or save it"),
    CommandSpec("query", "rows", "run a SQL SELECT"),
    CommandSpec("history", "history", "list recent changes, or those of one row"),
    CommandSpec("revert", "history", "undo a change, or everything since a time"),
    CommandSpec("import", "table_files", "import rows from a CSV, TSV, JSON or xlsx file"),
    CommandSpec("export", "table_files", "export a table as CSV, TSV, JSON or JSONL"),
    CommandSpec("watch", "rows", "show changes as they happen"),
    CommandSpec("conflicts", "conflicts", "list and resolve conflicting writes"),
    CommandSpec("invite", "invite", "invite a device to the mesh"),
    CommandSpec("nearby", "invite", "list nearby devices, or open this one to pairing"),
    CommandSpec("pair", "join", "join through a nearby device, without an invite"),
    CommandSpec("members", "members", "list the devices and their roles"),
    CommandSpec("role", "members", "change a device's role"),
    CommandSpec("vouch", "members", "add or readmit a device by its key"),
    CommandSpec("retire", "members", "permanently revoke a device"),
    CommandSpec("leave", "members", "permanently retire this device"),
    CommandSpec("peers", "replication", "list each device's connection and how far behind it is"),
    CommandSpec("discover", "discover", "show why a device is not found or does not connect"),
    CommandSpec("sync-state", "replication", "show where delivery to or from a device has stopped"),
    CommandSpec("wait", "replication", "wait until all devices are up to date"),
    CommandSpec("frontier", "replication", "show the causal frontier, for debugging the protocol"),
    CommandSpec("metrics", "replication", "print Prometheus metrics"),
    CommandSpec("notices", "events", "list or acknowledge problems that the node has recorded"),
    CommandSpec("dashboard", "dashboard", "open the dashboard in the browser"),
    CommandSpec("policy", "settings", "show or change the replication policy"),
    CommandSpec("config", "settings", "show, change or validate settings"),
    CommandSpec("request-sync", "replication", "request missing changes from other devices"),
    CommandSpec("export-events", "bundles", "write changes to a file, to carry to another device"),
    CommandSpec("import-events", "bundles", "read a file that export-events wrote"),
    CommandSpec("doctor", "doctor", "run all quick checks and suggest fixes; try this first"),
    CommandSpec("check", "check", "find or repair damage in this device's own database"),
    CommandSpec("verify", "verify", "find or repair rows that differ from a connected device's"),
    CommandSpec("digest", "verify", "print table checksums, to compare without a connection"),
    CommandSpec("events", "events", "list or verify the signed events behind the rows"),
    CommandSpec("bench", "bench", "run the benchmark"),
    CommandSpec("conform", "conform", "run protocol test vectors"),
    CommandSpec("identity", "identity", "protect the keys, move this device or resolve a duplicate"),
    CommandSpec("backup", "backup", "write a verified backup of this device"),
    CommandSpec("restore", "backup", "restore this device from a backup"),
    CommandSpec("clock", "check", "show the clock, or repair future-dated changes"),
    CommandSpec("forget", "retention", "erase a row, or a file's older versions, from this device"),
    CommandSpec("evict", "retention", "drop a table's history before a date"),
    CommandSpec("rehydrate", "retention", "request evicted history from other devices"),
    CommandSpec("compact", "retention", "drop superseded changes and shrink the database"),
    CommandSpec("help", "about", "show help, or write the manual pages"),
    CommandSpec("completion", "about", "print a shell completion script"),
)

SECTIONS: Final = {
    "everyday commands": "init invite join up adopt status wait dashboard conflicts history revert members",
    "finding a problem": "doctor notices discover peers sync-state verify digest check events frontier",
    "running the node": "demo stop service",
    "tables and rows": "table release put get rm rows attachment query import export watch",
    "devices": "nearby pair role vouch retire leave",
    "sync and settings": "policy config request-sync export-events import-events",
    "maintenance": "identity backup restore clock forget evict rehydrate compact",
    "measuring and testing": "metrics bench conform",
    "help": "help completion",
}
"""The commands under each title of the help, starting with those that most people need."""


def commands_by_group() -> dict[str, list[CommandSpec]]:
    specs = {spec.name: spec for spec in COMMANDS}
    return {title: [specs[name] for name in names.split()] for title, names in SECTIONS.items()}
