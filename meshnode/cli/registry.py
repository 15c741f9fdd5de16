"""The list of commands, from which dispatch, help, manual pages and completion are built.

To add a command, add an entry here and a module `commands/GROUP/NAME.py` with `run(options)`, which may return an
exit code, and `configure(parser)` if it has arguments. The module's docstring is the command's description.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final, NamedTuple


class CommandSpec(NamedTuple):
    """Describes a command without importing it."""

    name: str
    group: str
    summary: str
    examples: Sequence[str]  # without the program name; includes those of subcommands
    module: str = ""  # only if the name cannot be a module name

    @property
    def import_path(self) -> str:
        return f"meshnode.cli.commands.{self.group}.{self.module or self.name.replace('-', '_')}"


LEADING_SECTIONS: Final = {
    "everyday commands": "init invite join up adopt status wait dashboard conflicts history revert members",
    "finding a problem": "doctor notices discover peers sync-state verify digest check events frontier",
}
"""The commands that help lists first. All others follow under the title of their group."""

GROUP_TITLES: Final = {
    "start": "running the node",
    "tables": "tables and rows",
    "members": "devices and members",
    "sync": "sync and settings",
    "device": "maintenance",
    "monitor": "measuring and testing",
    "diagnose": "measuring and testing",
    "about": "help",
}

COMMANDS: Final = (
    CommandSpec("demo", "start", "run a demo with three local nodes", ["demo", "demo --keep homes"]),
    CommandSpec("init", "start", "create a mesh", ["init --name desk", "init --passphrase --encrypt"]),
    CommandSpec("join", "start", "join a mesh with an invite", ["join - --yes --name lap < invite.txt"]),
    CommandSpec(
        "up", "start", "run the node in the foreground", ["up --port 4747", "up --log-format json --log-level warning"]
    ),
    CommandSpec("stop", "start", "stop the running node", ["stop"]),
    CommandSpec(
        "service",
        "start",
        "run the node as a background service",
        [
            "service install",
            "service install --log-level warning --no-start",
            "service install --print --manager launchd",
            "service remove",
            "service status --output json",
            "service status --home /srv/notes",
        ],
    ),
    CommandSpec("status", "start", "show whether this device is up to date", ["status --output json"]),
    CommandSpec(
        "table",
        "tables",
        "add, show, alter or remove tables",
        [
            "table list",
            "table add notes --key id:TEXT --column title:TEXT",
            "table add readings --class raw",
            "table list --output json",
            "table show notes",
            "table alter notes --add-column due:TEXT",
            "table alter notes --rename-column due=deadline",
            "table class drafts private",
            "table remove drafts",
        ],
    ),
    CommandSpec(
        "adopt", "tables", "sync the tables of an existing database", ["adopt APP.db --dry-run", "adopt APP.db"]
    ),
    CommandSpec("release", "tables", "stop syncing an adopted database", ["release APP.db"]),
    CommandSpec(
        "put",
        "tables",
        "insert or update one row",
        ["put notes id=n1 title=Milk done:=0", "put notes id=n1 title:=null"],
    ),
    CommandSpec("get", "tables", "show one row", ["get notes id=n1 --output json", "get notes id=n1 --explain"]),
    CommandSpec("rm", "tables", "delete one row", ["rm notes id=n1"]),
    CommandSpec(
        "rows",
        "tables",
        "list the rows of a table",
        [
            "rows notes --output jsonl",
            "rows notes --where 'done = 0' --order 'title desc'",
            "rows notes --at '1 hour ago'",
        ],
    ),
    CommandSpec(
        "attachment",
        "tables",
        "attach a file to a row, or save it",
        [
            "attachment add notes photo id=n1 --file beach.jpg",
            "attachment get notes photo id=n1 --file copy.jpg",
            "attachment fetch notes photo id=n1",
        ],
    ),
    CommandSpec("query", "tables", "run a SQL SELECT", ["query 'SELECT count(*) AS n FROM notes'"]),
    CommandSpec("history", "tables", "list recent changes, or those of one row", ["history", "history notes id=n1"]),
    CommandSpec(
        "revert",
        "tables",
        "undo a change, or everything since a time",
        [
            "revert 3f9a1c07be42",
            "revert notes id=n1 --to '10 minutes ago'",
            "revert --to 2026-11-30T17:00 --by lap --dry-run",
        ],
    ),
    CommandSpec(
        "import",
        "tables",
        "import rows from a CSV, TSV, JSON or xlsx file",
        [
            "import notes rows.csv",
            "import stock stock.xlsx --create --key id",
            "import notes - --format jsonl < rows.jsonl",
        ],
        module="import_rows",
    ),
    CommandSpec(
        "export",
        "tables",
        "export a table as CSV, TSV, JSON or JSONL",
        ["export notes notes.csv", "export notes - --format jsonl"],
        module="export_table",
    ),
    CommandSpec("watch", "tables", "show changes as they happen", ["watch notes --since 0"]),
    CommandSpec(
        "conflicts",
        "tables",
        "list and resolve conflicting writes",
        [
            "conflicts --table notes --all",
            "conflicts show 1f2e3d4c",
            "conflicts resolve 1f2e3d4c --prefer lap",
            "conflicts acknowledge 1f2e3d4c",
        ],
    ),
    CommandSpec(
        "invite",
        "members",
        "invite a device to the mesh",
        ["invite --wait", "invite --confirm --minutes 60", "invite approve phone", "invite list"],
    ),
    CommandSpec(
        "nearby",
        "members",
        "list nearby devices, or open this one to pairing",
        ["nearby --open", "nearby --seconds 10"],
    ),
    CommandSpec(
        "pair",
        "members",
        "join through a nearby device, without an invite",
        ["pair desk --name phone", "pair 192.168.1.7:50123"],
    ),
    CommandSpec("members", "members", "list the devices and their roles", ["members"]),
    CommandSpec(
        "role", "members", "change a member's role", ["role lap authority", "role lap reader --recovery recovery.key"]
    ),
    CommandSpec("vouch", "members", "add or readmit a device by its key", ["vouch 9f0c --name phone"]),
    CommandSpec(
        "retire", "members", "permanently revoke a device", ["retire phone", "retire phone --at 2026-11-30T17:00"]
    ),
    CommandSpec("leave", "members", "permanently retire this device", ["leave --yes"]),
    CommandSpec("peers", "monitor", "list each device's connection and how far behind it is", ["peers --output json"]),
    CommandSpec(
        "discover",
        "monitor",
        "show why a device is not found or does not connect",
        ["discover --seconds 10 --output json"],
    ),
    CommandSpec(
        "sync-state", "monitor", "show where delivery to or from a device has stopped", ["sync-state --peer lap"]
    ),
    CommandSpec("wait", "monitor", "wait until all members are up to date", ["wait --all --timeout 30"]),
    CommandSpec("frontier", "monitor", "show the causal frontier, for debugging the protocol", ["frontier --peer lap"]),
    CommandSpec("metrics", "monitor", "print Prometheus metrics", ["metrics --output table"]),
    CommandSpec(
        "notices",
        "monitor",
        "list or acknowledge problems that the node has recorded",
        ["notices --follow", "notices acknowledge 3 5"],
    ),
    CommandSpec("dashboard", "monitor", "open the dashboard in the browser", ["dashboard --no-browser"]),
    CommandSpec(
        "policy",
        "sync",
        "show or change the replication policy",
        ["policy show", "policy set scope main.notes main.tasks", "policy set replay_budget_days 30"],
    ),
    CommandSpec(
        "config",
        "sync",
        "show, change or validate settings",
        [
            "config show replay_budget_days",
            "config set replay_budget_days 30 peers '[\"nas.local:4747\"]'",
            "config apply /etc/meshnode/config.toml",
            "config check new.toml",
        ],
    ),
    CommandSpec("request-sync", "sync", "request missing events from peers", ["request-sync lap --table notes"]),
    CommandSpec("export-events", "sync", "export an event bundle", ["export-events lap.bundle --for lap"]),
    CommandSpec("import-events", "sync", "import an event bundle", ["import-events lap.bundle"]),
    CommandSpec(
        "doctor", "diagnose", "run all quick checks and suggest fixes; try this first", ["doctor database disk"]
    ),
    CommandSpec("check", "diagnose", "find or repair damage in this device's own database", ["check"]),
    CommandSpec(
        "verify",
        "diagnose",
        "find or repair rows that differ from a connected device's",
        ["verify lap --table notes", "verify lap --repair"],
    ),
    CommandSpec("digest", "diagnose", "print table checksums, to compare without a connection", ["digest notes"]),
    CommandSpec(
        "events",
        "diagnose",
        "list or verify the signed events behind the rows",
        ["events --table notes --since 2026-11-30 --verify"],
    ),
    CommandSpec("bench", "diagnose", "run the benchmark", ["bench", "bench --only apply --only catch-up --json"]),
    CommandSpec("conform", "diagnose", "run protocol test vectors", ["conform tests/vectors"]),
    CommandSpec(
        "identity",
        "device",
        "protect the keys, move this device or resolve a duplicate",
        [
            "identity protect --keyring",
            "identity unprotect",
            "identity export moved.key",
            "identity import moved.key --encrypt",
            "identity resume",
            "identity renew - < invite.txt",
        ],
    ),
    CommandSpec(
        "backup",
        "device",
        "write a verified backup of this device",
        ["backup desk.backup", "backup desk.backup --passphrase --force"],
    ),
    CommandSpec(
        "restore",
        "device",
        "restore this device from a backup",
        ["restore desk.backup --dry-run", "restore desk.backup"],
    ),
    CommandSpec("clock", "device", "show the clock, or repair future-dated changes", ["clock --repair"]),
    CommandSpec(
        "forget", "device", "erase a row from this device only", ["forget notes id=n1", "forget notes id=n1 --undo"]
    ),
    CommandSpec("evict", "device", "drop a table's history before a date", ["evict notes --before 2026-01-01"]),
    CommandSpec("rehydrate", "device", "request evicted history from peers", ["rehydrate notes"]),
    CommandSpec("compact", "device", "drop superseded events and shrink the database", ["compact notes"]),
    CommandSpec(
        "help",
        "about",
        "show help, or write the manual pages",
        ["help table add", "help --man ~/.local/share/man/man1"],
    ),
    CommandSpec(
        "completion",
        "about",
        "print a shell completion script",
        [
            "completion bash > ~/.local/share/bash-completion/completions/meshnode",
            "completion fish > ~/.config/fish/completions/meshnode.fish",
        ],
    ),
)


def commands_by_group() -> dict[str, list[CommandSpec]]:
    """Return the commands under each help title: first `LEADING_SECTIONS`, then the rest by their group."""
    unlisted = {spec.name: spec for spec in COMMANDS}
    sections = {title: [unlisted.pop(name) for name in names.split()] for title, names in LEADING_SECTIONS.items()}
    for group, title in GROUP_TITLES.items():
        sections.setdefault(title, []).extend(spec for spec in unlisted.values() if spec.group == group)
    return sections


def examples_of(name: str) -> list[str]:
    return [f"meshnode {line}" for spec in COMMANDS for line in spec.examples if f"{line} ".startswith(f"{name} ")]
