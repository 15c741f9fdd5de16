"""MkDocs hooks that turn the manual into a site. The pages are written to be read in the repository.

The README, the protocol and the examples lie outside docs/, so they are added here, and links to them are translated.
The navigation comes from the tables of pages in the README and in the indexes of the reference and the internals.
"""

import posixpath
import re
from pathlib import Path

from mkdocs.structure.files import File

ROOT = Path(__file__).parents[2]
EXAMPLES = {f"examples/{path.name}": f"examples/{path.stem}.md" for path in sorted(ROOT.glob("examples/*.py"))}
ADDED = {"README.md": "index.md", "meshnode/PROTOCOL.md": "internals/protocol.md", **EXAMPLES}
"""The site's page for each file outside docs/."""
SOURCES = {page: source for source, page in ADDED.items()}

LINK = re.compile(r"(?<=\]\()(?!\w+:)[^)#\s]+")  # the path of a relative link
FENCE = re.compile(r"(^```.*?^```$)", re.DOTALL | re.MULTILINE)


def read(source):
    return (ROOT / source).read_text(encoding="utf-8")


def linked_page(source, link):
    """Return the site's page for a link in the file `source`."""
    target = posixpath.normpath(posixpath.join(posixpath.dirname(source), link))
    return ADDED.get(target) or posixpath.relpath(target, "docs")


def sections(index):
    """Return a section for each row of an index's last table. Its first cell is the title."""
    rows = re.findall(r"(?m)^\| (.*?) \|(.*)", read(index).rpartition("|---|\n")[2])
    return [{title: [linked_page(index, link) for link in LINK.findall(rest)]} for title, rest in rows]


def on_config(config):
    internals = "docs/internals/README.md"
    config.nav = [
        {"Guide": ["index.md", *sections("README.md")]},
        {"Reference": ["reference/README.md", *sections("docs/reference/README.md")]},
        {"Examples": list(EXAMPLES.values())},
        {
            "Internals": [
                "internals/README.md",
                *(linked_page(internals, link) for link in LINK.findall(read(internals))),
            ]
        },
    ]


def on_files(files, config):
    for source, page in ADDED.items():
        text = f"# {Path(source).name}\n\n```python\n{read(source)}```\n" if source in EXAMPLES else read(source)
        files.append(File.generated(config, page, content=text))


def on_page_markdown(markdown, page, **_):
    name = page.file.src_uri
    source = SOURCES.get(name, f"docs/{name}")
    folder = posixpath.dirname(name) or "."

    def translate(text):
        text = LINK.sub(lambda link: posixpath.relpath(linked_page(source, link[0]), folder), text)
        text = re.sub(r"(?m)^ {2,3}(?=- )", "    ", text)  # MkDocs nests a list only at four spaces
        # In a table, GitHub needs `\|` even within code, where MkDocs would show the backslash.
        return re.sub(r"`[^`]+`", lambda code: code[0].replace(r"\|", "|"), text)

    markdown = re.sub(r"\A<!--.*-->", "", markdown)  # MkDocs takes the title only from a heading that comes first
    return "".join(part if part.startswith("```") else translate(part) for part in FENCE.split(markdown))
