"""The report of the health checks."""

import argparse
import asyncio
from collections import Counter
from collections.abc import Sequence

from meshnode.admin.doctor.service import CHECKS, ProgressCallback, select_checks
from meshnode.api.views.doctor import FAIL, PASS, WARN, DoctorView, FindingView, worst
from meshnode.cli import connect
from meshnode.cli.arguments import argument
from meshnode.cli.output import print_labelled, print_with_summary
from meshnode.cli.passphrase import passphrase_from_options
from meshnode.cli.progress import status_line
from meshnode.control.client import ControlClient
from meshnode.errors import BusyError, MeshError
from meshnode.home.config import Config
from meshnode.home.directory import Home
from meshnode.model.formatting import pluralize
from meshnode.node.offline_doctor import diagnose_offline

CODES = {PASS: 0, WARN: 3, FAIL: 1}
_NAMES = ", ".join(check.name for check in CHECKS)
TIMEOUT_S = 30.0  # timeout for a running node's report


@argument("checks", nargs="*", metavar="CHECK", help=f"run only these checks: {_NAMES} (default: all)")
def run_doctor(options: argparse.Namespace) -> int:
    """Diagnose problems with this device and suggest fixes. Each check passes, warns or fails.

    Nothing is changed. The node may be running or stopped, and its home may be damaged or missing. The database is read
    for at most 5 s.
    """
    select_checks(options.checks)  # reject an unknown name before opening the node
    with status_line() as show:
        report = connect.run(_doctor(options, lambda name: show(name and f"checking {name} …")))
    if options.as_json:
        print_with_summary(report, "findings", options.output)
    else:
        _print(report)
    return CODES[report.verdict]


async def _doctor(options: argparse.Namespace, tell: ProgressCallback) -> DoctorView:
    """Ask the running node for its report. If none answers, check the home's files, and report why it did not."""
    path, unanswered = connect.home_path(options), ""
    try:
        tell("the running node")
        running = await ControlClient.connect(Home(path, Config()))  # its config.toml may be invalid
        if running is not None:
            async with asyncio.timeout(TIMEOUT_S):
                return await running.doctor(options.checks)
    except TimeoutError:
        unanswered = f"the node is running but did not answer within {TIMEOUT_S:.0f} s"
    except BusyError as error:
        unanswered = str(error)
    except (MeshError, OSError) as error:
        unanswered = f"the node is running but the request failed: {error}"
    tell("")  # a passphrase may be asked for now
    return await diagnose_offline(
        path, options.checks, passphrase=passphrase_from_options(options), unanswered=unanswered, tell=tell
    )


def _print(found: DoctorView) -> None:
    width = max((len(finding.check) for finding in found.findings), default=0)
    for finding in found.findings:
        print_labelled(f"{finding.verdict:4}  {finding.check:{width}}  ", finding.found)
        if finding.todo:  # the suggested fix, aligned under the finding
            print_labelled(" " * (width + 8), finding.todo)
    print(_summary(found.findings))


def _summary(findings: Sequence[FindingView]) -> str:
    """Count the checks by verdict. A check with several findings counts once, under its worst."""
    checks = {finding.check for finding in findings}
    counts = Counter(worst([each for each in findings if each.check == check]) for check in checks)
    return f"{pluralize(len(checks), 'check')}: {counts[PASS]} pass, {counts[WARN]} warn, {counts[FAIL]} fail"
