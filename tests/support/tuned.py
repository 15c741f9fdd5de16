"""Run `meshnode` with overridden limits, so that tests need not wait for the default timeouts.

python tests/support/tuned.py '{"SILENCE_S": 3}' --home HOME up

`HELLO_S` sets the timeout of the hello exchange, which otherwise follows `HANDSHAKE_S`.
"""

import json
import sys
from dataclasses import fields

from meshnode import limits
from meshnode.net.mdns.discovery import DiscoveryTiming

if __name__ == "__main__":
    chosen = json.loads(sys.argv.pop(1))
    pace = {name.removeprefix("Pace."): chosen.pop(name) for name in list(chosen) if name.startswith("Pace.")}
    DiscoveryTiming.__init__.__defaults__ = tuple(pace.pop(each.name, each.default) for each in fields(DiscoveryTiming))
    assert not pace, pace
    hello_s = chosen.pop("HELLO_S", None)
    for name, value in chosen.items():
        assert hasattr(limits, name), name
        setattr(limits, name, value)  # before anything reads it

    from meshnode.cli.main import main
    from meshnode.mesh.replication import session_driver

    if hello_s is not None:
        session_driver.HANDSHAKE_S = hello_s
    sys.exit(main())
