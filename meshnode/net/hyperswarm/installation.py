"""Find Node.js and npm's `hyperswarm` package, without running either."""

import json
import os
import re
import shutil
from contextlib import suppress
from pathlib import Path

import platformdirs

from meshnode.errors import TransportError
from meshnode.model.problems import Problem, as_problem

MAJOR_VERSION = 4
_HOMEBREW = ("/opt/homebrew/bin/node", "/usr/local/bin/node", "/home/linuxbrew/.linuxbrew/bin/node")

# The command that installs Node.js and npm, by package manager. That of apt is too old for the package.
_INSTALL_NODE = {
    "brew": "brew install node",
    "winget": "winget install OpenJS.NodeJS.LTS",
    "dnf": "sudo dnf install nodejs npm",
    "pacman": "sudo pacman -S nodejs npm",
}


def locate() -> tuple[str, Path]:
    """Return the Node.js program and the package's folder. Raises TransportError with the command to install them."""
    prefix = platformdirs.user_data_path("meshnode-hyperswarm", appauthor=False)
    folders = [*os.environ.get("NODE_PATH", "").split(os.pathsep), str(prefix / "node_modules")]
    candidates = (Path(folder, "hyperswarm").absolute() for folder in folders if folder)
    package = next((each for each in candidates if _is_supported(each)), None)
    install_package = f'`npm install --prefix "{prefix}" hyperswarm@{MAJOR_VERSION}`'
    node = _find_node()
    if node is None:
        commands = (f"run `{command}`" for manager, command in _INSTALL_NODE.items() if shutil.which(manager))
        then = "" if package else f", then run {install_package}"
        advice = next(commands, "install version 26 or later from nodejs.org") + then
        raise TransportError(Problem("no-node-js", "Node.js is not on PATH", detail=advice))
    if package is None:
        text = f"the npm package hyperswarm {MAJOR_VERSION} is not installed"
        raise TransportError(Problem("no-hyperswarm", text, detail=f"run {install_package}"))
    return node, package


def missing_software() -> Problem | None:
    """Return what must be installed and how, or None."""
    try:
        locate()
    except TransportError as error:
        return as_problem(error)
    return None


def service_environment() -> tuple[tuple[str, str], ...]:
    """Return the variables with which a service finds what `locate` finds in this shell. Raises as `locate` does."""
    node, package = locate()
    # A version manager may link the folder for one shell only. A link to the program itself survives upgrades.
    return ("NODE", str(Path(node).parent.resolve() / Path(node).name)), ("NODE_PATH", str(package.parent))


def _find_node() -> str | None:
    """Look in Homebrew and nvm too, because services and desktop applications do not get the shell's PATH."""
    nvm = Path(os.environ.get("NVM_DIR") or os.path.expanduser("~/.nvm"))
    versions = map(str, nvm.glob("versions/node/*/bin/node"))
    newest_first = sorted(versions, key=lambda path: [int(number) for number in re.findall(r"\d+", path)], reverse=True)
    candidates = (os.environ.get("NODE", "node"), "node", *newest_first, *_HOMEBREW)
    return next(filter(None, map(shutil.which, candidates)), None)


def _is_supported(package: Path) -> bool:
    with suppress(OSError, ValueError, LookupError, TypeError):
        return str(json.loads((package / "package.json").read_bytes())["version"]).startswith(f"{MAJOR_VERSION}.")
    return False
