"""Desktop notifications of `meshnode up`, through the platform's own command. The text is never part of a script."""

import asyncio
import html
import json
import os
import subprocess
import sys
from contextlib import suppress
from typing import Final

from meshnode.api.interface import Operations
from meshnode.cli.output import printable
from meshnode.model.notice_kinds import ALERTS
from meshnode.util.child_processes import NO_WINDOW
from meshnode.util.supervisor import report_success

_TIMEOUT_S: Final = 10
_CHARACTERS: Final = 250  # Windows shows no more
_GDBUS: Final = "gdbus call --session --dest org.freedesktop.Notifications --object-path /org/freedesktop/Notifications"
_APPLESCRIPT: Final = "on run argv\ndisplay notification (item 2 of argv) with title (item 1 of argv)\nend run"
_POWERSHELL: Final = (
    "Add-Type -AssemblyName System.Windows.Forms, System.Drawing; $n = New-Object Windows.Forms.NotifyIcon; "
    "$n.Icon = [Drawing.SystemIcons]::Warning; $n.Visible = $true; "
    "$n.ShowBalloonTip(5000, 'meshnode', $env:MESHNODE_TEXT, 'Warning'); Start-Sleep 5; $n.Dispose()"
)


async def show_alerts(node: Operations, since_ms: int) -> None:
    """Show each new alert until the node closes."""
    report_success()  # no notice may ever come to prove it
    async for notice in node.follow_notices():
        if notice.kind in ALERTS and notice.last_ms >= since_ms:
            await asyncio.to_thread(_show, printable(notice.sample)[:_CHARACTERS])


def _show(text: str) -> None:
    """Show a notification if there is a desktop. A failure is ignored, since the log has the same text."""
    if os.environ.get("DBUS_SESSION_BUS_ADDRESS") or sys.platform not in ("darwin", "win32"):
        body = json.dumps(html.escape(text, quote=False), ensure_ascii=False)  # markup, inside a GVariant string
        arguments = ["meshnode", "uint32 0", "''", "meshnode", body, "@as []", "@a{sv} {}", "int32 -1"]
        command = [*_GDBUS.split(), "--method", "org.freedesktop.Notifications.Notify", *arguments]
    elif sys.platform == "darwin":
        command = ["osascript", "-e", _APPLESCRIPT, "meshnode", text]
    else:
        command = ["powershell", "-NoProfile", "-Command", _POWERSHELL]
    with suppress(OSError, ValueError, subprocess.TimeoutExpired):
        env = os.environ | {"MESHNODE_TEXT": text}
        subprocess.run(command, env=env, capture_output=True, timeout=_TIMEOUT_S, creationflags=NO_WINDOW, check=False)  # noqa: S603
