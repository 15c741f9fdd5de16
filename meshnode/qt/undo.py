"""Undo and Redo for an Edit menu."""

from collections.abc import Callable
from typing import NamedTuple

from PySide6.QtCore import QObject, Signal
from PySide6.QtGui import QAction, QKeySequence

from meshnode import BlockingDatabase, NotFoundError, RevertReport
from meshnode.qt.threads import Worker, keep_while, on_window
from meshnode.qt.widgets import without_shortcut


class _Step(NamedTuple):
    exists: bool
    name: str


class UndoActions(QObject):
    """The actions `undo` and `redo` for a database, with the usual shortcuts and the names of their steps.

    Pass the `worker` that makes your saves, so that an undo comes after them. It also shows a refusal.
    """

    reverted = Signal(object)
    """Emitted with the `RevertReport` of each undo or redo."""

    def __init__(self, db: BlockingDatabase, worker: Worker) -> None:
        super().__init__(worker)
        self._db, self._worker = db, worker
        self.undo = self._action("&Undo", QKeySequence.StandardKey.Undo, db.undo)
        self.redo = self._action("&Redo", QKeySequence.StandardKey.Redo, db.redo)
        keep_while(self, db.on_changes(on_window(self, lambda _: self._refresh())))
        self._refresh()

    def _action(self, text: str, keys: QKeySequence.StandardKey, work: Callable[[], RevertReport]) -> QAction:
        def revert() -> None:
            self._worker.start(lambda: _checked(work()), self.reverted.emit)
            self._refresh()

        action = QAction(text, self)
        action.setShortcuts(keys)
        action.setEnabled(False)
        action.triggered.connect(revert)
        return action

    def _refresh(self) -> None:
        # An error here only means that the node has closed, or the file is gone. The status says so.
        self._worker.start(self._read_steps, self._show, lambda _: self._show([_Step(False, "")] * 2))

    def _read_steps(self) -> list[_Step]:
        return [_Step(self._db.can_undo, self._db.undo_name), _Step(self._db.can_redo, self._db.redo_name)]

    def _show(self, steps: list[_Step]) -> None:
        for action, verb, step in zip((self.undo, self.redo), ("&Undo", "&Redo"), steps, strict=True):
            action.setEnabled(step.exists)
            action.setText(f"{verb} {without_shortcut(step.name)}".rstrip())
            action.setToolTip(verb.lstrip("&"))  # by default it is the text, and may be read as HTML


def _checked(report: RevertReport) -> RevertReport:
    if not report.changed:  # the user would think that the action is broken
        raise NotFoundError("the step is reverted already", text="Another device has already changed this back.")
    return report
