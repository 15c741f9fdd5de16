"""The check of the Hyperswarm transport (profile §7.8). It starts no process and contacts no server."""

from __future__ import annotations

from meshnode.api.views.doctor import FindingView
from meshnode.features.doctor.context import DiagnosticContext
from meshnode.features.doctor.findings import passed, warned
from meshnode.model.transports import HYPERSWARM_CONNECTING, HYPERSWARM_ON, TRANSPORT_HYPERSWARM
from meshnode.net.hyperswarm.installation import missing_software


async def check_hyperswarm(context: DiagnosticContext) -> list[FindingView]:
    """Report whether the software is installed, and whether a running node has reached the DHT."""
    if TRANSPORT_HYPERSWARM not in context.config.transports:
        return passed("hyperswarm", "off")
    state = missing_software() or ((await context.status()).hyperswarm if context.running else "")
    if not state or state.startswith((HYPERSWARM_ON, HYPERSWARM_CONNECTING)):
        return passed("hyperswarm", state or "enabled but not running")
    found, _, advice = state.partition(": ")
    if not advice.startswith(("run", "install", "check")):
        found, advice = state, "if this recurs, update Node.js and install the package again"
    return [warned("hyperswarm", found, advice)]
