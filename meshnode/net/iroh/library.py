"""Adapt the `iroh` package: bind an endpoint, and translate its errors (protocol §7.7).

This is the only module that uses the package's private names or parses its messages. Tests fail if a release changes
them.
"""

import asyncio
import ctypes
import re
from collections.abc import Sequence
from ipaddress import ip_address
from typing import Any

import iroh
from iroh import iroh_ffi

from meshnode.errors import TransportError
from meshnode.model.transports import PUBLIC_RELAYS
from meshnode.net.host.addresses import Address
from meshnode.net.transport.config import IrohOptions
from meshnode.net.transport.interface import STREAM_ABORTED, STREAM_STOPPED, CloseInfo, close_code_of

_SOURCE_LOCATION = re.compile(r" \([^()]*\.rs:\d+:\d+\)")
_PEER_CLOSE = re.compile(r"closed by peer: (?:(.*) \(code (\d+)\)|(\d+))", re.DOTALL)
_RELEASE_S = 0.1  # iroh releases a closed endpoint's port in the background


def _write_in_bulk(builder: Any, value: bytes) -> None:
    """Append bytes to a buffer of iroh's generated binding with one copy, in place of its slow `write`."""
    with builder._reserve(len(value)):
        start = ctypes.addressof(builder.rbuf.data.contents) + builder.rbuf.len
        ctypes.memmove(start, bytes(value), len(value))


# The generated binding copies arguments byte by byte, which limits a stream to a few MB/s.
iroh_ffi._UniffiRustBufferBuilder.write = _write_in_bulk  # type: ignore[method-assign]


async def bind(options: IrohOptions, alpns: Sequence[str]) -> iroh.Endpoint:
    """Bind an endpoint, preferably on `options.port`. Raises TransportError."""
    failure = ""
    for port in (options.port, options.port, 0):  # twice, since a closed endpoint may still hold it; then any port
        for sockets in _socket_choices(options.listen, port):
            try:
                return await _builder(options, alpns, sockets).bind()
            except iroh.IrohError as error:
                failure = describe(error)
        await asyncio.sleep(_RELEASE_S)
    raise TransportError(f"iroh cannot use the address {options.listen}: {failure}")


def _socket_choices(listen: str, port: int) -> list[list[str]]:
    """Return the sets of sockets to try. iroh listens on all addresses of an IP version that it is not given."""
    host = ip_address(listen)
    if host.version == 6 and host.is_unspecified:
        first, second = f"0.0.0.0:{port}", f"[::]:{port}"
    else:
        first = Address(listen, port).text()
        second = "[::1]:0" if host.version == 4 else "127.0.0.1:0"  # confine the other IP version to loopback
    return [[first, second], [first]]  # the machine may lack IPv6


def _builder(options: IrohOptions, alpns: Sequence[str], sockets: Sequence[str]) -> iroh.EndpointBuilder:
    builder = iroh.EndpointBuilder()  # type: ignore[no-untyped-call]
    if options.discovery:
        builder.apply_n0_disable_relay()  # iroh's public address lookup; relays are set below
    else:
        builder.apply_minimal()
    builder.relay_mode(_relay_mode(options))
    builder.secret_key(options.secret)
    builder.alpns([alpn.encode() for alpn in alpns])
    for address in sockets:
        builder.bind_addr(address)
    return builder


def _relay_mode(options: IrohOptions) -> iroh.RelayMode:
    """Return the relays to use. Only those that the user listed by URL get the token."""
    urls = relay_urls(options.relays)
    mode = iroh.RelayMode.custom_from_urls(urls) if urls else iroh.RelayMode.disabled()
    if not (urls and options.relay_token):
        return mode
    relays = mode.relay_map()
    for url in options.relays:
        if url != PUBLIC_RELAYS and (relay := relays.get(url)) is not None:
            relay.auth_token = options.relay_token
            relays.insert(relay)
    return iroh.RelayMode.custom(relays)


def relay_urls(relays: Sequence[str]) -> list[str]:
    """Return the configured relays, with PUBLIC_RELAYS replaced by iroh's own list."""
    public = iroh.RelayMode.default_mode().relay_map().urls() if PUBLIC_RELAYS in relays else []
    return [*(url for url in relays if url != PUBLIC_RELAYS), *public]


def describe(error: iroh.IrohError) -> str:
    """Return the root cause of an error, without Rust source locations."""
    return _SOURCE_LOCATION.sub("", error.message()).splitlines()[-1].strip()


def stream_error(error: iroh.IrohError) -> TransportError:
    message = error.message()
    if message.startswith("Reset("):
        return TransportError(STREAM_ABORTED)
    if message.startswith("Stopped("):
        return TransportError(STREAM_STOPPED)
    return TransportError("connection closed")


def close_info_untrusted(text: str) -> CloseInfo:
    """Parse iroh's description of why a connection ended, which is its only form of the peer's close code."""
    found = _PEER_CLOSE.fullmatch(text)  # "closed by peer: REASON (code N)" or "closed by peer: N"
    if found is None:
        return CloseInfo(None, text, local=False)
    number = int(found[2] or found[3])
    code = close_code_of(number)
    unknown = f"the peer closed with unknown code {number}" if code is None else ""
    return CloseInfo(code, found[1] or unknown, local=False)
