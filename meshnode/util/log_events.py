"""Structured logging: each line has a stable event name and escaped, length-limited values.

Programs may rely on the names. A line is formatted as `name key=value …`, or as JSON by the CLI.
"""

import json
import logging
import re
from collections.abc import Mapping
from enum import StrEnum
from typing import Final

VALUE_CHARACTERS: Final = 400  # limit per value, since peers choose names and reasons
_BARE: Final = re.compile(r"[A-Za-z0-9_.:/+@\[\]%,-]+")
_INVITE: Final = re.compile(r"meshnode-invite:[a-z2-7\s>]+", re.IGNORECASE)


logging.getLogger("meshnode").addHandler(logging.NullHandler())
"""Keeps warnings off the stderr of an embedding program that has not configured logging."""


class LogEvent(StrEnum):
    """Event names, with their fields. The level is INFO unless stated."""

    NODE_UP = "node-up"  # site, port
    UNSENT = "unsent"  # a stopping node leaves changes for its next start: reason
    FOUNDED = "founded"  # a mesh was created: site, recovery_key (the path of its file)
    LINK_UP = "link-up"  # peer, address
    LINK_DOWN = "link-down"  # peer, code, by (here or peer), reason
    LINK_FAULT = "link-fault"  # ERROR: a local failure closed a connection: peer, reason
    DIALING = "dialing"  # DEBUG: address, peer (if known)
    DIAL_FAILED = "dial-failed"  # peer, address, reason
    MEMBER_JOINED = "member-joined"  # a device used this node's invite: peer
    NOTICE = "notice"  # WARNING, or INFO if informational (protocol §6): kind, peer, table, count, text
    BATCH_COMMITTED = "batch-committed"  # DEBUG: events were received or written: lane, events, seconds
    ASKED = "asked"  # DEBUG: a control API request: operation
    CONFIG_RELOADED = "config-reloaded"  # changed, restart_required
    CONFIG_REFUSED = "config-refused"  # ERROR: the previous settings stay in effect: reason
    PORT_REFUSED = "port-refused"  # WARNING: a configured port could not be opened: port, reason
    UNSAFE_HOME = "unsafe-home"  # WARNING: the home is on a network file system or in a synced folder: reason, advice
    RETIRED = "retired"  # WARNING: this device is no longer a member: reason
    COLUMN_TYPE = "column-type"  # WARNING: a table was given a type that SQLite treats as numeric: table, reason
    ROW_SKIPPED = "row-skipped"  # WARNING: a live query or change feed met a row without a required value: reason
    UPGRADING = "upgrading"  # WARNING: a long database migration is running: work, percent
    ENCRYPTING = "encrypting"  # WARNING: an existing file is being encrypted, which can take long: database, bytes
    WORK_WAITS = "work-waits"  # WARNING: a background task could not continue: work, database, reason
    DATAGRAM_UNREADABLE = "datagram-unreadable"  # DEBUG: an invalid datagram from any source
    TRANSPORT_FAULT = "transport-fault"  # WARNING: a local QUIC failure closed a connection: work
    FAULT = "fault"  # ERROR: an unexpected exception in a background task or a call: work, database
    LIBRARY = "library"  # a message from a dependency: source, text


class LogLine:
    """A log message that renders as text. Structured formatters read `event` and `values`."""

    __slots__ = ("event", "values")

    def __init__(self, event: LogEvent, values: Mapping[str, object]) -> None:
        self.event = event
        self.values = values

    def __str__(self) -> str:
        return " ".join((self.event, *(f"{name}={_text(value)}" for name, value in self.values.items())))


def log_event(
    logger: logging.Logger,
    level: int,
    event: LogEvent,
    *,
    trace: bool | BaseException = False,
    **values: str | float | None,
) -> None:
    """Log an event, omitting None and empty values. `trace` adds the given or the current exception."""
    if logger.isEnabledFor(level):
        present = {name: value for name, value in values.items() if value is not None and value != ""}
        logger.log(level, "%s", LogLine(event, present), exc_info=trace)


def has_handler(source: logging.Logger) -> bool:
    """Do what `Logger.hasHandlers` does, without counting the package's `NullHandler`."""
    if not all(isinstance(handler, logging.NullHandler) for handler in source.handlers):
        return True
    return source.propagate and source.parent is not None and has_handler(source.parent)


def sanitize(text: str) -> str:
    """Truncate untrusted text, redact invites, and escape control and bidirectional characters."""
    if len(text) > VALUE_CHARACTERS:
        text = text[:VALUE_CHARACTERS] + "…"
    text = redact_invites(text)
    return text if text.isprintable() else "".join(each if each.isprintable() else _escape(each) for each in text)


def redact_invites(text: str) -> str:
    """Remove the content of invites, which contain secrets."""
    return _INVITE.sub("meshnode-invite:… ", text).rstrip()


def _text(value: object) -> str:
    if isinstance(value, float):
        return f"{value:.6g}"
    text = sanitize(str(value))
    return text if _BARE.fullmatch(text) else json.dumps(text, ensure_ascii=False)


def _escape(character: str) -> str:
    return character.encode("unicode_escape").decode()
