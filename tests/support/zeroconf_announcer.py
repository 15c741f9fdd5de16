"""Announce a service with zeroconf directly, without meshnode's discovery code (protocol §11).

`python -m support.zeroconf_announcer '{"who": 2, "addresses": ["10.47.0.2", ...]}'` announces site `who` of the test
mesh at these addresses, and withdraws the announcement when stdin closes.
"""

import asyncio
import json
import sys
from typing import Any

from zeroconf.asyncio import AsyncServiceInfo, AsyncZeroconf

from support.announcer import say, service_of
from support.lines import stdin_lines

TYPE = "_meshnode._udp.local."


async def main(options: dict[str, Any]) -> None:
    service = service_of(options)
    texts = {"v": "1", "tag": service.tag.hex(), "site": service.site.hex()}
    info = AsyncServiceInfo(
        TYPE,
        f"announcer-{options['who']}.{TYPE}",
        port=service.port,
        properties={**texts, "att": service.attestation},
        server=f"announcer-{options['who']}.local.",
        parsed_addresses=options["addresses"],
    )
    network = AsyncZeroconf()
    await network.async_register_service(info)
    say("started")
    async for _ in stdin_lines():
        pass
    await network.async_unregister_all_services()
    await network.async_close()
    say("stopped")


if __name__ == "__main__":
    asyncio.run(main(json.loads(sys.argv[1])))
