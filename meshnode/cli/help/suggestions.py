"""Suggest commands for an unknown word, by its meaning and then by its spelling."""

import difflib
from typing import Final

from meshnode.cli.registry import COMMANDS

SYNONYMS: Final = {
    "init": "create new setup",
    "invite": "add share",
    "join": "connect clone",
    "up": "start run serve sync",
    "stop": "down quit shutdown pause",
    "service": "daemon autostart install uninstall",
    "adopt": "add track sync",
    "release": "unadopt untrack detach remove",
    "status": "info state databases files whoami",
    "wait": "sync push pull flush",
    "dashboard": "ui gui web open",
    "conflicts": "resolve merge",
    "history": "log activity changes blame",
    "revert": "undo rollback undelete recover",
    "members": "devices nodes computers list ls",
    "retire": "revoke unpair kick ban remove",
    "role": "promote demote permissions",
    "table": "schema create",
    "put": "insert update write set",
    "get": "read show",
    "rm": "delete del remove",
    "rows": "list ls",
    "query": "sql select",
    "export": "dump",
    "config": "settings options set",
    "doctor": "diagnose health debug troubleshoot",
    "notices": "alerts warnings errors",
    "discover": "scan",
    "verify": "compare diff",
    "check": "repair fix fsck",
    "events": "log",
    "identity": "keys passphrase password",
    "backup": "snapshot",
    "restore": "recover",
    "compact": "vacuum gc prune shrink",
}
"""The words that other tools use for each command. They are only suggested, since a wrong guess could do harm."""


def hint_for(word: str) -> str:
    meanings = {spec.name: [spec] for spec in COMMANDS}
    for spec in COMMANDS:
        for synonym in SYNONYMS.get(spec.name, "").split():
            meanings.setdefault(synonym, []).append(spec)
    near = difflib.get_close_matches(word.lower(), meanings, n=1, cutoff=0.65)
    if not near:
        return "; see `meshnode help --all`"
    return f", did you mean {' or '.join(f'{spec.name!r} ({spec.summary})' for spec in meanings[near[0]])}?"
