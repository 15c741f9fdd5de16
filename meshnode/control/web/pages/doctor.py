"""The Doctor page, which shows the results of `meshnode doctor`, worst first."""

from dataclasses import dataclass
from typing import Final

from starlette.requests import Request
from starlette.responses import Response

from meshnode.api.views.doctor import FAIL, PASS, VERDICTS, WARN
from meshnode.control.web.doctor_runner import NAMES, CheckResult, DoctorRunner
from meshnode.control.web.live import RefreshTrigger
from meshnode.control.web.page_context import ADVANCED, Context, Form, Fragment, Page, Query, Web, action_response
from meshnode.model.formatting import pluralize

_SYNC: Final = frozenset({"links", "streams", "held"})  # checks that offer a "Request sync" button
_BADGES: Final = {PASS: "good", WARN: "warn", FAIL: "bad"}


@dataclass(frozen=True, slots=True)
class CheckRow:
    name: str
    result: CheckResult | None  # None until it has run
    current: bool  # running now

    @property
    def badge(self) -> tuple[str, str]:
        if self.current:
            return "idle", "running"
        return ("idle", "pending") if self.result is None else (_BADGES[self.result.verdict], self.result.verdict)

    @property
    def sync(self) -> bool:
        """Whether requesting a full sync may help."""
        return self.name in _SYNC and self.result is not None and self.result.verdict != PASS


async def _checks(web: Web, _query: Query) -> Context:
    doctor = web.doctor
    if not doctor.begun:
        doctor.begin()  # the first page load starts a run that all pages share
    return {
        "retired": (await web.reads.status()).retired,
        "rows": rows_of(doctor),
        "running": doctor.running,
        "current": doctor.current,
        "done": doctor.done,
        "of": len(doctor.wanted),
        "summary": summary_of(doctor),
        "latest_ms": max((each.at_ms for each in doctor.results.values()), default=None),
    }


def rows_of(doctor: DoctorRunner) -> list[CheckRow]:
    """Return the checks, worst verdict first and otherwise in run order."""
    rows = [CheckRow(name, doctor.results.get(name), name == doctor.current) for name in NAMES]
    return sorted(rows, key=lambda row: -1 if row.result is None else VERDICTS.index(row.result.verdict), reverse=True)


def summary_of(doctor: DoctorRunner) -> str:
    """Summarize the run in one sentence, which screen readers announce."""
    if doctor.running:
        return f"Running {pluralize(len(doctor.wanted), 'check')}."
    verdicts = [each.verdict for each in doctor.results.values()]
    counts = [f"{verdicts.count(verdict)} {verdict}" for verdict in reversed(VERDICTS)]
    return f"{pluralize(len(verdicts), 'check')}: {', '.join(counts)}."


async def _run(web: Web, request: Request, form: Form) -> Response:
    name = form.get("check", "")
    if not web.doctor.begin([name] if name else []):
        return action_response(web, request, "Checks are already running. Results appear here.", back="/doctor")
    text = f"Running the {name} check again." if name else "Running all checks again."
    return action_response(web, request, f"{text} Results appear here.", back="/doctor")


PAGE: Final = Page(
    "doctor",
    "Doctor",
    "r",
    fragments=(Fragment("doctor", frozenset({RefreshTrigger.CHECKS, RefreshTrigger.COARSE}), _checks),),
    actions={"run": _run},
    under=ADVANCED,
)
