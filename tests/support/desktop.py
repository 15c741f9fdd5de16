"""A user's desktop in a test folder: its menu, a stand-in for the browser, and the node that the menu starts."""

import os
import shlex
import signal
import subprocess
from contextlib import suppress

from meshnode.cli.main import main
from meshnode.home.directory import Home
from meshnode.home.lock import is_free, live_holder
from support.command import environment
from support.waiting import wait_until

_FOLDERS = ("XDG_CONFIG_HOME", "XDG_DATA_HOME", "APPDATA", "LOCALAPPDATA")


def user_environment(folder):
    """Return the variables that put all of a user's files into a folder."""
    return {"HOME": str(folder), "USERPROFILE": str(folder)} | dict.fromkeys(_FOLDERS, "")


class Desktop:
    """A Linux desktop whose `systemctl` accepts a unit, but cannot start it. The node stays on loopback."""

    def __init__(self, folder, name, home=".local/share/meshnode"):
        self.user, self._tools = folder / name, folder / f"{name}-tools"
        self.home, self.log, self._opened = self.user / home, self._tools / "log", self._tools / "opened"
        self.home.mkdir(0o700, parents=True)
        self._lock = Home(self.home).lock_path
        self.config = self.home / "config.toml"
        self.config.write_text(f'name = "{name}"\nlisten = "127.0.0.1"\nmdns_enabled = false\n')
        self._tools.mkdir()
        self.tool("systemctl", '[ "$2" != start ]')
        self.tool("browser", f'printf "%s\\n" "$*" >> {shlex.quote(str(self._opened))}')
        path = f"{self._tools}{os.pathsep}{os.environ['PATH']}"
        self.variables = user_environment(self.user) | {"PATH": path, "BROWSER": str(self._tools / "browser")}

    def __enter__(self):
        return self

    def __exit__(self, *_error):
        self.stop()

    def tool(self, name, script):
        (self._tools / name).write_text(f"#!/bin/sh\n{script}\n")
        (self._tools / name).chmod(0o700)

    def use_real_systemctl(self, runtime_folder):
        """Have `systemctl` reach the manager with this runtime folder, and never the developer's own."""
        (self._tools / "systemctl").unlink()
        bus = f"unix:path={runtime_folder}/bus"
        self.variables |= {"XDG_RUNTIME_DIR": runtime_folder, "DBUS_SESSION_BUS_ADDRESS": bus}
        # systemd takes an empty value for the root folder.
        self.variables |= {"XDG_CONFIG_HOME": f"{self.user}/.config", "XDG_DATA_HOME": f"{self.user}/.local/share"}

    def run(self, *words):
        """Run a command as in the user's terminal, and return its output."""
        return subprocess.check_output(words, env=environment(self.variables), text=True)

    def install(self, monkeypatch, *options):
        with monkeypatch.context() as patch:
            for name, value in self.variables.items():
                patch.setenv(name, value)
            assert main(["--home", str(self.home), "service", "install", "--no-start", *options]) == 0

    @property
    def entry(self):
        (entry,) = self.user.glob(".local/share/applications/*.desktop")
        return entry

    def launch(self):
        """Choose the menu entry with GLib's launcher. Return the arguments that the browser then gets."""
        self._opened.write_text("")
        with self.log.open("a") as log:
            subprocess.run(
                ["gio", "launch", self.entry], env=environment(self.variables), stdout=log, stderr=log, check=True
            )
        wait_until(self._opened.read_text)
        return self._opened.read_text().strip()

    @property
    def pid(self):
        holder = live_holder(self._lock)
        return holder and holder.pid

    def stop(self):
        if pid := self.pid:
            with suppress(ProcessLookupError):
                os.kill(pid, signal.SIGTERM)
            wait_until(lambda: is_free(self._lock))
