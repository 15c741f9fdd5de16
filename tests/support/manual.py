"""Read the project's Markdown pages. Page names are relative to the repository root."""

import re
from pathlib import Path

ROOT = Path(__file__).parents[2]


def read(page):
    return (ROOT / page).read_text(encoding="utf-8")


def blocks(page, language, containing=""):
    """Return the page's fenced code blocks in one language. There must be at least one."""
    found = [code for code in re.findall(rf"```{language}\n(.*?)```", read(page), re.DOTALL) if containing in code]
    assert found, f"{page} has no {language} block containing {containing!r}"
    return found


def prose(page):
    """Return the page without its fenced code blocks."""
    return re.sub(r"```.*?```", "", read(page), flags=re.DOTALL)


def anchors(page):
    """Return the anchor that GitHub gives each heading."""
    headings = re.findall(r"^#+ (.*)$", prose(page), re.MULTILINE)
    return [re.sub(r"[^\w -]", "", heading).lower().replace(" ", "-") for heading in headings]
