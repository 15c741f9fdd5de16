"""The check of the iroh transport (profile §7.7). It contacts no server."""

from __future__ import annotations

import asyncio
from dataclasses import dataclass

from meshnode.api.views.doctor import FindingView
from meshnode.errors import ConfigError
from meshnode.features.doctor.context import DiagnosticContext
from meshnode.features.doctor.findings import failed, format_list, passed, warned
from meshnode.home.iroh_settings import missing_extra, read_relay_token
from meshnode.model.transports import PUBLIC_RELAYS, TRANSPORT_IROH


@dataclass(frozen=True, slots=True)
class IrohFacts:
    enabled: bool
    missing: str = ""  # why the extra cannot be loaded
    relays: tuple[str, ...] = ()
    discovery: bool = False
    relay: str | None = None  # the relay that iroh has chosen; None if iroh is not running
    token_error: str = ""  # why the relay token cannot be read


async def probe_iroh(context: DiagnosticContext) -> IrohFacts:
    config = context.config
    if TRANSPORT_IROH not in config.transports:
        return IrohFacts(enabled=False)
    try:
        await asyncio.to_thread(read_relay_token, config)
    except ConfigError as error:
        return IrohFacts(enabled=True, token_error=str(error))
    relay = (await context.status()).iroh_relay if context.running else None
    # `relay` is None unless iroh is running, which would prove that its package is installed.
    missing = await asyncio.to_thread(missing_extra, config) if relay is None else ""
    return IrohFacts(
        enabled=True, missing=missing, relays=tuple(config.iroh_relays), discovery=config.iroh_discovery, relay=relay
    )


def evaluate_iroh(facts: IrohFacts) -> list[FindingView]:
    """Report whether devices on other networks can reach this one."""
    if not facts.enabled:
        return passed("iroh", "off; this node contacts no outside server")
    if facts.missing:
        return [failed("iroh", facts.missing, 'install the extra, or remove "iroh" from `transports`')]
    if facts.token_error:
        return [failed("iroh", facts.token_error, "correct the file, or clear the setting")]
    discovery = f"discovery is {'on' if facts.discovery else 'off'}"
    if not facts.relays:
        return passed("iroh", f"on without relays, so only direct paths work; {discovery}")
    # `relay` is the one in use: None if iroh is not running, and empty if it has reached none of the `relays`.
    if facts.relay is None:
        return passed("iroh", f"enabled but not running; relays: {format_list(facts.relays)}; {discovery}")
    if not facts.relay:
        found = f"no relay has answered ({format_list(facts.relays)}), so devices behind NAT cannot connect"
        return [warned("iroh", found, _relay_advice(facts.relays))]
    return passed("iroh", f"on, with the relay {facts.relay}; {discovery}")


def _relay_advice(relays: tuple[str, ...]) -> str:
    """List the possible causes, since iroh does not report why a relay failed."""
    if set(relays) == {PUBLIC_RELAYS}:
        return "check the internet connection and the setting `iroh_relays`"
    advice = "check that the relay in `iroh_relays` is reachable, and set `iroh_relay_token_file` if it needs a token"
    if any(url.startswith("https:") for url in relays):
        advice += "; its certificate must be from a public CA, because iroh rejects a private CA or a self-signed one"
    return advice
