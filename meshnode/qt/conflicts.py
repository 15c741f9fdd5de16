"""The dialog in which a user decides conflicts, one card at a time."""

import math
from collections.abc import Mapping
from functools import partial
from typing import Any, Final

from PySide6.QtCore import Qt
from PySide6.QtGui import QFont, QTextCharFormat
from PySide6.QtWidgets import QDialog, QGridLayout, QHBoxLayout, QPlainTextEdit, QVBoxLayout, QWidget

from meshnode import BlockingNode, CardChoice, CardSide, ConflictCard, ConflictView, SettleReceipt
from meshnode.qt.threads import Worker, keep_while, on_window
from meshnode.qt.widgets import button, heading, label

_LISTED: Final = 1000  # the most conflicts that one call returns


class ConflictDialog(QDialog):
    """Shows what each device did, with a button for each choice, and closes after the last card. Show it with `open`.

    `labels` has the names that your users know, as for `Node.explain_conflicts`.
    """

    def __init__(
        self, node: BlockingNode, parent: QWidget | None = None, *, labels: Mapping[str, str] | None = None
    ) -> None:
        super().__init__(parent)
        self.setWindowTitle("Resolve a conflict")
        self.setAttribute(Qt.WidgetAttribute.WA_DeleteOnClose)
        self.resize(720, 460)
        self.card: ConflictCard | None = None
        """The card that is shown, or None while the first is read."""
        self._node, self._labels, self._worker = node, dict(labels or {}), Worker(self)
        self._skipped: set[str] = set()
        self._body: QWidget = label("Reading the conflicts…")
        self._message = label()
        last_row = QHBoxLayout()
        last_row.addWidget(self._message, 1)
        last_row.addWidget(button("Decide later", self._skip))
        self._page = QVBoxLayout(self)
        self._page.addWidget(self._body, 1)
        self._page.addLayout(last_row)
        keep_while(self, node.on_conflicts(on_window(self, self._leave_if_decided)))
        self._show_next()

    def _leave_if_decided(self, conflict: ConflictView) -> None:
        """Go on if another device has decided the card that the user is looking at."""
        if self.card and self._body.isEnabled() and conflict.id in self.card.conflicts and conflict.status != "open":
            self._show_next()

    def _show_next(self) -> None:
        self._body.setEnabled(False)
        self._worker.start(partial(self._read_card, frozenset(self._skipped)), self._show_card, self._tell)

    def _read_card(self, skipped: frozenset[str]) -> ConflictCard | None:
        for conflict in self._node.conflicts(limit=min(len(skipped) + 1, _LISTED)):
            if conflict.id not in skipped:
                return self._node.explain_conflicts([conflict.id], labels=self._labels)[0]
        return None

    def _skip(self) -> None:
        if self.card is None:
            self.reject()
        else:
            self._skipped.update(self.card.conflicts)
            self._message.clear()
            self._show_next()

    def _show_card(self, card: ConflictCard | None) -> None:
        self.card = card
        if card is None:
            self.accept()
            return
        body, sides = QWidget(self), QHBoxLayout()
        page = QVBoxLayout(body)
        page.setContentsMargins(0, 0, 0, 0)
        page.addWidget(heading(card.title))
        page.addWidget(label(card.summary))
        page.addLayout(sides, 1)
        for side in card.sides:
            sides.addWidget(_side_view(side))
        page.addLayout(self._choice_rows(card))
        self._page.replaceWidget(self._body, body)
        self._body.hide()
        self._body.deleteLater()
        self._body = body
        body.show()
        _focus_first_version(body)

    def _choice_rows(self, card: ConflictCard) -> QGridLayout:
        rows = QGridLayout()
        rows.setColumnStretch(1, 1)
        for choice in card.choices:
            at, editor = rows.rowCount(), _editor(choice) if choice.name == "value" else None
            choose = button(choice.label, partial(self._choose, card, choice, editor))
            choose.setEnabled(not choice.unavailable)
            choose.setAccessibleDescription(choice.unavailable or choice.effect)
            if editor:
                rows.addWidget(editor, at, 0, 1, 2)
            rows.addWidget(choose, at + 1, 0)
            rows.addWidget(label(choice.unavailable or choice.effect), at + 1, 1)
        return rows

    def _choose(self, card: ConflictCard, choice: CardChoice, editor: QPlainTextEdit | None) -> None:
        try:
            value: dict[str, Any] = {"value": _typed_value(editor, choice.value)} if editor else {}
        except ValueError:
            self._tell("Enter a whole number." if isinstance(choice.value, int) else "Enter a number, such as 1.5.")
            return
        self._message.clear()
        self._body.setEnabled(False)
        settle = partial(self._node.settle_conflicts, card.conflicts, choice=choice.name, exact=True, **value)
        self._worker.start(settle, partial(self._show_receipts, card), self._tell)

    def _show_receipts(self, card: ConflictCard, receipts: list[SettleReceipt]) -> None:
        """Go on to the next card. After a refusal, a card that has not changed stays, with what the user typed."""

        def show_again(current: ConflictCard | None) -> None:
            if current != card:
                self._show_card(current)

        if refusals := [each.text[:1].upper() + each.text[1:] for each in receipts if not each.settled]:
            self._tell("\n".join(refusals))
            self._worker.start(partial(self._read_card, frozenset(self._skipped)), show_again, self._tell)
        else:
            self._show_next()

    def _tell(self, text: str) -> None:
        self._body.setEnabled(True)
        self._message.setText(text)


def _side_view(side: CardSide) -> QPlainTextEdit:
    """Return one version, with its differences from the other in bold."""
    view = QPlainTextEdit(readOnly=True, tabChangesFocus=True)
    view.setAccessibleName(side.heading)
    cursor, plain, bold = view.textCursor(), QTextCharFormat(), QTextCharFormat()
    bold.setFontWeight(QFont.Weight.Bold)
    cursor.insertText(f"{side.heading}{' (shown now)' if side.shown else ''}\n", bold)
    for field in side.highlights or side.fields:
        cursor.insertText(f"\n{field.column}: ", plain)
        for part in field.parts:
            cursor.insertText(f" […{part.text}…] " if part.omitted else part.text, bold if part.differs else plain)
        cursor.insertText(f" ({field.note})" if field.note and field.parts else field.note, plain)
    cursor.insertText("".join(f"\n{text}" for text in (side.summary, side.note) if text), plain)
    view.moveCursor(cursor.MoveOperation.Start)
    return view


def _editor(choice: CardChoice) -> QPlainTextEdit:
    editor = QPlainTextEdit(str(choice.value), tabChangesFocus=True)
    editor.setAccessibleName(choice.label)
    editor.setMaximumHeight(editor.fontMetrics().lineSpacing() * (6 if isinstance(choice.value, str) else 2))
    return editor


def _typed_value(editor: QPlainTextEdit, start: Any) -> Any:
    """Return what the user has entered, with the type of the value that it began as. Raises ValueError."""
    if not editor.document().isModified():
        return start
    text = editor.document().toRawText().replace("\N{PARAGRAPH SEPARATOR}", "\n")  # `toPlainText` alters some spaces
    if isinstance(start, str):
        return text
    number = int(text) if isinstance(start, int) else float(text)
    if not math.isfinite(number):
        raise ValueError(text)
    return number


def _focus_first_version(body: QWidget) -> None:
    """Give the focus to a card's first version, so that a key which the user is still pressing decides nothing."""
    if first := body.findChild(QPlainTextEdit):
        first.setFocus()
