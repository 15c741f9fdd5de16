"""Rate-limited logging to standard error, with one line of text or JSON per event."""

import json
import logging
import sys
from collections.abc import Sequence
from datetime import UTC, datetime
from typing import Final

from meshnode.cli.output import printable
from meshnode.util.log_events import LogEvent, LogLine, redact_invites, sanitize

FORMATS: Final = ("text", "json")
LEVELS: Final = ("debug", "info", "warning", "error")
LINES: Final = 60  # per event and peer in PAUSE_S, since a peer can reconnect endlessly
PAUSE_S: Final = 60.0
SUBJECTS: Final = 1024  # (event, peer) pairs tracked; further pairs share one limit


def log_to_stderr(*, level: str = "info", form: str = "text") -> None:
    """Log the node's events to standard error. Libraries log only warnings and errors."""
    handler = logging.StreamHandler(sys.stderr)
    handler.setFormatter(JsonLines() if form == "json" else TextLines())
    handler.addFilter(Limit())
    logging.basicConfig(handlers=[handler], level=logging.WARNING, force=True)
    logging.getLogger("meshnode").setLevel(level.upper())
    # zeroconf logs a traceback whenever a network goes away, which the discovery state already reports.
    logging.getLogger("zeroconf").setLevel(logging.ERROR)


class Limit(logging.Filter):
    """Limits lines per event and peer. The next interval's first line has the number dropped, as `left_out`."""

    def __init__(self) -> None:
        super().__init__()
        self._seen: dict[tuple[str, str], tuple[float, int]] = {}  # interval start and line count

    def filter(self, record: logging.LogRecord) -> bool:
        line = line_of(record)
        # A committed batch names its source as `lane` instead of `peer`.
        subject = (line.event.value, str(line.values.get("peer") or line.values.get("lane") or ""))
        if subject not in self._seen and len(self._seen) >= SUBJECTS:
            subject = ("", "")  # all further subjects share one limit, which bounds memory
        period_start, lines = self._seen.get(subject, (record.created, 0))
        if record.created - period_start >= PAUSE_S or record.created < period_start:  # or the clock was set back
            record.__dict__["left_out"] = max(lines - LINES, 0)
            period_start, lines = record.created, 0
        self._seen[subject] = (period_start, lines + 1)
        return lines < LINES


def line_of(record: logging.LogRecord) -> LogLine:
    """Return a record's event, wrapping a library's message as a LIBRARY event."""
    if isinstance(record.args, tuple) and len(record.args) == 1 and isinstance(record.args[0], LogLine):
        return record.args[0]
    return LogLine(LogEvent.LIBRARY, {"source": record.name, "text": record.getMessage()})


class TextLines(logging.Formatter):
    """`2026-12-01T09:30:00.125Z INFO link-up peer=1eed29b1 address=192.0.2.7:4747`; tracebacks are indented."""

    def format(self, record: logging.LogRecord) -> str:
        left_out = f" left_out={count}" if (count := getattr(record, "left_out", 0)) else ""
        lines = [f"{_time(record)} {record.levelname} {line_of(record)}{left_out}"]
        return "\n".join(lines + [f"    {printable(each)}" for each in _trace(self, record)])


class JsonLines(logging.Formatter):
    """One object per line: `time`, `level`, `event`, the event's values, `left_out` and `trace`."""

    def format(self, record: logging.LogRecord) -> str:
        line = line_of(record)
        fields = {name: sanitize(value) if isinstance(value, str) else value for name, value in line.values.items()}
        entry: dict[str, object] = {"time": _time(record), "level": record.levelname.lower(), "event": line.event.value}
        entry.update(fields)
        if count := getattr(record, "left_out", 0):
            entry["left_out"] = count
        trace = _trace(self, record)
        if trace:
            entry["trace"] = [printable(each) for each in trace]
        return json.dumps(entry, ensure_ascii=False, separators=(",", ":"))


def _trace(formatter: logging.Formatter, record: logging.LogRecord) -> Sequence[str]:
    """Return the traceback lines, which may contain untrusted text."""
    if not record.exc_info:
        return ()
    return [redact_invites(line) for line in formatter.formatException(record.exc_info).split("\n")]


def _time(record: logging.LogRecord) -> str:
    return datetime.fromtimestamp(record.created, UTC).strftime("%Y-%m-%dT%H:%M:%S.%f")[:-3] + "Z"
