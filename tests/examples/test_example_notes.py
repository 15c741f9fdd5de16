"""The notes example: two windows pair, sync edits and resolve a conflict."""

import importlib
import time
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import pytest
from support.nodes import free_port
from support.screen import screen

tk = pytest.importorskip("tkinter", exc_type=ImportError)
ttk = importlib.import_module("tkinter.ttk")

pytestmark = pytest.mark.needs("Xvfb")

PATIENCE_S = 60.0
NEVER_FREED: list[tk.Tk] = []  # Tcl aborts if garbage collection frees a window on another thread


@pytest.fixture
def windows(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Callable[[str], Any]]:
    """A factory for device windows, which are closed on their own thread at teardown."""
    monkeypatch.syspath_prepend(Path(__file__).parents[2] / "examples")
    notes_tk = importlib.import_module("notes_tk")
    opened: list[Any] = []

    def fail(_kind: object, error: BaseException, _trace: object) -> None:
        raise error

    def window(name: str) -> Any:
        found = notes_tk.Window(tmp_path / name, name=name, listen="127.0.0.1", port=free_port(), mdns_enabled=False)
        found.report_callback_exception = fail
        found.geometry(f"+{40 + 900 * len(opened)}+40")
        opened.append(found)
        NEVER_FREED.append(found)
        return found

    with screen() as display:
        monkeypatch.setenv("DISPLAY", display)
        yield window
        for each in opened:
            if hasattr(each, "node"):
                each.node.close()
            each.destroy()


def until(window: tk.Tk, holds: Callable[[], object]) -> None:
    """Process the events of this thread's windows until the condition holds."""
    deadline = time.monotonic() + PATIENCE_S
    while not holds():
        assert time.monotonic() < deadline
        window.tk.dooneevent()  # blocks briefly: each window's timer fires 50 times per second


def press(window: tk.Misc, text: str) -> None:
    """Press the button whose label has this prefix."""
    buttons = [each for each in _below(window) if isinstance(each, ttk.Button) and each["text"].startswith(text)]
    assert len(buttons) == 1, (text, [each["text"] for each in _below(window) if isinstance(each, ttk.Button)])
    buttons[0].invoke()


def write(field: tk.Widget, text: str) -> None:
    """Type text one key at a time."""
    field.focus_force()
    field.update()
    for letter in text:
        field.event_generate("<KeyPress>", keysym=letter)
        field.event_generate("<KeyRelease>", keysym=letter)


def titles(window: Any) -> list[str]:
    return [window.list.item(each, "text") for each in window.list.get_children()]


def text(window: Any) -> str:
    return str(window.text.get("1.0", "end-1c"))


def shown(window: Any, kind: str) -> Any:
    """Return the window's open sheet of this class, if any."""
    return next((each for each in window.winfo_children() if type(each).__name__ == kind), None)


def _below(widget: tk.Misc) -> Iterator[tk.Misc]:
    for child in widget.winfo_children():
        yield child
        yield from _below(child)


def test_two_windows_pair_and_stay_in_sync(windows: Callable[[str], Any]) -> None:
    desk = windows("desk")
    press(desk, "Begin")
    until(desk, lambda: hasattr(desk, "node"))
    press(desk, "New")
    desk.show([])  # a stale result may still be in flight
    write(desk.heading, "Milk")
    until(desk, lambda: titles(desk) == ["Milk"])

    press(desk, "Pair")
    lap = windows("lap")
    write(shown(lap, "Welcome").invite, "nonsense")
    press(lap, "Begin")
    until(lap, lambda: "invite" in shown(lap, "Welcome").message["text"] and not hasattr(lap, "node"))
    shown(lap, "Welcome").invite.delete(0, "end")
    shown(lap, "Welcome").invite.insert(0, shown(desk, "Pairing").invite.get())
    press(lap, "Begin")
    until(lap, lambda: desk.message["text"] == "connected to lap" and hasattr(lap, "node") and titles(lap) == ["Milk"])
    press(desk, "Close")
    assert (shown(desk, "Pairing"), shown(lap, "Welcome")) == (None, None)

    lap.list.selection_set(lap.list.get_children()[0])
    until(lap, lambda: lap.heading.get() == "Milk")
    write(lap.text, "two")
    until(desk, lambda: text(desk) == "two")

    for window, letter in ((desk, "a"), (lap, "b")):  # concurrent edits
        window.node.set_online(False)
        write(window.text, letter)
    for window in (desk, lap):
        window.node.set_online(True)
    until(desk, lambda: desk.conflicts_button["text"] == lap.conflicts_button["text"] == "Conflicts: 1")
    press(desk, "Conflicts")
    press(shown(desk, "Conflict"), "desk: ")
    until(
        desk,
        lambda: (
            desk.conflicts_button["text"] == lap.conflicts_button["text"] == "Conflicts: 0" and text(desk) == text(lap)
        ),
    )
    assert "a" in text(lap)

    press(lap, "Delete")
    until(desk, lambda: titles(desk) == titles(lap) == [])
    assert (desk.heading.get(), text(desk), desk.shown) == ("", "", None)
