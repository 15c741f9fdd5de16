"""The `doctor` operation: the list of checks, in report order, and a runner that isolates their failures."""

import asyncio
import logging
from collections.abc import Awaitable, Callable, Sequence
from contextlib import suppress
from dataclasses import dataclass
from typing import Final

from meshnode.admin.doctor import database, home, mesh, network, ports, rows, software
from meshnode.admin.doctor.context import CheckSkippedError, DiagnosticContext, failed, warned
from meshnode.admin.settings.service import ConfigSource
from meshnode.admin.status.rules import Effect
from meshnode.admin.status.verdicts import Verdict, verdicts
from meshnode.api.interface import Operations
from meshnode.api.views.doctor import FAIL, PASS, DoctorView, FindingView, worst
from meshnode.errors import DamagedError, MeshError, UsageError
from meshnode.home.network_settings import SOFTWARE
from meshnode.model.formatting import did_you_mean, quoted
from meshnode.runtime.runtime import Runtime
from meshnode.runtime.storage import wall_ms
from meshnode.util.log_events import LogEvent, log_event

LOG = logging.getLogger("meshnode.doctor")
TROUBLE: Final = Effect.ATTENTION | Effect.SYNCING
ProgressCallback = Callable[[str], None]  # receives each check's name before it runs
_Run = Callable[[DiagnosticContext], Awaitable[list[FindingView]]]


@dataclass(frozen=True, slots=True)
class Check:
    """`standalone` marks checks that also run in a home without a node."""

    name: str
    run: _Run
    standalone: bool = False


def _in_thread(check: Callable[[DiagnosticContext], list[FindingView]]) -> _Run:
    return lambda context: asyncio.to_thread(check, context)


CHECKS: Final = (
    Check("home", _in_thread(home.check_home), standalone=True),
    Check("config", _in_thread(home.check_config)),
    Check("key", _in_thread(home.check_key)),
    Check("recovery", _in_thread(home.check_recovery)),
    Check("identity", _in_thread(home.check_identity)),
    Check("database", _in_thread(database.check_database)),
    Check("disk", _in_thread(database.check_disk)),
    Check("wal", _in_thread(database.check_wal)),
    Check("versions", software.check_versions, standalone=True),
    Check("node", ports.check_node),
    Check("interfaces", network.check_interfaces, standalone=True),
    Check("port", ports.check_port),
    Check("mdns", network.check_mdns, standalone=True),
    Check("hyperswarm", network.check_hyperswarm),
    Check("iroh", network.check_iroh),
    Check("clock", mesh.check_clock),
    Check("links", mesh.check_links),
    Check("membership", mesh.check_membership),
    Check("schema", rows.check_schema),
    Check("adopted", _in_thread(rows.check_adopted)),
    Check("held", rows.check_held),
    Check("withheld", rows.check_withheld),
    Check("conflicts", rows.check_conflicts),
    Check("streams", rows.check_streams),
    Check("notices", rows.check_notices),
)


class DoctorService:
    def __init__(self, runtime: Runtime, config: ConfigSource, node: Operations) -> None:
        self._runtime = runtime
        self._config = config
        self._node = node

    async def doctor(self, checks: Sequence[str] = ()) -> DoctorView:
        runtime, config = self._runtime, (await self._config.effective()).config
        context = DiagnosticContext(
            runtime.home, wall_ms(), config, self._node, runtime.storage.file, running=runtime.running
        )
        return await diagnose(context, checks)


def select_checks(names: Sequence[str]) -> list[Check]:
    """Return the named checks, or all if `names` is empty. Raises UsageError for an unknown name."""
    known = [check.name for check in CHECKS]
    for name in names:
        if name not in known:
            hint = did_you_mean(name, known) or f"; choose from {', '.join(known)}"
            raise UsageError(f"unknown check {quoted(name)}{hint}")
    return [check for check in CHECKS if not names or check.name in names]


async def diagnose(
    context: DiagnosticContext, names: Sequence[str] = (), tell: ProgressCallback = lambda _name: None
) -> DoctorView:
    """Run the named checks, or all. An error in one check becomes a finding and does not stop the others."""
    wanted = select_checks(names)
    if not context.founded:  # the `home` check explains how to create a node
        wanted = [check for check in CHECKS if check.standalone and (check in wanted or check.name == "home")]
    findings: list[FindingView] = []
    damage: list[DamagedError] = []
    trouble: list[Verdict] = []
    with suppress(Exception):  # the checks that need the status report why it cannot be read
        trouble = verdicts(await context.status(), TROUBLE)
    for check in wanted:
        tell(check.name)
        findings += with_verdicts(check.name, await _run(check, context, damage), trouble, context.now_ms)
    if damage:
        findings = _with_damage(findings, damage[0])
    return DoctorView(
        home=str(context.home.path),
        running=context.running,
        software=SOFTWARE,
        verdict=worst(findings),
        findings=tuple(findings),
    )


def with_verdicts(check: str, own: list[FindingView], trouble: Sequence[Verdict], now_ms: int) -> list[FindingView]:
    """Add the status's verdicts to a check's own findings, unless those already explain them."""
    has_passed, added = worst(own) == PASS, []
    for each in trouble:
        if each.rule.check == check and (each.rule.advice or has_passed):
            finding = failed if each.problem.is_severe else warned
            added.append(finding(check, each.dated(now_ms), each.rule.advice or "fix that", each.problem.remedy))
    return added if added and has_passed else own + added


def _with_damage(findings: list[FindingView], error: DamagedError) -> list[FindingView]:
    """Fail the database check for damage that another check found and `quick_check` missed."""
    if any(each.check == "database" and each.verdict == FAIL for each in findings):
        return findings
    place = next((index for index, each in enumerate(findings) if each.check == "database"), 0)
    others = [each for each in findings if each.check != "database"]
    return [*others[:place], failed("database", str(error), database.REPAIR), *others[place:]]


async def _run(check: Check, context: DiagnosticContext, damage: list[DamagedError]) -> list[FindingView]:
    """Run one check, collecting corruption errors in `damage` for the database check to report."""
    try:
        return await check.run(context)
    except DamagedError as error:
        damage.append(error)
        found = "skipped because part of the database cannot be read"
        return [warned(check.name, found, "follow the advice of the database check, then run doctor again")]
    except CheckSkippedError as error:
        return [warned(check.name, f"skipped because {error}", "fix that first, then run doctor again")]
    except (MeshError, OSError) as error:
        return [failed(check.name, f"the check could not run: {error}", "fix that error, then run doctor again")]
    except Exception as error:
        log_event(LOG, logging.DEBUG, LogEvent.FAULT, trace=True, work=f"the check {check.name}")
        found = f"internal error in this check: {type(error).__name__}: {error}"
        return [failed(check.name, found, "this is a bug in meshnode; the other checks are not affected")]
