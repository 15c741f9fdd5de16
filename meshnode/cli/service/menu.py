"""The entry in the desktop's menu, as files for each platform. It runs `launcher`, and contains no secret."""

import plistlib
import re
import shlex
import struct
import subprocess
from collections.abc import Mapping
from pathlib import Path, PurePath, PureWindowsPath

from meshnode.cli.service.manager import Service, program_command
from meshnode.errors import UsageError

_LAUNCHER = "meshnode.cli.service.launcher"
_ICON = Path(__file__).parents[2] / "control" / "web" / "static" / "mark.svg"
_DESKTOP_ENTRY = """\
[Desktop Entry]
Type=Application
Name={title}
Comment=Sync your applications' data between your devices
Icon={icon}
Exec=/bin/sh -c "{command}"
Categories=Network;
Keywords=sync;SQLite;
"""
# From the specification of Windows shortcuts, [MS-SHLLINK]
_LINK_CLASS = bytes.fromhex("0114020000000000c000000000000046")
_LINK_FLAGS = 0x20 | 0x80 | 0x200  # HasArguments, IsUnicode, HasExpString
_TARGET_BLOCK = 0xA0000001  # EnvironmentVariableDataBlock, which names the program by its path alone
_TARGET_CHARACTERS = 259


def menu_path(service: Service, manager: str, environment: Mapping[str, str], user_home: Path) -> Path:
    name = f"meshnode-{service.instance}" if service.instance else "meshnode"
    if manager == "launchd":
        return user_home / "Applications" / f"{name}.app"
    if manager == "windows":
        roaming = Path(environment.get("APPDATA") or user_home / "AppData" / "Roaming")
        return roaming / "Microsoft" / "Windows" / "Start Menu" / "Programs" / f"{name}.lnk"
    xdg = environment.get("XDG_DATA_HOME", "")  # the XDG specification requires a relative path to be ignored
    return (Path(xdg) if xdg.startswith("/") else user_home / ".local" / "share") / "applications" / f"{name}.desktop"


def menu_files(service: Service, path: Path) -> dict[Path, bytes]:
    """Render the entry that belongs at `menu_path`. On macOS it is a folder with several files."""
    service.check_serializable()
    if path.suffix == ".lnk":
        return {path: _shortcut(service)}
    if path.suffix == ".desktop":
        return {path: _desktop_entry(service)}
    about = {
        "CFBundleName": "meshnode",
        "CFBundleIdentifier": f"local.{path.stem}",
        "CFBundleExecutable": "meshnode",
        "CFBundlePackageType": "APPL",
        "LSArchitecturePriority": ["arm64"],  # otherwise macOS runs a bundle that has only a script under Rosetta
        "LSUIElement": True,  # it has no window, so it needs no icon in the Dock
    }
    return {
        path / "Contents" / "Info.plist": plistlib.dumps(about),
        path / "Contents" / "MacOS" / "meshnode": f"#!/bin/sh\n{_shell_command(service)}\n".encode(),
    }


def _shell_command(service: Service) -> str:
    variables = "".join(f"export {name}={shlex.quote(value)}; " for name, value in service.environment)
    return f"{variables}exec {shlex.join((*program_command(service.program[0], _LAUNCHER), service.home))}"


def _desktop_entry(service: Service) -> bytes:
    """Render a freedesktop.org entry. It goes through the shell, since GLib ignores one whose program has a `%`."""
    values = {
        "title": "meshnode" if service.usual else f"meshnode ({PurePath(service.home).name})",
        "icon": str(_ICON),
        "command": re.sub(r'["`$\\]', r"\\\g<0>", _shell_command(service)).replace("%", "%%"),
    }
    # Every value of the file has backslash escapes, in addition to those of a quoted argument.
    return _DESKTOP_ENTRY.format_map({key: text.replace("\\", "\\\\") for key, text in values.items()}).encode()


def _shortcut(service: Service) -> bytes:
    """Render a Windows shortcut. It runs `pythonw.exe`, which opens no console."""
    python, *arguments = program_command(service.program[0], _LAUNCHER)
    target = str(PureWindowsPath(python).with_name("pythonw.exe"))
    if len(wide := target.encode("utf-16-le")) > 2 * _TARGET_CHARACTERS:
        raise UsageError(f"a shortcut cannot run {target}: install meshnode in a folder with a shorter path")
    line = subprocess.list2cmdline([*arguments, service.home]).encode("utf-16-le")
    header = struct.pack("<I16sI36xI12x", 0x4C, _LINK_CLASS, _LINK_FLAGS, 1)  # its size first, and SW_SHOWNORMAL last
    block = struct.pack("<II260s520s", 0x314, _TARGET_BLOCK, target.encode("ascii", "replace"), wide)
    return header + struct.pack("<H", len(line) // 2) + line + block + bytes(4)
