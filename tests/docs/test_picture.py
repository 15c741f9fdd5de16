"""The demo image in the manual matches the output of `meshnode demo`."""

import subprocess
import sys
from pathlib import Path
from xml.etree import ElementTree

import pytest

pytestmark = pytest.mark.slow

ROOT = Path(__file__).parents[2]


def test_the_demo_output_matches_its_picture(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.syspath_prepend(ROOT / "tests" / "docs")
    import picture

    drawn = tmp_path / "demo.svg"
    subprocess.run([sys.executable, picture.__file__, str(drawn)], check=True)
    assert picture.words(drawn.read_text(encoding="utf-8")) == picture.words(
        kept := picture.PICTURE.read_text(encoding="utf-8")
    )
    assert "(images/demo.svg)" in (ROOT / "docs" / "getting-started.md").read_text(encoding="utf-8")
    assert "url(http" not in kept
    assert "href" not in kept
    assert ElementTree.fromstring(kept).tag == "{http://www.w3.org/2000/svg}svg"
