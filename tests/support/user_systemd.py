"""A real `systemd --user` as a child of the test, which sees only its own cgroup, runtime folder and units."""

import os
import subprocess
import tempfile
from contextlib import ExitStack, contextmanager
from pathlib import Path

from support.command import TIMEOUT_S, environment
from support.requirements import own_cgroup
from support.waiting import wait_until

# The new cgroup namespace has the shell's cgroup as its root, so the shell moves there first.
_ENTER = 'echo $$ > "$0/cgroup.procs" && exec unshare --mount --cgroup sh -c "$1"'
_START = """mount -t cgroup2 none /sys/fs/cgroup && mount -t tmpfs none /run && mkdir -p /run/systemd/system &&
    exec /lib/systemd/systemd --user --log-target=console"""


@contextmanager
def user_systemd(desktop):
    """Run the manager for a desktop, whose `systemctl` then talks to it. Its output goes to the desktop's log."""
    with ExitStack() as stack:
        runtime = stack.enter_context(tempfile.TemporaryDirectory())  # short enough for the paths of its sockets
        desktop.use_real_systemctl(runtime)
        isolated = {
            "SYSTEMD_UNIT_PATH": f"{desktop.user}/.config/systemd/user:/usr/lib/systemd/user",
            "SYSTEMD_GENERATOR_PATH": f"{runtime}/none",
            "SYSTEMD_ENVIRONMENT_GENERATOR_PATH": f"{runtime}/none",
        }
        cgroup = Path(tempfile.mkdtemp(prefix="meshnode-test-", dir=own_cgroup()))
        stack.callback(_remove_cgroup, cgroup)
        log = stack.enter_context(desktop.log.open("a"))
        manager = subprocess.Popen(
            ["sh", "-c", _ENTER, cgroup, _START],
            env=environment(desktop.variables | isolated),
            stdin=subprocess.DEVNULL,
            stdout=log,
            stderr=log,
        )
        stack.callback(manager.wait, TIMEOUT_S)
        stack.callback(manager.terminate)  # it first stops its services
        wait_until(lambda: manager.poll() is not None or Path(runtime, "systemd", "private").exists())
        assert manager.poll() is None, desktop.log.read_text()
        yield


def unit_properties(desktop):
    """Return what the manager says of the node's unit."""
    shown = desktop.run("systemctl", "--user", "show", "meshnode.service")
    return dict(line.partition("=")[::2] for line in shown.splitlines())


def _remove_cgroup(cgroup):
    wait_until(lambda: "populated 0" in (cgroup / "cgroup.events").read_text())
    for folder, _, _ in os.walk(cgroup, topdown=False):
        os.rmdir(folder)
