"""Project rules that no linter checks: docstrings, global state, private names and local paths."""

import ast
import re
from pathlib import Path

import pytest

pytestmark = pytest.mark.slow

ROOT = Path(__file__).parents[2]
MODULES = sorted((ROOT / "meshnode").rglob("*.py"))
PRIVATE_MODULE = ROOT / "meshnode" / "net" / "quic" / "aioquic_private.py"
ALLOWED = re.compile("__|hiddenimports$")  # PyInstaller reads `hiddenimports` from a hook
# An application's `setup` and key belong to a file, not to a node, and no code may open that file without them.
PROCESS_WIDE = ["application_setup.py:_by_path", "file_keys.py:_by_path"]
TEXT_SUFFIXES = {".py", ".md", ".toml", ".txt", ""}
LOCAL_PATH = re.compile(rf"(?<![\w./~-]){re.escape(ROOT.as_posix())}/")  # wherever this checkout is


@pytest.fixture(scope="module")
def trees() -> list[tuple[Path, ast.Module]]:
    return [(module, ast.parse(module.read_text(encoding="utf-8"))) for module in MODULES]


def test_every_module_starts_with_a_docstring(trees) -> None:
    silent = [module for module, tree in trees if not (ast.get_docstring(tree) or "").strip()]
    late = [module for module in MODULES if not module.read_text(encoding="utf-8").startswith('"""')]
    assert (silent, late) == ([], [])


def test_no_module_has_mutable_global_state(trees) -> None:
    """Mutable module-level values must be upper-case constants, and `global` is not allowed."""
    kept = []
    for module, tree in trees:
        for node in tree.body:
            targets = node.targets if isinstance(node, ast.Assign) else [getattr(node, "target", None)]
            value = getattr(node, "value", None)
            if isinstance(value, ast.List | ast.Dict | ast.Set | ast.ListComp | ast.DictComp):
                names = [target.id for target in targets if isinstance(target, ast.Name)]
                kept += [f"{module.name}:{name}" for name in names if not (name.isupper() or ALLOWED.match(name))]
        kept += [f"{module.name}: global" for node in ast.walk(tree) if isinstance(node, ast.Global)]
    assert kept == PROCESS_WIDE


def test_private_names_of_aioquic_stay_in_one_module(trees) -> None:
    found = []
    for module, tree in trees:
        text = module.read_text(encoding="utf-8")
        if module == PRIVATE_MODULE or "aioquic" not in text:
            continue
        ours = set(re.findall(r"(?:self\.|def )(_\w+)", text))
        for node in ast.walk(tree):
            if isinstance(node, ast.Attribute) and re.fullmatch(r"_[a-z]\w*", node.attr):
                owner = ast.unparse(node.value)
                if owner not in ("self", "cls") and node.attr not in ours:
                    found.append(f"{module.name}:{node.lineno} {owner}.{node.attr}")
            if isinstance(node, ast.ImportFrom) and (node.module or "").startswith("aioquic"):
                found += [f"{module.name}: {name.name}" for name in node.names if name.name.startswith("_")]
    assert found == []


@pytest.mark.parametrize("folder", ["meshnode", "tests", "certs", "examples", "docs", ".ci", ".github", "."])
def test_no_file_mentions_the_path_of_the_checkout(folder: str) -> None:
    files = (ROOT / folder).iterdir() if folder == "." else (ROOT / folder).rglob("*")
    foreign = [
        str(file)
        for file in files
        if file.is_file()
        and file.suffix in TEXT_SUFFIXES
        and file != ROOT / ".git"  # in a git worktree, .git is a file
        and LOCAL_PATH.search(file.read_text(encoding="utf-8", errors="replace"))
    ]
    assert foreign == []


def test_sql_uses_no_numbered_placeholders() -> None:
    """sqlite3 refuses `?1` with a sequence of values."""
    numbered = [module for module in MODULES if re.search(r"[ (,=]\?[0-9]", module.read_text(encoding="utf-8"))]
    assert numbered == []


def test_no_assertion_does_work_that_optimized_python_would_skip(trees) -> None:
    checks = ((module, node) for module, tree in trees for node in ast.walk(tree) if isinstance(node, ast.Assert))
    effects = ast.Await | ast.NamedExpr
    assert [module.name for module, node in checks if any(isinstance(each, effects) for each in ast.walk(node))] == []
