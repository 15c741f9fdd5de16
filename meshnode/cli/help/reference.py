"""Exit codes, files and environment variables, by command name. The empty name means the program itself."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Final

EXITS: Final[Mapping[str, Mapping[int, str]]] = {
    "": {
        0: "success",
        1: "an error, a failed check, or the named item does not exist",
        2: "invalid command line or setting; (wait) a member is behind",
        3: "(doctor) warnings; (service status) the service is not running",
        4: "(service status) the service is not installed",
        130: "interrupted",
    },
    "check": {0: "rows, clocks and watermarks match the log", 1: "differences were found"},
    "conform": {0: "all vectors passed", 1: "a vector failed, or a file is not recognized"},
    "config check": {0: "the file is valid", 1: "the file is invalid"},
    "doctor": {0: "all checks passed", 1: "a check failed", 3: "warnings only; the node can run"},
    "events": {0: "success", 1: "with --verify: an event failed verification"},
    "get": {0: "the row exists", 1: "the row does not exist"},
    "import": {0: "every row was written", 1: "some rows were refused; they are listed on standard error"},
    "import-events": {0: "everything was imported", 1: "some items were rejected; the next bundle repeats them"},
    "rm": {0: "the row was deleted", 1: "the row does not exist"},
    "service status": {
        0: "the service is running",
        3: "the service is installed but not running",
        4: "the service is not installed",
    },
    "up": {
        0: "the node was stopped by a signal",
        1: "the node failed, or another process has locked its home",
        2: "invalid command line or setting",
    },
    "verify": {
        0: "both sides are equal, or every difference is explained",
        1: "a fault remains, no node is running, the member or table is unknown, or the comparison was interrupted",
        2: "the member is not connected, or the command line is invalid",
    },
    "wait": {0: "all members are up to date", 2: "a member was still behind at the timeout"},
}

_HOME: Final = {
    "site.key": "this device's private key",
    "recovery.key": "the mesh's recovery key; move it to a safe place",
    "config.toml": "settings",
    "meshnode.db": "tables and event log, unless `database` in config.toml names another file",
    "control.sock": "socket through which commands reach the running node",
}
FILES: Final[Mapping[str, Mapping[str, str]]] = {
    "": _HOME,
    "up": {name: _HOME[name] for name in ("site.key", "config.toml", "meshnode.db", "control.sock")},
    "init": {name: _HOME[name] for name in ("site.key", "recovery.key", "config.toml", "meshnode.db")},
    "config": {"config.toml": "the settings, in the node's home"},
    "service": {
        "~/.config/systemd/user/meshnode.service": "systemd unit; meshnode@….service for a non-default home",
        "~/Library/LaunchAgents/meshnode.plist": "launchd agent",
        "service.xml": "Windows task, in the node's home",
    },
}
ENVIRONMENT: Final[Mapping[str, Mapping[str, str]]] = {
    "": {
        "MESHNODE_HOME": "the node's home, unless --home or --app is given",
        "MESHNODE_DEBUG": "if set, internal errors show a traceback",
    },
    "up": {
        "MESHNODE_HOME": "the node's home, unless --home or --app is given",
        "NOTIFY_SOCKET": "service manager socket that receives READY=1 and STOPPING=1 (sd_notify)",
    },
}
