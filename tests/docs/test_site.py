"""The manual builds as a site, with navigation and search, and without anything from another host."""

import json
import re
import subprocess
import sys

import pytest
from support.manual import ROOT

pytestmark = [pytest.mark.slow, pytest.mark.needs("mkdocs")]


def test_site_builds_strictly_and_is_self_contained(tmp_path):
    command = [sys.executable, "-m", "mkdocs", "build", "--strict", "-f", ROOT / "docs/site/mkdocs.yml", "-d", tmp_path]
    built = subprocess.run(command, capture_output=True, text=True)
    assert built.returncode == 0, built.stderr  # a broken link or anchor, or a page that no index lists

    pages = {path.relative_to(tmp_path).as_posix(): path.read_text("utf-8") for path in tmp_path.rglob("*.html")}
    assert {"index.html", "reference/cli.html", "internals/protocol.html", "examples/ledger.html"} <= set(pages)
    index = json.loads((tmp_path / "search/search_index.json").read_bytes())
    assert {entry["location"].partition("#")[0] for entry in index["docs"]} == set(pages) - {"404.html"}

    foreign = re.compile(r"""<(?!a )\w+ [^>]*\b(?:src|href)=["']?((?:\w+:)?//[^"' >]*)""")
    assert {url for html in pages.values() for url in foreign.findall(html)} == set()
    unrendered = re.compile(r"<p>\| |\]\([\w./#-]+\)|```|\n *- \w")  # a table, link, code block or list left as text
    prose = {name: re.sub(r"(?s)<code.*?</code>", "", html) for name, html in pages.items()}
    assert {name: found for name, html in prose.items() if (found := unrendered.findall(html))} == {}
