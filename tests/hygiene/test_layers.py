"""Every module has an import layer, and a command loads few modules at startup. `lint-imports` checks the layers."""

import subprocess
import sys
import tomllib
from pathlib import Path

import pytest

ROOT = Path(__file__).parents[2]
HEAVY = ("aioquic", "cryptography", "cbor2", "pycose", "rich", "segno", "starlette", "uvicorn", "zeroconf", "sqlite3")


def imported_with(module: str) -> set[str]:
    code = f"import sys, {module}; print(*{{name.partition('.')[0] for name in sys.modules}})"
    return set(subprocess.run([sys.executable, "-c", code], check=True, capture_output=True, text=True).stdout.split())


@pytest.mark.parametrize(
    "module", ["meshnode", "meshnode.cli.main", "meshnode.cli.connect", "meshnode.cli.commands.rows"]
)
def test_command_startup_imports_nothing_heavy(module: str) -> None:
    assert not set(HEAVY) & imported_with(module)


def test_offline_commands_import_no_network_code() -> None:
    assert not {"aioquic", "cryptography", "rich", "starlette", "zeroconf"} & imported_with("meshnode.node.local")


def test_every_module_belongs_to_a_layer() -> None:
    config = tomllib.loads((ROOT / ".ci/import-contracts.toml").read_text(encoding="utf-8"))
    layers = [*config["tool"]["importlinter"]["contracts"][0]["layers"], "meshnode._pyinstaller"]
    prefixes = tuple(f"{layer}." for layer in layers)
    files = [".".join(path.relative_to(ROOT).parts) for path in (ROOT / "meshnode").rglob("[!_]*.py")]
    assert [file for file in files if not file.startswith(prefixes)] == []
