"""Result types of `doctor`."""

from collections.abc import Sequence

from meshnode.api.views.common import View
from meshnode.model.problems import Remedy

PASS, WARN, FAIL = "pass", "warn", "fail"
VERDICTS = (PASS, WARN, FAIL)  # best to worst


class FindingView(View, frozen=True, kw_only=True):
    """One finding of a check."""

    check: str
    verdict: str  # pass, warn or fail
    found: str
    todo: str = ""  # the suggested fix; empty if no action is needed
    advice: str = ""  # `todo` without `remedy`
    remedy: Remedy | None = None


class DoctorView(View, frozen=True, kw_only=True):
    """All findings in check order. A check's verdict is that of its worst finding."""

    home: str
    running: bool  # whether a running node answered
    software: str = ""  # the version that ran the checks: the node's if running, else the client's
    verdict: str  # the worst of all findings
    findings: tuple[FindingView, ...] = ()


def worst(findings: Sequence[FindingView]) -> str:
    """Return the worst verdict, or PASS if there are no findings."""
    return max((finding.verdict for finding in findings), key=VERDICTS.index, default=PASS)
