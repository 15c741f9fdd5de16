"""The public API is documented, and mypy --strict accepts the examples and rejects incorrect uses."""

import inspect
import re
from pathlib import Path

import pytest
from mypy import api

import meshnode

pytestmark = pytest.mark.slow

ROOT = Path(__file__).parents[2]
USES = ROOT / "tests" / "typing" / "uses.py"


def test_mypy_reports_exactly_the_expected_errors() -> None:
    """Reuse the cache of the earlier mypy run, so that only these files are analysed."""
    told, errors, _ = api.run(
        [
            "--config-file",
            str(ROOT / "pyproject.toml"),
            "--cache-dir",
            str(ROOT / ".mypy_cache"),
            "--hide-error-context",
            "--no-error-summary",
            str(ROOT / "examples"),
            str(USES),
        ]
    )
    assert errors == ""
    found = re.findall(r"^(.*?):(\d+): error: .*\[([a-z-]+)\]$", told, re.MULTILINE)
    assert len(found) == told.count(" error: "), told
    lines = USES.read_text(encoding="utf-8").splitlines()
    wanted = [(number, line.rpartition("# error: ")[2]) for number, line in enumerate(lines, 1) if "# error: " in line]
    assert [(int(number), code) for _, number, code in found] == wanted, told
    assert {Path(path).name for path, _, _ in found} == {"uses.py"}
    assert len(wanted) > 10


def test_every_public_name_has_a_docstring() -> None:
    silent = []
    for name in meshnode.__all__:
        value = getattr(meshnode, name)
        silent += [] if inspect.getdoc(value) else [name]
        if inspect.isclass(value) and not issubclass(value, dict):
            members = {each: inspect.getattr_static(value, each) for each in dir(value) if not each.startswith("_")}
            silent += [
                f"{name}.{each}"
                for each, member in members.items()
                if (callable(member) or isinstance(member, property | classmethod))
                and str(getattr(getattr(value, each), "__module__", "meshnode")).startswith("meshnode")
                and not inspect.getdoc(member)
            ]
    assert silent == []
