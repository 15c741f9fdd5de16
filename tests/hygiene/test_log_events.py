"""Every logged event is a `LogEvent`, and every `LogEvent` is logged somewhere."""

import ast
from collections import Counter
from pathlib import Path

import pytest

from meshnode.util.log_events import LogEvent

pytestmark = pytest.mark.slow

PACKAGE = Path(__file__).parents[2] / "meshnode"
LOGGING = {"debug", "info", "warning", "error", "exception", "critical", "log"}
HOME = {"log_events.py", "logs.py"}  # the modules that format and write log lines
AT = {
    ("session_driver.py", "self._log"): 0,
    ("logs.py", "LogLine"): 0,
}  # position of the event argument in other logging calls


@pytest.fixture(scope="module")
def calls() -> list[tuple[str, ast.Call]]:
    return [
        (module.name, node)
        for module in sorted(PACKAGE.rglob("*.py"))
        for node in ast.walk(ast.parse(module.read_text(encoding="utf-8")))
        if isinstance(node, ast.Call)
    ]


def test_all_logging_goes_through_log_events(calls) -> None:
    past = [
        f"{module}:{call.lineno}"
        for module, call in calls
        if module not in HOME
        and isinstance(call.func, ast.Attribute)
        and call.func.attr in LOGGING
        and ast.unparse(call.func.value).lower() in ("logger", "log", "logging")
    ]
    assert past == []


def test_logged_events_match_the_enum(calls) -> None:
    said: Counter[str] = Counter()
    for module, call in calls:
        at = AT.get((module, ast.unparse(call.func)), 2 if ast.unparse(call.func) == "log_event" else None)
        if at is not None:
            said[ast.unparse(call.args[at])] += 1
    assert set(said) - {"event"} == {f"LogEvent.{event.name}" for event in LogEvent}


def test_event_values_match_their_constant_names() -> None:
    assert [event.value for event in LogEvent] == [event.name.lower().replace("_", "-") for event in LogEvent]
