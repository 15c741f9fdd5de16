"""What each kind of notice means in words, and what its owner can do (profile §6). Pure."""

from __future__ import annotations

import re
from collections.abc import Mapping
from dataclasses import dataclass
from typing import Final


@dataclass(frozen=True, slots=True)
class NoticeHelp:
    """`todo` is empty where nothing is to be done, or where the sample says it."""

    title: str
    todo: str = ""

    @property
    def see(self) -> tuple[str, str, str, str]:
        """`todo` around the page that it sends its reader to: before, the page's title and address, behind."""
        named = _SEE.search(self.todo)
        if named is None:
            return self.todo, "", "", ""
        return self.todo[: named.start()], named[1], f"/{named[1].lower()}", self.todo[named.end() :]


_SEE: Final = re.compile(r"\b(Members|Tables|Conflicts|Doctor)\b")
_UPDATE: Final = "If this goes on, bring that device to the release that runs here."
_REMAINS: Final = "Nothing is to be done: it is written down so that you know."

KINDS: Final[Mapping[str, NoticeHelp]] = {
    "skew": NoticeHelp(
        "A clock is far ahead", "Set the clock of that device; what it wrote comes again once time has passed."
    ),
    "clock-offset": NoticeHelp(
        "Two clocks differ", "Set the clocks of both devices: the later clock decides what shows."
    ),
    "clock-behind": NoticeHelp("This device's clock is behind what it wrote", "Set the clock of this device."),
    "clock-ahead": NoticeHelp(
        "This device dates its changes in the future", "Check the time, then run `meshnode clock --repair`."
    ),
    "clock-recovered": NoticeHelp("Future-dated changes were reissued", "No action is needed."),
    "voided": NoticeHelp("A change that its author has since reissued was ignored", "No action is needed."),
    "quota": NoticeHelp(
        "One device brings more than is kept for it", "Add the tables that its events wait for: see Tables."
    ),
    "hlc-reuse": NoticeHelp(
        "One device wrote two events with one clock",
        "Its home was copied, or restored from a backup: run `meshnode identity resume` on the copy to keep, and "
        "`meshnode identity renew INVITE` on the other.",
    ),
    "malformed": NoticeHelp("Something that is no event was sent", _UPDATE),
    "unknown-signer": NoticeHelp(
        "Events of a device that is no member", "If it should be one, let it in: see Members."
    ),
    "bad-signature": NoticeHelp(
        "Events whose signature is wrong", "Look at that device: what was sent is not what it wrote."
    ),
    "retired-signer": NoticeHelp("A retired device wrote on", "Nothing it wrote was taken in. See Members."),
    "late-below-cutoff": NoticeHelp("Events of a retired device, from before", _REMAINS),
    "retired-claim": NoticeHelp(
        "A device says that it is retired", "Retire it here as well if that is so: see Members."
    ),
    "own-retirement": NoticeHelp(
        "This device is retired", "Its rows stay; to take part again it joins as a new device."
    ),
    "role": NoticeHelp("A reader wrote", "Give it the role of a member if it is to write: see Members."),
    "scope": NoticeHelp("Rows that this device does not take in", "`meshnode policy` shows and changes what crosses."),
    "reserved-name": NoticeHelp("A table whose name cannot take part", "Rename it where it is written."),
    "empty-key": NoticeHelp("A row without a key", "Write it with a key."),
    "unresolved-key": NoticeHelp(
        "A row whose key cannot be read here", "Compare the table's key here and there: see Tables."
    ),
    "forgotten": NoticeHelp("Writes of a row that was forgotten", _REMAINS),
    "schema-drift": NoticeHelp("Others write columns that are not here", "Add the columns here: see Tables."),
    "table-unusable": NoticeHelp(
        "A table cannot take part as it stands", "See Tables for why, and change it in SQLite."
    ),
    "withheld": NoticeHelp(
        "Rows that the table here does not take", "Loosen what refuses them: a CHECK, a NOT NULL, a trigger."
    ),
    "partial": NoticeHelp(
        "Rows of which earlier writes are not here", "`meshnode rehydrate` asks the others for the past."
    ),
    "history-incomplete": NoticeHelp(
        "Reverted rows may be missing older values", "Bring the other members online, then check the table."
    ),
    "evicted-unconfirmed": NoticeHelp("A member may lack evicted events"),
    "resurrected": NoticeHelp("A deleted row exists again", "Delete it again if it is to stay away."),
    "joined": NoticeHelp("A device joined", "If you do not know it, retire it: see Members."),
    "pairing-refused": NoticeHelp("Somebody tried to join and was refused", "Make another invite if it was you."),
    "twin": NoticeHelp("Another device runs with this device's key", "Stop one of the two, and join it anew."),
    "incarnation": NoticeHelp("This home was copied or restored", "`meshnode identity --help` says how to go on."),
    "rolled-back": NoticeHelp("A database went back in time", "Nothing is to be done: what is missing was asked for."),
    "port-taken": NoticeHelp("The UDP port is taken", "Stop what has it, or set `port` in config.toml."),
    "config-refused": NoticeHelp("The settings cannot be used", "`meshnode config check` names the line."),
    "discovery": NoticeHelp("Discovery is degraded", "See the check mdns on the page Doctor."),
    "announcement-ignored": NoticeHelp("An announcement was ignored", _UPDATE),
    "unreadable-state": NoticeHelp("Stored state cannot be read", "`meshnode check --repair` mends it."),
    "request-limit": NoticeHelp("A device asks for more than is answered at once", _UPDATE),
    "frontier-full": NoticeHelp("More devices than a mesh may have", "Retire those that are gone: see Members."),
    "conflicts-dropped": NoticeHelp(
        "Conflicts were dropped, since there were too many", "Decide those that are open: see Conflicts."
    ),
    "unsigned": NoticeHelp("Rows that stay on this device for now", "They are signed once it may write: see Members."),
    "unsyncable": NoticeHelp("Rows that cannot be events", "Change what the line names in the application's database."),
    "unwatched": NoticeHelp("An adopted table was not watched for a time", _REMAINS),
    "mended": NoticeHelp("Rows or clocks were mended", _REMAINS),
    "too-many-peers": NoticeHelp(
        "More links than this device keeps", "Raise `max_links` where it has the memory for more."
    ),
    "handshakes": NoticeHelp(
        "Many handshakes failed", "Look which device tries: see the check links on the page Doctor."
    ),
    "handshake-failed": NoticeHelp("A handshake failed", "See the check links on the page Doctor."),
    "taking-back": NoticeHelp(
        "Rows are being taken back", "Until it ends, rows may show what is not acceptable any more."
    ),
    "taken-back": NoticeHelp("Rows were taken back", _REMAINS),
    "retired": NoticeHelp(
        "A retired device was refused", "It stays out. To have it back, let it in as a new device: see Members."
    ),
    "not-a-member": NoticeHelp(
        "A device that is no member was refused", "If it should be one, let it in: see Members."
    ),
    "not-authenticated": NoticeHelp("Somebody could not prove who they are", _UPDATE),
    "protocol-error": NoticeHelp("A device says what cannot be understood", _UPDATE),
    "version": NoticeHelp("A device speaks another version of the protocol", "Bring both to the same release."),
    "limit": NoticeHelp("A device was turned away: there are too many", _REMAINS),
    "internal": NoticeHelp("Something failed in a way that the node does not know", "The node's log says more."),
    "erasure-due": NoticeHelp(
        "A forgotten row may still be in a file", "It goes by itself; other programs that read may delay it."
    ),
}


def help_for_notice(name: str) -> NoticeHelp:
    """What it means; a kind that has no words of its own is called what it is called."""
    found = KINDS.get(name)
    return found if found is not None else NoticeHelp(name.replace("-", " ").capitalize())
