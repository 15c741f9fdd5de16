"""Compare meshnode with the alternatives in one run, and print install hints for those that are missing.

    python -m tests.bench.alternatives [--python PROGRAM] [--node PROGRAM] [--npm FOLDER] [--only NAME] [--json]
                                       [--rounds 5] [--release CHECKOUT]

The workload is 10,000 changes to rows with five columns (114 bytes of values), then 200 live writes. `--python` is an
interpreter with meshnode and the Python peers installed, `--npm` the folder containing `node_modules`, and `--node`
Node.js 26. Read the figures with the last column, which states what each system signs and what it has persisted
when it counts a change.

The systems take turns, and each figure is the median of the rounds. `--release` adds the meshnode in another checkout.
"""

import argparse
import json
import os
import shutil
import subprocess
import sys
import tempfile
from collections.abc import Sequence
from dataclasses import asdict, dataclass, replace
from pathlib import Path
from statistics import median

from tests.bench.alternatives.driving import Result, run

ROOT = Path(__file__).parents[3]
SCRIPTS = "meshnode-alternatives"  # next to `node_modules`, because Node resolves packages relative to the script


@dataclass(frozen=True, slots=True)
class Alternative:
    """A system under comparison: its dependencies, how to install them, and how it differs."""

    script: str
    modules: tuple[str, ...]
    packages: tuple[str, ...]
    note: str
    settings: tuple[tuple[str, str], ...] = ()
    checkout: Path = ROOT

    @property
    def scripts(self) -> Path:
        """The folder that holds the script."""
        return self.checkout / "tests" / "bench" / "alternatives"

    @property
    def environment(self) -> dict[str, str]:
        """The environment in which the script finds its checkout's modules."""
        path = os.pathsep.join((str(self.scripts), str(self.checkout)))
        return {**os.environ, "PYTHONPATH": path, **dict(self.settings)}

    @property
    def in_node(self) -> bool:
        """Whether the peer is a Node script."""
        return self.script.endswith(".mjs")


def _npm(script: str, note: str, *packages: str, **settings: str) -> Alternative:
    return Alternative(script, packages, packages, note, tuple(settings.items()))


ALTERNATIVES = {
    "meshnode": Alternative("peer_meshnode.py", ("meshnode",), (".",), "each change signed; fsync before the ack"),
    "libp2p": Alternative(
        "peer_libp2p.py",
        ("meshnode", "libp2p"),
        ("libp2p", "."),
        "the same events and engine on one TCP stream, apply in line; fsync before the ack",
    ),
    "loro": Alternative("peer_loro.py", ("loro",), ("loro",), "unsigned; file without fsync; plain TCP"),
    "pycrdt": Alternative(
        "peer_pycrdt.py",
        ("pycrdt", "pycrdt.store", "pycrdt.websocket", "websockets"),
        ("pycrdt", "pycrdt-store", "pycrdt-websocket", "websockets"),
        "unsigned; merged state; SQLite with fsync by update",
    ),
    "hyperbee": _npm(
        "peer_hyperbee.mjs", "signed log of one writer; no fsync", "hyperbee", "corestore", "hypercore", BATCH="500"
    ),
    "autobase": _npm(
        "peer_autobase.mjs", "signed logs of many writers; no fsync", "autobase", "corestore", "hyperbee", BATCH="500"
    ),
    "automerge": _npm(
        "peer_automerge.mjs", "unsigned; files without fsync", "@automerge/automerge-repo",
        "@automerge/automerge-repo-network-websocket", "@automerge/automerge-repo-storage-nodefs", "ws",
        BATCH="500", STR="raw",
    ),
    "orbitdb": _npm(
        "peer_orbitdb.mjs", "each change signed; one by one, no fsync", "@orbitdb/core", "helia", "libp2p",
        "blockstore-level", "@libp2p/gossipsub", "@libp2p/identify", "@libp2p/tcp", "@chainsafe/libp2p-noise",
        "@chainsafe/libp2p-yamux", "@multiformats/multiaddr",
    ),
}  # fmt: skip


def missing(each: Alternative, python: str, node: str | None, npm: Path | None) -> str | None:
    """Return the command that installs missing dependencies, or None if there are none."""
    if each.in_node:
        have = npm is not None and all((npm / "node_modules" / name).is_dir() for name in each.modules)
        if have and node is not None:
            return None
        folder = npm or Path("FOLDER")
        return (
            f"npm install --prefix {folder} {' '.join(each.packages)}, and --npm {folder}, --node PROGRAM (22 or later)"
        )
    imports = f"import {', '.join(each.modules)}"
    found = subprocess.run([python, "-c", imports], capture_output=True, env=each.environment, check=False)
    # Install separately: libp2p requires an older zeroconf than meshnode, but does not use it here.
    return None if found.returncode == 0 else "; ".join(f"{python} -m pip install {name}" for name in each.packages)


def measured(each: Alternative, options: argparse.Namespace, folder: Path) -> Result:
    """Run one system in its own folder."""
    command = [options.python, str(each.scripts / each.script)]
    if each.in_node:
        scripts = options.npm / SCRIPTS
        scripts.mkdir(exist_ok=True)
        for script in each.scripts.glob("*.mjs"):
            shutil.copy(script, scripts)
        command = [options.node, str(scripts / each.script)]
    numbers = {"N": str(options.changes), "LIVE": str(options.live)}
    return run(command, folder, {**each.environment, **numbers}, options.changes)


def _row(name: str, each: Alternative, options: argparse.Namespace) -> dict[str, object]:
    lacks = missing(each, options.python, options.node, options.npm)
    if lacks is not None:
        return {"peer": name, "note": f"not installed: {lacks}"}
    print(f"{name} …", file=sys.stderr, flush=True)
    with tempfile.TemporaryDirectory(dir=options.dir, ignore_cleanup_errors=True) as folder:
        try:
            return {"peer": name, **asdict(measured(each, options, Path(folder))), "note": each.note}
        except (TimeoutError, EOFError) as error:
            said = (Path(folder) / "stderr.txt").read_text(errors="replace").strip().splitlines()
            return {"peer": name, "note": f"failed: {error}: {said[-1] if said else 'it said nothing'}"}


def _summary(rounds: Sequence[dict[str, object]]) -> dict[str, object]:
    """Return the median of each figure, or the first round that has none."""
    failed = next((row for row in rounds if "author_per_s" not in row), None)
    return failed or {
        name: median(row[name] for row in rounds) if isinstance(value, float) else value
        for name, value in rounds[0].items()
    }


def _print(rows: Sequence[dict[str, object]]) -> None:
    names = {
        "peer": "peer", "author_per_s": "author/s", "current_per_s": "current/s", "catch_up_per_s": "catch-up/s",
        "live_median_ms": "live ms", "live_p99_ms": "99 % ms", "peak_mb": "peak MB", "bytes_per_change": "bytes each",
        "note": "what it is",
    }  # fmt: skip
    cells = [list(names.values())]
    for row in rows:
        found = (row.get(name, "") for name in names)
        cells.append(
            [f"{each:,.{0 if each >= 100 else 1}f}" if isinstance(each, float) else str(each) for each in found]
        )
    widths = [max(len(line[at]) for line in cells) for at in range(len(names))]
    for line in cells:
        print("  ".join(f"{text:{width}}" for text, width in zip(line, widths, strict=True)).rstrip())


def main() -> None:
    """Run the installed systems and print the results."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--python", default=sys.executable)
    parser.add_argument("--node", default=shutil.which("node"))
    parser.add_argument("--npm", type=Path)
    parser.add_argument("--only", action="append", choices=list(ALTERNATIVES))
    parser.add_argument("--changes", type=int, default=10_000)
    parser.add_argument("--live", type=int, default=200)
    parser.add_argument("--rounds", type=int, default=1)
    parser.add_argument("--release", type=Path)
    parser.add_argument("--dir", type=Path)
    parser.add_argument("--json", action="store_true")
    options = parser.parse_args()
    options.npm = None if options.npm is None else options.npm.absolute()
    systems = {name: each for name, each in ALTERNATIVES.items() if name in (options.only or ALTERNATIVES)}
    if options.release is not None:
        systems["release"] = replace(ALTERNATIVES["meshnode"], checkout=options.release.absolute())
    rounds = [[_row(name, each, options) for name, each in systems.items()] for _ in range(options.rounds)]
    rows = [_summary(each) for each in zip(*rounds, strict=True)]
    print(json.dumps(rows)) if options.json else _print(rows)


if __name__ == "__main__":
    main()
