"""Constructors and formatting for single-line findings."""

from __future__ import annotations

from collections.abc import Iterable, Sequence

from meshnode.api.views.doctor import FAIL, PASS, WARN, FindingView

MAX_LISTED = 5  # names listed in one finding; the rest are counted


def passed(check: str, found: str) -> list[FindingView]:
    return [FindingView(check=check, verdict=PASS, found=_line(found))]


def warned(check: str, found: str, todo: str) -> FindingView:
    return FindingView(check=check, verdict=WARN, found=_line(found), todo=_line(todo))


def failed(check: str, found: str, todo: str) -> FindingView:
    return FindingView(check=check, verdict=FAIL, found=_line(found), todo=_line(todo))


def format_list(names: Sequence[str]) -> str:
    more = len(names) - MAX_LISTED
    return ", ".join(names[:MAX_LISTED]) + (f" and {more} more" if more > 0 else "")


def or_passed(check: str, findings: Iterable[FindingView], summary: str) -> list[FindingView]:
    return list(findings) or passed(check, summary)


def _line(text: str) -> str:
    return " ".join(text.split())
