"""Homes on network file systems and in synced folders."""

from pathlib import PurePosixPath, PureWindowsPath
from types import SimpleNamespace

import pytest
from support.nodes import loopback

from meshnode import Node
from meshnode.home import location

LINUX = "/dev/sda1 / ext4 rw 0 0\nnas:/x /mnt/my\\040nas nfs4 rw 0 0\n/dev/sdb1 /mnt/my\\040nas/usb ext4 rw 0 0\n"
MACOS = (
    "/dev/disk3s1s1 on / (apfs, sealed, local)\n//me@nas/x on /mnt/my nas (smbfs, nodev, mounted by me)\n"
    "/dev/disk4 on /mnt/my nas/usb (apfs, local)\n"
)


@pytest.mark.parametrize(("system", "kind"), [("linux", "nfs4"), ("darwin", "smbfs")])
def test_the_innermost_mount_decides(system, kind, monkeypatch):
    monkeypatch.setattr(location, "sys", SimpleNamespace(platform=system))
    monkeypatch.setattr(location, "Path", lambda _: SimpleNamespace(read_text=lambda **_: LINUX))
    monkeypatch.setattr(location.subprocess, "check_output", lambda *_, **__: MACOS)
    homes = ("/mnt/my nas/home", "/mnt/my nas/usb/home", "/mnt/my nas2")
    assert [location.network_file_system(PurePosixPath(each)) for each in homes] == [kind, "", ""]


def test_a_windows_share_is_remote():
    homes = (r"\\nas\share\home", r"\\?\UNC\nas\share\home", r"C:\home", r"\\?\C:\home")
    assert [bool(location.network_file_system(PureWindowsPath(each))) for each in homes] == [True, True, False, False]


@pytest.mark.parametrize("folder", ["Dropbox", "OneDrive - Work", "Library/Mobile Documents", "My Drive", "marked"])
def test_synced_folders_are_recognized(folder, tmp_path):
    (tmp_path / "marked" / ".stfolder").mkdir(parents=True)
    assert "synced folder" in location.location_risk(tmp_path / folder / "apps" / "home")
    assert location.location_risk(tmp_path / "Dropboxes" / "home") == ""


async def test_opening_a_node_and_doctor_warn(tmp_path, caplog):
    async with Node(tmp_path / "Dropbox" / "home", config=loopback()) as node:
        (finding,) = (await node.doctor(checks=["home"])).findings
    assert (finding.verdict, "synced folder" in finding.found) == ("warn", True)
    assert "unsafe-home" in caplog.text
