"""The check of the iroh transport (profile §7.7). It contacts no server."""

from __future__ import annotations

import asyncio

from meshnode.api.views.doctor import FindingView
from meshnode.errors import ConfigError
from meshnode.features.doctor.context import DiagnosticContext
from meshnode.features.doctor.findings import failed, format_list, passed, warned
from meshnode.home.iroh_settings import missing_extra, read_relay_token
from meshnode.model.transports import PUBLIC_RELAYS, TRANSPORT_HYPERSWARM, TRANSPORT_IROH


async def check_iroh(context: DiagnosticContext) -> list[FindingView]:
    """Report whether devices on other networks can reach this one."""
    config, relays = context.config, context.config.iroh_relays
    if TRANSPORT_IROH not in config.transports:
        return passed(
            "iroh", "off" if TRANSPORT_HYPERSWARM in config.transports else "off; this node contacts no outside server"
        )
    try:
        await asyncio.to_thread(read_relay_token, config)
    except ConfigError as error:
        return [failed("iroh", str(error), "correct the file, or clear the setting")]
    # The relay in use: None if iroh is not running, and empty if it has reached none.
    relay = (await context.status()).iroh_relay if context.running else None
    if relay is None and (missing := await asyncio.to_thread(missing_extra, config)):
        return [failed("iroh", missing, 'install the extra, or remove "iroh" from `transports`')]
    discovery = f"discovery is {'on' if config.iroh_discovery else 'off'}"
    if not relays:
        return passed("iroh", f"on without relays, so only direct paths work; {discovery}")
    if relay is None:
        return passed("iroh", f"enabled but not running; relays: {format_list(relays)}; {discovery}")
    if not relay:
        found = f"no relay has answered ({format_list(relays)}), so devices behind NAT cannot connect"
        return [warned("iroh", found, _relay_advice(relays))]
    return passed("iroh", f"on, with the relay {relay}; {discovery}")


def _relay_advice(relays: list[str]) -> str:
    """List the possible causes, since iroh does not report why a relay failed."""
    if set(relays) == {PUBLIC_RELAYS}:
        return "check the internet connection and the setting `iroh_relays`"
    advice = "check that the relay in `iroh_relays` is reachable, and set `iroh_relay_token_file` if it needs a token"
    if any(url.startswith("https:") for url in relays):
        advice += "; its certificate must be from a public CA, because iroh rejects a private CA or a self-signed one"
    return advice
