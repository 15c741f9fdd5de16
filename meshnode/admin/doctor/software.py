"""Checks for missing, untested or unsafe software versions."""

import asyncio
import sqlite3
import sys
from collections.abc import Iterator
from contextlib import closing, suppress
from dataclasses import dataclass
from importlib import metadata

from meshnode import __version__
from meshnode.admin.doctor.context import DiagnosticContext, failed, or_passed, warned
from meshnode.api.views.doctor import FindingView
from meshnode.errors import MeshError
from meshnode.home.database_file import adopted_paths
from meshnode.store.sqlite.connection import UPGRADE_SQLITE, WAL_RESET_ADVICE, has_wal_reset_fix, version_problem
from meshnode.store.sqlite.id_maps import TableNumbers

TESTED = ((3, 14), (3, 15))  # oldest and newest tested Python
PACKAGES = ("aioquic", "zeroconf", "PyNaCl", "cryptography", "cbor2", "blake3", "pycose", "starlette", "uvicorn")
_OTHER_TABLES = (
    "SELECT name FROM sqlite_master WHERE type = 'table' AND name NOT GLOB 'meshnode_*' AND name NOT GLOB 'sqlite_*'"
)


@dataclass(frozen=True, slots=True)
class VersionFacts:
    python: tuple[int, int, int]
    sqlite: tuple[int, int, int]
    meshnode: str
    packages: tuple[tuple[str, str], ...] = ()  # (name, version); the version is empty for a missing package
    shared: bool = False  # an application may also write to the database


async def check_versions(context: DiagnosticContext) -> list[FindingView]:
    return evaluate_versions(await probe_versions(context))


async def probe_versions(context: DiagnosticContext) -> VersionFacts:
    # An encrypted database uses SQLCipher's copy of SQLite.
    sqlite = sqlite3 if context.file is None else context.file.sqlite
    return VersionFacts(
        sys.version_info[:3],
        sqlite.sqlite_version_info,
        __version__,
        await asyncio.to_thread(lambda: tuple((name, _version(name)) for name in PACKAGES)),
        # Whether an application may write to one of the node's databases, which exposes it to the WAL-reset bug.
        bool(context.config.database) or await asyncio.to_thread(_has_other_writer, context),
    )


def _has_other_writer(context: DiagnosticContext) -> bool:
    """Return whether a file is adopted, or the node's database has a table that an application writes itself."""
    with suppress(MeshError, OSError):  # the `database` check reports it
        if adopted_paths(context.home):
            return True
        if context.founded:
            with closing(context.database().reader()) as reader, reader.snapshot() as tx:
                replicated = {entry.text for entry in TableNumbers().known(tx)}
                return any(name not in replicated for (name,) in tx.execute(_OTHER_TABLES).fetchall())
    return False


def _version(name: str) -> str:
    try:
        return metadata.version(name)
    except metadata.PackageNotFoundError:
        return ""


def evaluate_versions(facts: VersionFacts) -> list[FindingView]:
    packages = ", ".join(f"{name} {version}" for name, version in facts.packages if version)
    bug_note = "" if has_wal_reset_fix(facts.sqlite) else " (has the WAL-reset bug, harmless with a single writer)"
    summary = f"Python {_text(facts.python)}, SQLite {_text(facts.sqlite)}{bug_note}, {packages}"
    return or_passed("versions", _versions(facts), f"meshnode {facts.meshnode}, {summary}")


def _versions(facts: VersionFacts) -> Iterator[FindingView]:
    for name, installed in facts.packages:
        if not installed:
            yield failed("versions", f"the package {name} is missing", "reinstall with `pip install meshnode`")
    if not TESTED[0] <= facts.python[:2] <= TESTED[1]:
        first, last = _text(TESTED[0]), _text(TESTED[1])
        found = f"meshnode is not tested on Python {_text(facts.python)}"
        yield warned("versions", found, f"use Python {first} to {last}")
    if problem := version_problem(facts.sqlite):
        yield failed("versions", problem, UPGRADE_SQLITE)
    elif facts.shared and not has_wal_reset_fix(facts.sqlite):
        found = (
            f"an application shares a database, and the WAL-reset bug in SQLite {_text(facts.sqlite)} can corrupt "
            "it when two programs write at once"
        )
        yield warned("versions", found, WAL_RESET_ADVICE)


def _text(version: tuple[int, ...]) -> str:
    return ".".join(map(str, version))
