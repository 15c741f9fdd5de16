"""Two Syncthing processes that share a folder, in network namespaces with no route out."""

import re
import subprocess
from contextlib import contextmanager

from support.lan import Lan

FIRST_PORT = 22001
CONFIG = """
<configuration version="36">
  <folder id="shared" path="{folder}" rescanIntervalS="{rescan_s}" fsWatcherEnabled="false">
    <device id="{own}"/><device id="{peer}"/><minDiskFree unit="%">0</minDiskFree>
  </folder>
  <device id="{own}"/>
  <device id="{peer}"><address>{peer_address}</address></device>
  {gui}
  <options>
    <listenAddress>{address}</listenAddress>
    <reconnectionIntervalS>5</reconnectionIntervalS>
    <globalAnnounceEnabled>false</globalAnnounceEnabled>
    <localAnnounceEnabled>false</localAnnounceEnabled>
    <relaysEnabled>false</relaysEnabled>
    <natEnabled>false</natEnabled>
    <stunKeepaliveStartS>0</stunKeepaliveStartS>
    <autoUpgradeIntervalH>0</autoUpgradeIntervalH>
    <crashReportingEnabled>false</crashReportingEnabled>
    <urAccepted>-1</urAccepted>
    <setLowPriority>false</setLowPriority>
  </options>
</configuration>
"""


def start_pair(lan, hosts, folders, *, rescan_s=1, gui='<gui enabled="false"/>'):
    """Start Syncthing for each folder, with its home beside it. `hosts` has the index and IP address of each."""
    homes = [folder.with_name("syncthing") for folder in folders]
    generated = (lan.run(0, ["syncthing", "generate", f"--home={home}", "--no-default-folder"]) for home in homes)
    ids = [re.search(r"Device ID: (\S+)", each.stdout + each.stderr)[1] for each in generated]
    addresses = [f"tcp://{address}:{port}" for port, (_, address) in enumerate(hosts, FIRST_PORT)]
    for own, peer in (0, 1), (1, 0):
        dialed = addresses[peer] if own else "dynamic"  # if both dial, each may keep closing the other's connection
        devices = {"own": ids[own], "peer": ids[peer], "address": addresses[own], "peer_address": dialed}
        (homes[own] / "config.xml").write_text(
            CONFIG.format(folder=folders[own], rescan_s=rescan_s, gui=gui, **devices)
        )
        command = ["syncthing", "serve", f"--home={homes[own]}", "--no-browser", "--no-restart", "--no-upgrade"]
        with (homes[own] / "log").open("w") as log:
            lan.popen(hosts[own][0], command, stdin=subprocess.DEVNULL, stdout=log, stderr=log)


@contextmanager
def syncthing(folders, ignore):
    """Keep two folders in sync over loopback during the block."""
    for folder in folders:
        (folder / ".stignore").write_text("\n".join(ignore))
    with Lan(1, wired=False) as lan:
        start_pair(lan, [(0, "127.0.0.1")] * 2, folders)
        yield
