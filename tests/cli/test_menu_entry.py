"""The entry in the desktop's menu is valid, and opens the dashboard of a node that it starts if necessary."""

import html
import plistlib
import re
import shlex
import struct
import subprocess
import sys
from pathlib import Path
from urllib.parse import unquote
from urllib.request import ProxyHandler, build_opener

import pytest
from support.desktop import Desktop
from support.service_parsers import windows_words
from support.waiting import wait_until

from meshnode.cli.service.manager import Service, program_command
from meshnode.cli.service.menu import menu_files, menu_path
from meshnode.errors import UsageError

AWKWARD = "a b 'c' \"d\" %f 100% $HOME `e` \\n;é"
ARGUMENTS = ["-P", "-m", "meshnode.cli.service.launcher"]


def write_entry(tmp_path, manager):
    """Write an entry whose program records how it was called. Return the entry, the record, and what it should say."""
    program, record, home = tmp_path / AWKWARD / "py=thon", tmp_path / "record", str(tmp_path / AWKWARD)
    program.parent.mkdir()
    program.write_text(f'#!/bin/sh\nprintf "%s\\n" "$PYTHONPATH" "$@" > {record}.new; mv {record}.new {record}\n')
    program.chmod(0o700)
    service = Service(program_command(str(program)), home, usual=False, environment=(("PYTHONPATH", AWKWARD),))
    entry = menu_path(service, manager, {}, tmp_path)
    for file, content in menu_files(service, entry).items():
        file.parent.mkdir(parents=True, exist_ok=True)
        file.write_bytes(content)
    return entry, record, [AWKWARD, *ARGUMENTS, home]


@pytest.mark.needs("linux", "desktop-file-validate", "gio")
def test_a_desktop_entry_is_valid_and_passes_any_path(tmp_path):
    entry, record, expected = write_entry(tmp_path, "systemd")
    checked = subprocess.run(["desktop-file-validate", entry], capture_output=True, text=True, check=False)
    assert (checked.returncode, checked.stdout, checked.stderr) == (0, "", "")
    assert Path(re.search("^Icon=(.*)", entry.read_text(), re.M)[1]).is_file()
    subprocess.run(["gio", "launch", entry], check=True)
    wait_until(record.exists)
    assert record.read_text().splitlines() == expected


@pytest.mark.needs("posix")
def test_the_script_of_a_macos_application_passes_any_path(tmp_path):
    entry, record, expected = write_entry(tmp_path, "launchd")
    about = plistlib.loads((entry / "Contents" / "Info.plist").read_bytes())
    subprocess.run(["sh", entry / "Contents" / "MacOS" / about["CFBundleExecutable"]], check=True)
    assert record.read_text().splitlines() == expected


@pytest.mark.needs("posix")
def test_a_macos_application_does_not_run_under_rosetta(tmp_path):
    entry, _, _ = write_entry(tmp_path, "launchd")
    assert plistlib.loads((entry / "Contents" / "Info.plist").read_bytes())["LSArchitecturePriority"] == ["arm64"]


def test_a_windows_shortcut_runs_python_without_a_console():
    service = Service(program_command(r"C:\Zoë 🙂\python.exe"), r"C:\my 🙂 home", usual=True)
    (link,) = menu_files(service, Path("meshnode.lnk")).values()
    end = 78 + 2 * struct.unpack_from("<H", link, 76)[0]
    assert windows_words(link[78:end].decode("utf-16-le")) == [*ARGUMENTS, service.home]
    size, _, _, target, last = struct.unpack("<II260s520sI", link[end:])
    assert (size, target.decode("utf-16-le").rstrip("\0"), last) == (788, r"C:\Zoë 🙂\pythonw.exe", 0)
    with pytest.raises(UsageError, match="shorter path"):
        menu_files(Service((rf"C:\{'a' * 250}\python.exe",), "home", usual=True), Path("meshnode.lnk"))


def page_at(address):
    return html.unescape(Path(unquote(address.removeprefix("file://"))).read_text())


@pytest.mark.needs("linux", "/proc", "gio")
def test_the_entry_starts_the_service_once_and_keeps_the_token_secret(tmp_path, monkeypatch):
    with Desktop(tmp_path, "desk", home=AWKWARD) as desk:
        desk.install(monkeypatch)
        up, calls = shlex.join([sys.executable, "-m", "meshnode", "--home", str(desk.home), "up"]), tmp_path / "calls"
        desk.tool("systemctl", f'echo "$*" >> {calls}; {up} >> {desk.log} 2>&1 &')
        for _ in range(2):
            arguments = desk.launch()
            url, token = re.search(r'href="(.*token=(.*?))"', page_at(arguments)).groups()
            with build_opener(ProxyHandler({})).open(url) as response:
                assert "meshnode-" in response.headers["Set-Cookie"]
            assert token not in arguments + desk.entry.read_text() + desk.log.read_text()
        (unit,) = desk.user.glob(".config/systemd/user/*.service")
        assert calls.read_text() == f"--user start {unit.name}\n"


@pytest.mark.needs("linux", "/proc", "gio")
def test_the_browser_shows_why_the_node_cannot_start(tmp_path, monkeypatch):
    with Desktop(tmp_path, "desk") as desk:
        desk.install(monkeypatch)
        desk.config.write_text('port = "<b>"\n')
        page = page_at(desk.launch())
        assert "meshnode could not start" in page
        assert "config.toml" in page
