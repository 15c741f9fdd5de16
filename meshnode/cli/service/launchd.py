"""The macOS LaunchAgent. The generated file is tested, but not against launchd itself."""

import plistlib
from collections.abc import Sequence
from pathlib import Path
from typing import Any

from meshnode.cli.service.manager import Manager, Service, ServiceCommand, ServiceState, ToolRunner, parse_service

RESTART_S = 30  # delay between restarts; launchd retries any failure forever
# `bootout` returns before the old node has exited, and until then `bootstrap` fails with EIO or EALREADY.
_STILL_UNLOADING = (5, 37)


class Launchd(Manager):
    name = "launchd"
    untested = "untested on macOS: the file follows the launchd documentation but has never been run"

    def __init__(self, user_home: Path, user_id: int) -> None:
        self._folder = user_home / "Library" / "LaunchAgents"
        self._domain = f"gui/{user_id}"

    def label(self, service: Service) -> str:
        return f"meshnode.{service.instance}" if service.instance else "meshnode"

    def path(self, service: Service) -> Path:
        return self._folder / f"{self.label(service)}.plist"

    def text(self, service: Service) -> bytes:
        """Render the property list. It sets no log file, because nothing would rotate it."""
        service.check_serializable()
        plist: dict[str, Any] = {
            "Label": self.label(service),
            "ProgramArguments": list(service.command),
            "RunAtLoad": True,
            "KeepAlive": {"SuccessfulExit": False},
            "ThrottleInterval": RESTART_S,
            "ExitTimeOut": 30,
            "ProcessType": "Standard",  # "Background" would throttle sync
            "MaterializeDatalessFiles": True,  # or a cloud file that is not downloaded yet cannot be read
            "Umask": 0o077,
        }
        if service.passphrase_file is not None:
            plist["StandardInPath"] = service.passphrase_file
        if service.environment:
            plist["EnvironmentVariables"] = dict(service.environment)
        return plistlib.dumps(plist, sort_keys=False)

    def read(self, text: bytes, *, usual: bool) -> Service | None:
        try:
            plist = plistlib.loads(text)
            command = [str(word) for word in plist["ProgramArguments"]]
            environment = [(str(name), str(value)) for name, value in plist.get("EnvironmentVariables", {}).items()]
            passphrase_file = None if plist.get("StandardInPath") is None else str(plist["StandardInPath"])
        except Exception:  # plistlib raises many exception types for malformed input
            return None
        return parse_service(command, usual=usual, passphrase_file=passphrase_file, environment=environment)

    def start(self, service: Service, *, now: bool) -> Sequence[ServiceCommand]:
        """Enable the agent. Load it only if `now`, because loading starts it."""
        target = f"{self._domain}/{self.label(service)}"
        enable = ServiceCommand(("launchctl", "enable", target))
        if not now:
            return [enable]
        load = ServiceCommand(
            ("launchctl", "bootstrap", self._domain, str(self.path(service))), busy_codes=_STILL_UNLOADING
        )
        return [ServiceCommand(("launchctl", "bootout", target), optional=True), enable, load]

    def start_command(self, service: Service) -> tuple[str, ...]:
        return ("launchctl", "kickstart", f"{self._domain}/{self.label(service)}")

    def stop(self, service: Service) -> Sequence[ServiceCommand]:
        """Unload the agent. This fails harmlessly if it is not loaded."""
        return [ServiceCommand(("launchctl", "bootout", f"{self._domain}/{self.label(service)}"), optional=True)]

    def state(self, service: Service, run: ToolRunner) -> ServiceState:
        """Query `launchctl print`, which fails if the agent is not loaded."""
        ran = run(("launchctl", "print", f"{self._domain}/{self.label(service)}"))
        if ran.code:
            return ServiceState(enabled=False, running=False, message=ran.message)
        running = any(line.strip() == "state = running" for line in ran.out.splitlines())
        return ServiceState(enabled=True, running=running, message="loaded")

    def advice(self, service: Service) -> str:
        return "It runs while you are logged in and keeps no log. If it does not start, run `meshnode up` to see why."
