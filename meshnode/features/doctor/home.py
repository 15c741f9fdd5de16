"""Checks of the home folder, its permissions and its configuration file (profile §3). No key is read."""

from __future__ import annotations

import os
import stat
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path

from meshnode.api.views.doctor import FindingView
from meshnode.errors import ConfigError
from meshnode.features.doctor.context import DiagnosticContext
from meshnode.features.doctor.findings import failed, or_passed, passed, warned
from meshnode.home import location
from meshnode.home.config_file import load_config
from meshnode.home.directory import IMPORT, JOINING, Home

SEE_HOME = "fix the file permissions (see the `home` check)"
UNLOCK_ADVICE = "run doctor in a terminal, or supply the passphrase with `--passphrase-fd N`"
OTHERS = 0o077  # permission bits of group and others


@dataclass(frozen=True, slots=True)
class FileFacts:
    path: str
    mode: int
    owner: int
    readable: bool = True  # by the current user
    key: bool = False  # it holds a private key


@dataclass(frozen=True, slots=True)
class HomeFacts:
    path: str
    folder: FileFacts | None  # None if the path does not exist
    error: str = ""  # why the folder cannot be listed
    is_folder: bool = True
    founded: bool = True  # it contains a node
    unfinished_setup: str = ""  # the interrupted setup step, if any: `joining`, `import` or `founding`
    user: int = 0  # the effective user id
    has_modes: bool = True  # whether this system has modes and owners
    files: tuple[FileFacts, ...] = ()
    risk: str = ""  # why its location is unsafe


def check_home(context: DiagnosticContext) -> list[FindingView]:
    return evaluate_home(_probe_home(context))


def _probe_home(context: DiagnosticContext) -> HomeFacts:
    home, path = context.home, str(context.home.path)
    try:
        if not home.path.is_file():
            os.listdir(home.path)  # only to find out whether that is permitted
    except (FileNotFoundError, NotADirectoryError):
        pass
    except OSError as error:
        return HomeFacts(path, None, error=error.strerror or str(error))
    folder = _file_facts(home.path)
    if folder is None:
        return HomeFacts(path, None)
    if not home.path.is_dir():
        return HomeFacts(path, folder, is_folder=False)
    keys = (home.site_key_path, home.recovery_key_path, home.renewed_key_path)
    others = (home.config_path, home.incarnation_path, home.token_path, *_database_files(home))
    files = [_file_facts(each, key=True) for each in keys] + [_file_facts(each) for each in others]
    return HomeFacts(
        path,
        folder,
        founded=home.founded,
        unfinished_setup=_unfinished_setup(home),
        user=os.geteuid() if hasattr(os, "geteuid") else 0,
        has_modes=os.name == "posix",
        files=tuple(file for file in files if file is not None),
        risk=location.location_risk(home.path),
    )


def _database_files(home: Home) -> tuple[Path, ...]:
    """Return the database's files, unless an application owns them and chooses their mode."""
    if home.config.database:
        return ()
    path = home.database_path
    return (path, path.with_name(path.name + "-wal"))


def _unfinished_setup(home: Home) -> str:
    """Return which setup of the home was interrupted, according to its marker file, or "" if none was."""
    try:
        step = home.unfinished_path.read_bytes()
    except OSError:
        return ""
    return "joining" if step == JOINING else "import" if step == IMPORT else "founding"


def _file_facts(path: Path, *, key: bool = False) -> FileFacts | None:
    """Return a file's mode and owner, or None if it is missing or inaccessible. `key` marks a private key file."""
    try:
        found = path.stat()
    except OSError:
        return None
    return FileFacts(str(path), stat.S_IMODE(found.st_mode), found.st_uid, os.access(path, os.R_OK), key)


def is_unreadable(path: Path) -> bool:
    """Return whether the file exists but this user may not read it."""
    return path.exists() and not os.access(path, os.R_OK)


def evaluate_home(facts: HomeFacts) -> list[FindingView]:
    """Check that the home contains a node and that other users cannot read its keys."""
    if facts.error:
        todo = "run meshnode as the user who owns the folder, or choose another --home"
        return [failed("home", f"cannot list {facts.path}: {facts.error}", todo)]
    if facts.folder is None:
        todo = "create a mesh with `meshnode init`, or join one with `meshnode join INVITE`"
        return [failed("home", f"there is no node in {facts.path}", todo)]
    if not facts.is_folder:
        return [failed("home", f"{facts.path} is not a folder", "choose another --home, or move that file away")]
    findings = list(_permission_problems(facts))
    # The home's location is unsafe for a database.
    if facts.risk:
        findings.append(warned("home", facts.risk, location.ADVICE))
    if facts.unfinished_setup:
        findings.append(
            failed("home", f"the setup of {facts.path} was not finished", _RESUME_ADVICE[facts.unfinished_setup])
        )
    elif not facts.founded:
        todo = "create one with `meshnode init` or `meshnode join INVITE`, or run `meshnode restore FILE`"
        findings.append(failed("home", f"there is no node in {facts.path}", todo))
    return or_passed("home", findings, f"{facts.path}, accessible only to its owner" if facts.has_modes else facts.path)


_RESUME_ADVICE = {
    "joining": "run `meshnode join INVITE` again, or create a new mesh with `meshnode init`",
    "import": "run `meshnode identity import FILE` again",
    "founding": "run `meshnode init` again",
}


def _permission_problems(facts: HomeFacts) -> Iterator[FindingView]:
    """Report wrong owners, and access by other users. Windows has no such modes, so nothing is checked there."""
    folder = facts.folder
    if folder is None or not facts.has_modes:
        return
    if folder.mode & OTHERS:
        yield failed(
            "home", f"other users can access {folder.path} (mode {folder.mode:04o})", f"`chmod 700 {folder.path}`"
        )
    if folder.owner != facts.user:
        who = f"{folder.path} belongs to user {folder.owner}, but meshnode is running as user {facts.user}"
        todo = "run meshnode as that user, who may be unable to read files written by another"
        if facts.user != 0:  # root can read the files anyway, so it only gets a warning
            yield failed("home", who, todo)
            return  # further access errors have the same cause
        yield warned("home", who, todo)
    for file in facts.files:
        if file.owner != folder.owner:
            todo = f"`chown {folder.owner} {file.path}`"
            yield failed("home", f"{file.path} belongs to user {file.owner}, and the home to {folder.owner}", todo)
        elif not file.readable:
            yield failed("home", f"{file.path} cannot be read", f"`chmod 600 {file.path}`")
        if file.mode & OTHERS:
            what = f"{file.path} can be read by others (mode {file.mode:04o})"
            todo = f"`chmod 600 {file.path}`"
            if file.key:
                yield failed("home", what, f"{todo}; if the key may have been copied, revoke it with `meshnode retire`")
            else:
                yield warned("home", what, todo)


def check_config(context: DiagnosticContext) -> list[FindingView]:
    """Validate the file on disk, which may differ from what a running node loaded."""
    path = context.home.config_path
    try:
        load_config(path)
    except ConfigError as error:
        todo = f"fix the lines of {path} that `meshnode config check` lists; deleting it loses the name and port"
        return [failed("config", str(error), SEE_HOME if is_unreadable(path) else todo)]
    if path.exists():
        return passed("config", f"{path} is valid")
    now = "after the next restart" if context.running else "as a result"
    found = f"{path} is missing; {now} every setting has its default, including `port` and `name`"
    return [warned("config", found, "restore it from a backup, or run `meshnode config set SETTING VALUE`")]
