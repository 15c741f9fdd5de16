"""A zeroconf instance that announces, browses and resolves on a fixed set of interfaces (protocol §11)."""

import asyncio
import time
from collections.abc import Callable, Mapping
from contextlib import suppress
from dataclasses import dataclass
from typing import Any

import msgspec
import zeroconf
from zeroconf import DNSAddress, DNSPointer, DNSService, DNSText  # type: ignore[attr-defined]  # kept there for users
from zeroconf.asyncio import AsyncServiceBrowser, AsyncServiceInfo, AsyncZeroconf

from meshnode.errors import UsageError
from meshnode.limits import HOSTS_PER_ANNOUNCEMENT
from meshnode.net.host.socket_errors import describe_socket_error, is_local_network_denial
from meshnode.net.mdns.multicast import Paths, receive_joined_groups_only
from meshnode.net.mdns.rate_limit import RateLimitedProtocol, TimeBudget

SERVICE_TYPE = "_meshnode._udp.local."
_PTR, _TXT, _SRV, _INTERNET = 12, 16, 33, 1  # record types and the class of DNS (RFC 1035, RFC 2782)
_PORT_UNREACHABLE = 1234  # how Windows reports WSAECONNRESET to an overlapped read
TXT_STRING_BYTES = 255  # one key=value pair of a TXT record (RFC 6763 §6.1)
PROBE_S = 10.0  # timeout for claiming a name, against a host that disputes every name
CLOSE_S = 2.0  # timeout for sending the mDNS goodbye


class AnnouncedService(msgspec.Struct, frozen=True):
    name: str  # announced only with `nearby`
    site: bytes
    tag: bytes
    port: int
    attestation: bytes
    nearby: int = 0  # the nearby pairing port while pairing mode is open (protocol §10.4)


@dataclass(frozen=True, slots=True)
class ResolvedInstance:
    """The unverified records of one instance."""

    instance: str
    port: int | None
    hosts: tuple[str, ...]
    properties: Mapping[bytes, bytes | None]


def instance_label(service: AnnouncedService) -> str:
    """Return the instance's DNS label. Anyone on the network can read it, so it leaves out the device's name."""
    return f"meshnode-{service.site.hex()[:8]}"


class Responder:
    """Announces one service and browses for its kind. Every method may raise OSError or zeroconf.Error.

    `on_instance(name, gone)` is called for every instance that appears, changes or leaves, our own included.
    """

    def __init__(self, paths: Paths, on_instance: Callable[[str, bool], None], ttl_s: int) -> None:
        version = zeroconf.IPVersion.All if paths.dual_stack else zeroconf.IPVersion.V4Only
        self._on_instance = on_instance
        self._ttl_s = ttl_s
        self._info: AsyncServiceInfo | None = None
        self._probing_label: str | None = None  # the label that is being claimed
        self._browser: AsyncServiceBrowser | None = None
        self.is_reset = False  # Windows' event loop has stopped reading one of the sockets
        self.denial = ""  # the error with which the system seems to forbid multicast
        self._zeroconf = AsyncZeroconf(interfaces=list(paths.hosts), ip_version=version)

    @property
    def own_instance(self) -> str | None:
        return None if self._info is None else self._info.name.lower()

    async def browse(self) -> None:
        """Query the network. Repeated calls reveal unannounced arrivals and departures.

        This node's own records are dropped from the cache first, so `on_instance` shows whether multicast still works.
        """
        if self._browser is None:  # on the first call, restrict and rate-limit zeroconf's sockets
            await self._zeroconf.zeroconf.async_wait_for_start()
            budget = TimeBudget()
            for reader in self._zeroconf.zeroconf.engine.readers:
                receive_joined_groups_only(reader.transport.get_extra_info("socket"))
                reader.transport.set_protocol(
                    RateLimitedProtocol(
                        reader.transport.get_protocol(), budget, time.perf_counter, self._on_socket_error
                    )
                )
        else:
            await self._browser.async_cancel()
        if self.own_instance is not None:
            self.forget(self.own_instance)
        # Ask for multicast answers only. A unicast answer reaches just one of the processes that share port 5353, and
        # not necessarily this one.
        self._browser = AsyncServiceBrowser(
            self._zeroconf.zeroconf,
            SERVICE_TYPE,
            handlers=[self._changed],
            question_type=zeroconf.DNSQuestionType.QM,
        )

    def _on_socket_error(self, error: Exception) -> None:
        self.is_reset |= isinstance(error, ConnectionResetError) or getattr(error, "winerror", 0) == _PORT_UNREACHABLE
        if isinstance(error, OSError) and is_local_network_denial(error):
            self.denial = describe_socket_error(error)

    def _changed(self, *, name: str, state_change: zeroconf.ServiceStateChange, **_: Any) -> None:
        self._on_instance(name.lower(), state_change is zeroconf.ServiceStateChange.Removed)

    async def announce(self, service: AnnouncedService, addresses: tuple[str, ...]) -> None:
        """Claim the instance name and announce the service. A name in use gets a numeric suffix."""
        info = self._service_info(service, addresses, f"{instance_label(service)}.{SERVICE_TYPE}")
        self._probing_label = instance_label(service).lower()
        try:
            async with asyncio.timeout(PROBE_S):
                sent = await self._zeroconf.async_register_service(info, allow_name_change=True)
        except TimeoutError, zeroconf.Error:
            # The site id makes honest names unique, so announce anyway rather than let a dispute silence us.
            info = self._service_info(service, addresses, f"{instance_label(service)}.{SERVICE_TYPE}")
            sent = await self._zeroconf.async_register_service(info, cooperating_responders=True)
        finally:
            self._probing_label = None
        self._info = info
        await sent

    async def change(self, service: AnnouncedService, addresses: tuple[str, ...]) -> None:
        if self._info is None:
            await self.announce(service, addresses)
            return
        self._info = self._service_info(service, addresses, self._info.name)
        await (await self._zeroconf.async_update_service(self._info))

    def _service_info(self, service: AnnouncedService, addresses: tuple[str, ...], name: str) -> AsyncServiceInfo:
        properties = {
            b"v": b"1",
            b"tag": service.tag.hex().encode("ascii"),
            b"site": service.site.hex().encode("ascii"),
            b"att": service.attestation,
        }
        if service.nearby:  # the port for nearby pairing, while that is offered
            properties |= {b"near": str(service.nearby).encode("ascii"), b"name": service.name.encode()}
        if any(len(key) + 1 + len(value) > TXT_STRING_BYTES for key, value in properties.items()):
            raise UsageError(f"an attestation of {len(service.attestation)} bytes does not fit into a TXT record")
        return AsyncServiceInfo(
            SERVICE_TYPE,
            name,
            port=service.port,
            properties=properties,
            server=f"meshnode-{service.site.hex()}.local.",
            parsed_addresses=list(addresses),
            host_ttl=self._ttl_s,
        )

    def cached(self, instance: str) -> ResolvedInstance | None:
        """Return an instance from the cache, or None if any of its records is missing or expired."""
        self._drop_surplus(instance)
        with suppress(zeroconf.Error):
            info = AsyncServiceInfo(SERVICE_TYPE, instance)
            if info.load_from_cache(self._zeroconf.zeroconf):
                return _resolved(instance, info)
        return None

    def _drop_surplus(self, instance: str) -> None:
        """Keep only a host's earliest addresses, against an attacker who adds thousands to a member's name."""
        cache = self._zeroconf.zeroconf.cache
        service = cache.get_by_details(instance, _SRV, _INTERNET)
        if isinstance(service, DNSService):
            addresses = [one for one in cache.entries_with_name(service.server) if isinstance(one, DNSAddress)]
            cache.async_remove_records(addresses[HOSTS_PER_ANNOUNCEMENT:])

    def cached_summary(self, instance: str) -> ResolvedInstance | None:
        """Return only the cached port and properties, or None. Much cheaper than reading the addresses."""
        cache = self._zeroconf.zeroconf.cache
        service = cache.get_by_details(instance, _SRV, _INTERNET)
        text = cache.get_by_details(instance, _TXT, _INTERNET)
        if not isinstance(service, DNSService) or not isinstance(text, DNSText):
            return None
        with suppress(zeroconf.Error):
            properties = AsyncServiceInfo(SERVICE_TYPE, instance, properties=text.text).properties
            return ResolvedInstance(instance, service.port, (), properties)
        return None

    def forget(self, instance: str) -> None:
        """Remove all of an instance's records from zeroconf's cache, so that a flood has no lasting cost.

        Otherwise zeroconf keeps up to 10,000 records, lists them as known answers in every query, replays them to each
        new browser and schedules their refresh.
        """
        if self._probing_label is not None and instance.startswith(self._probing_label):
            return  # zeroconf needs these records to detect a name conflict
        cache = self._zeroconf.zeroconf.cache
        records = cache.entries_with_name(instance)
        cache.async_remove_records(records)
        for server in {one.server for one in records if isinstance(one, DNSService)}:
            if not cache.entries_with_server(server):  # no other instance needs this host's addresses
                cache.async_remove_records(cache.entries_with_name(server))
        pointer = DNSPointer(SERVICE_TYPE, _PTR, _INTERNET, 0, instance)
        known = cache.async_get_unique(pointer)
        if isinstance(known, DNSPointer):
            cache.async_remove_records([known])
            if self._browser is not None:
                self._browser.query_scheduler.cancel_ptr_refresh(known)

    async def resolve(self, instance: str, timeout_s: float) -> ResolvedInstance | None:
        with suppress(zeroconf.Error):
            info = AsyncServiceInfo(SERVICE_TYPE, instance)
            multicast = zeroconf.DNSQuestionType.QM
            if await info.async_request(self._zeroconf.zeroconf, timeout_s * 1000, multicast):
                return _resolved(instance, info)
        return None

    async def close(self, *, goodbye: bool = True) -> None:
        """Close the sockets within CLOSE_S. Pass `goodbye=False` on a network that must not learn of this node."""
        if not goodbye and self._info is not None:
            # zeroconf sends goodbyes only for registered services.
            self._zeroconf.zeroconf.registry.async_remove(self._info)
        if self._browser is not None:
            await self._browser.async_cancel()
            self._browser = None
        with suppress(TimeoutError, OSError, zeroconf.Error):
            async with asyncio.timeout(CLOSE_S):
                await self._zeroconf.async_close()


def _resolved(instance: str, info: AsyncServiceInfo) -> ResolvedInstance:
    return ResolvedInstance(instance, info.port, tuple(info.parsed_scoped_addresses()), info.properties)
