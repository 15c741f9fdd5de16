"""The Windows logon task. The generated file is tested, but not against the Task Scheduler itself."""

import re
import subprocess
from collections.abc import Mapping, Sequence
from pathlib import Path
from xml.etree import ElementTree
from xml.sax.saxutils import escape

from meshnode.cli.service.manager import (
    Manager,
    Service,
    ServiceCommand,
    ServiceState,
    ToolRunner,
    parse_service,
    program_command,
)
from meshnode.errors import UsageError

_NAMESPACE = "http://schemas.microsoft.com/windows/2004/02/mit/task"
_EXPANDED = re.compile(r"%[^%]+%|\$\(")  # the scheduler expands these, and they cannot be escaped
_TASK = """\
<?xml version="1.0" encoding="UTF-16"?>
<Task version="1.2" xmlns="{namespace}">
  <RegistrationInfo>
    <Description>{about}</Description>
  </RegistrationInfo>
  <Triggers>
    <LogonTrigger>
      <Enabled>true</Enabled>
{user}    </LogonTrigger>
  </Triggers>
  <Principals>
    <Principal id="Author">
{user}      <LogonType>InteractiveToken</LogonType>
      <RunLevel>LeastPrivilege</RunLevel>
    </Principal>
  </Principals>
  <Settings>
    <MultipleInstancesPolicy>IgnoreNew</MultipleInstancesPolicy>
    <DisallowStartIfOnBatteries>false</DisallowStartIfOnBatteries>
    <StopIfGoingOnBatteries>false</StopIfGoingOnBatteries>
    <RestartOnFailure>
      <Interval>PT1M</Interval>
      <Count>10</Count>
    </RestartOnFailure>
    <ExecutionTimeLimit>PT0S</ExecutionTimeLimit>
  </Settings>
  <Actions Context="Author">
    <Exec>
      <Command>{command}</Command>
      <Arguments>{arguments}</Arguments>
    </Exec>
  </Actions>
</Task>
"""


class Windows(Manager):
    """Manages a task with `schtasks`. Its file stays in the node's home so that `status` can compare it."""

    name = "windows"
    module = "meshnode.cli.service.supervisor"
    untested = "untested on Windows: the file follows the Task Scheduler schema but has never been run"

    def __init__(self, environment: Mapping[str, str]) -> None:
        domain, user = environment.get("USERDOMAIN", ""), environment.get("USERNAME", "")
        self._user = f"{domain}\\{user}" if domain else user

    def label(self, service: Service) -> str:
        return f"\\meshnode\\node-{service.instance}" if service.instance else "\\meshnode\\node"

    def path(self, service: Service) -> Path:
        return Path(service.home) / "service.xml"

    def text(self, service: Service) -> bytes:
        """Render the task as UTF-16 with a byte order mark, as `schtasks` requires."""
        service.check_serializable()
        if service.passphrase_file is not None:
            raise UsageError(
                "the Task Scheduler cannot supply a passphrase file: use `meshnode identity protect --keyring`"
            )
        if service.environment:
            name = service.environment[0][0]
            raise UsageError(f"the Task Scheduler cannot set environment variables: install meshnode and unset {name}")
        program, *rest = service.command
        for word in service.command:
            if _EXPANDED.search(word):
                raise UsageError(f"the Task Scheduler would expand variables in {word!r}: choose another folder")
        text = _TASK.format(
            namespace=_NAMESPACE,
            about=escape(f"meshnode (node in {service.home})"),
            user=self._user and f"      <UserId>{escape(self._user)}</UserId>\n",  # default: whoever registers it
            command=escape(program),
            arguments=escape(subprocess.list2cmdline(rest)),
        )
        return text.replace("\n", "\r\n").encode("utf-16")

    def read(self, text: bytes, *, usual: bool) -> Service | None:
        try:
            task = ElementTree.fromstring(text.decode("utf-16").partition("?>")[2])  # noqa: S314 - the user's own file
        except ElementTree.ParseError, UnicodeError:
            return None
        exec_element = task.find(f".//{{{_NAMESPACE}}}Exec")
        if exec_element is None:
            return None
        program = exec_element.findtext(f"{{{_NAMESPACE}}}Command", "")
        rest = split_words(exec_element.findtext(f"{{{_NAMESPACE}}}Arguments", ""))
        return parse_service([program, *rest], usual=usual, passphrase_file=None, environment=())

    def start(self, service: Service, *, now: bool) -> Sequence[ServiceCommand]:
        """Create or replace the task. End a running instance first, or the new one would be ignored.

        `/End` kills the node and does not wait for its lock, so the node is first asked to stop.
        """
        label = self.label(service)
        create = ServiceCommand(("schtasks", "/Create", "/TN", label, "/XML", str(self.path(service)), "/F"))
        if not now:
            return [create]
        end = ServiceCommand(("schtasks", "/End", "/TN", label), optional=True)
        stop = ServiceCommand((*program_command(service.program[0]), "--home", service.home, "stop"), optional=True)
        return [create, stop, end, ServiceCommand(self.start_command(service))]

    def start_command(self, service: Service) -> tuple[str, ...]:
        return ("schtasks", "/Run", "/TN", self.label(service))

    def stop(self, service: Service) -> Sequence[ServiceCommand]:
        label = self.label(service)
        end = ServiceCommand(("schtasks", "/End", "/TN", label), optional=True)
        return [end, ServiceCommand(("schtasks", "/Delete", "/TN", label, "/F"))]

    def state(self, service: Service, run: ToolRunner) -> ServiceState:
        """Check whether the task exists. Its run state is localized text, so it is not parsed."""
        ran = run(("schtasks", "/Query", "/TN", self.label(service)))
        return ServiceState(ran.code == 0, None, ran.message)

    def advice(self, service: Service) -> str:
        return "It runs while you are logged in, in its own console window."


def split_words(line: str) -> list[str]:
    """Split a command line as the Windows C runtime does: backslashes are special only before a quote."""
    words: list[str] = []
    word: str | None = None
    quoted = False
    for slashes, character in re.findall(r"(\\*)([^\\]|$)", line, re.DOTALL):
        if character == '"':  # each pair of backslashes gives one, and an odd one makes the quote literal
            word = (word or "") + slashes[: len(slashes) // 2]
            if len(slashes) % 2:
                word += '"'
            else:
                quoted = not quoted
            continue
        if slashes:
            word = (word or "") + slashes
        if character and (quoted or character not in " \t"):
            word = (word or "") + character
        elif word is not None:  # an unquoted space, or the end of the line
            words.append(word)
            word = None
    return words
