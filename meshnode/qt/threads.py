"""Keep slow calls off the window's thread, and bring results and callbacks back to it."""

import sys
from collections.abc import Callable
from concurrent.futures import Future, ThreadPoolExecutor
from functools import cache, partial
from typing import Any

from PySide6.QtCore import QCoreApplication, QObject, Qt, Signal, Slot
from PySide6.QtWidgets import QMessageBox, QWidget
from shiboken6 import isValid

from meshnode import MeshError, Subscription, UsageError


class _Inbox(QObject):
    """Runs calls on the application's thread. It outlives every window, so any thread may emit its signal."""

    posted = Signal(object)

    def __init__(self, application: QCoreApplication) -> None:
        super().__init__()
        self.application = application
        self.moveToThread(application.thread())
        self.posted.connect(self._run, Qt.ConnectionType.QueuedConnection)

    @Slot(object)
    def _run(self, call: Callable[[], object]) -> None:
        call()


@cache
def _inbox() -> _Inbox:
    if (application := QCoreApplication.instance()) is None:
        raise UsageError("create the QApplication before using meshnode.qt")
    return _Inbox(application)


def deliver(call: Callable[[], object]) -> None:
    """Run a call on the window's thread. Pass this to `BlockingNode.open`, so that your own callbacks run there."""
    if isValid(inbox := _inbox()):  # Qt deletes everything when the program exits
        inbox.posted.emit(call)


def on_window[T](owner: QObject, callback: Callable[[T], object]) -> Callable[[T], None]:
    """Return a callback for any thread, which runs on the window's unless `owner` has been deleted by then."""
    _inbox()
    return lambda value: deliver(lambda: isValid(owner) and callback(value))


def keep_while(owner: QObject, subscription: Subscription[Any]) -> None:
    owner.destroyed.connect(lambda: subscription.cancel())


class Worker(QObject):
    """Runs calls one after another on its own thread. The program exits only after the last has returned."""

    def __init__(self, window: QWidget) -> None:
        super().__init__(window)
        self._window = window
        self._thread = thread = ThreadPoolExecutor(1, thread_name_prefix="meshnode-qt")
        self._unreported: dict[Future[Any], bool] = {}  # with whether a message box would show its error
        self.destroyed.connect(lambda: thread.shutdown(wait=False))
        _inbox().application.aboutToQuit.connect(self._report_last_errors)

    def start[T](
        self,
        work: Callable[[], T],
        done: Callable[[T], object] | None = None,
        failed: Callable[[str], object] | None = None,
    ) -> None:
        """Run `work`, and then pass its result to `done` on the window's thread.

        If it raises, `failed` gets a text for the user. Without `failed`, a message box shows that, and an exception
        that is no MeshError also goes to `sys.excepthook`.
        """
        future = self._thread.submit(work)
        self._unreported[future] = failed is None
        future.add_done_callback(on_window(self, partial(self._report, done, failed)))

    def wait(self) -> None:
        """Block until the calls so far have returned, as before closing the node."""
        self._thread.submit(lambda: None).result()

    def _report[T](
        self, done: Callable[[T], object] | None, failed: Callable[[str], object] | None, future: Future[T]
    ) -> None:
        if future not in self._unreported:
            return
        del self._unreported[future]
        if (error := future.exception()) is None:
            if done is not None:
                done(future.result())
        elif failed is not None:
            failed(_user_text(error))
        else:
            self._error_box(error).open()

    def _report_last_errors(self) -> None:
        """Wait for the calls that are left when the application quits, so that no save fails unseen."""
        futures = [each for each, needs_box in self._unreported.items() if needs_box]
        self._unreported.clear()
        for error in filter(None, (each.exception() for each in futures)):
            self._error_box(error).exec()

    def _error_box(self, error: BaseException) -> QMessageBox:
        if not isinstance(error, MeshError):
            sys.excepthook(type(error), error, error.__traceback__)
        box = QMessageBox(QMessageBox.Icon.Warning, self._window.windowTitle(), _user_text(error), parent=self._window)
        box.setTextFormat(Qt.TextFormat.PlainText)
        box.setAttribute(Qt.WidgetAttribute.WA_DeleteOnClose)
        return box


def _user_text(error: BaseException) -> str:
    return error.text if isinstance(error, MeshError) else str(error) or type(error).__name__
