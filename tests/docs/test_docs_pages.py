"""Everything that the documentation refers to exists, and the generated pages are current."""

import os
import posixpath
import re
import subprocess
import tomllib

import generate
import msgspec
import pytest
from support.manual import ROOT, anchors, prose, read

import meshnode
from meshnode import BlockingNode, Config, Node
from meshnode.cli.help.command_tree import all_commands, build_command_tree
from meshnode.model.profiles import Profile, TableProfile, UniqueRule
from meshnode.wire import frames

PROTOCOL = "meshnode/PROTOCOL.md"
PAGES = sorted(path.relative_to(ROOT).as_posix() for path in ROOT.glob("docs/**/*.md"))
GENERATED = [f"docs/reference/{name}" for name in generate.PAGES]
WRITTEN = ["README.md", *(page for page in PAGES if page not in GENERATED)]
GUIDE = [page for page in WRITTEN if page.count("/") < 2]
TEXT = "\n".join(map(read, WRITTEN))
INDEXES = ["README.md", "docs/reference/README.md", "docs/internals/README.md"]


@pytest.mark.parametrize("name", generate.PAGES)
def test_reference_page_is_current(name):
    current = read(f"docs/reference/{name}") == generate.render(name)
    assert current, "run `python tests/docs/generate.py`"


def test_reference_covers_every_command_setting_and_node_method():
    assert {command.name for command in build_command_tree().commands} <= set(anchors("docs/reference/cli.md"))
    assert set(re.findall(r"^\| `(\w+)`", read("docs/reference/settings.md"), re.M)) == set(Config.__struct_fields__)
    pages = "".join(read(f"docs/reference/python-{name}.md") for name in ("api", "operating", "types"))
    assert set(meshnode.__all__) <= set(re.findall(r"^#+ (\w+)$", pages, re.M))
    documented = set(re.findall(r"### `Node\.(\w+)`", pages))
    methods = {name for name in dir(Node) if name[0] != "_" and callable(getattr(Node, name))}
    assert methods - documented == {"collecting", "refuse_ended", "refuse_in_transaction", "write_rows"}


def test_members_left_out_of_the_reference_exist():
    classes = [getattr(meshnode, name) for name in meshnode.__all__]
    for entry in generate.INTERNAL:
        owner, _, name = entry.rpartition(".")
        assert any(hasattr(cls, name) for cls in ([getattr(meshnode, owner)] if owner else classes)), entry


@pytest.mark.parametrize("page", ["README.md", PROTOCOL, *PAGES])
def test_links_resolve(page):
    assert len(set(anchors(page))) == len(anchors(page))
    broken = []
    for link in sorted(set(re.findall(r"\]\((?!https?:)([^)]+)\)", prose(page)))):
        path, _, anchor = link.partition("#")
        target = (ROOT / page).parent / path if path else ROOT / page
        if not target.is_file() or (anchor and anchor not in anchors(target)):
            broken.append(link)
    assert broken == []


def test_every_page_and_example_is_listed():
    indexed = {
        posixpath.normpath(posixpath.join(posixpath.dirname(index), link))
        for index in INDEXES
        for link in re.findall(r"\]\(([^)#]+)\)", read(index))
    }
    assert [page for page in PAGES if page not in indexed] == []
    listed = re.findall(r"^- \[.*\]\(\.\./examples/(.*)\): ", read("docs/building.md"), re.MULTILINE)
    assert sorted(listed) == sorted(path.name for path in ROOT.glob("examples/*.py"))


@pytest.mark.parametrize("page", GUIDE)
def test_guide_leaves_protocol_terms_to_the_reference(page):
    text = re.sub(r"`[^`]*`|\]\([^)]*\)", "", prose(page))
    terms = re.findall(r"(?i)\b(?:sites?|groups?|frontiers?|horizons?|watermarks?|held|withheld)\b", text)
    assert terms == []


def test_commands_and_flags_exist():
    flags = {
        command.name: {flag for each in all_commands(command) for option in each.options for flag in option.flags}
        for command in build_command_tree().commands
    }
    mentions = re.findall(r"(?:`|\$ )meshnode ([a-z][a-z-]*)([^`\n]*)", TEXT)
    assert len(mentions) > 50
    unknown = [
        name + rest for name, rest in mentions if name not in flags or set(re.findall(r"--[\w-]+", rest)) - flags[name]
    ]
    assert unknown == []


def test_node_methods_exist():
    names = set(re.findall(r"`Node\.(\w+)", TEXT))
    calls = set(re.findall(r"`node\.(\w+)", TEXT))
    assert len(names | calls) > 5
    assert names <= set(dir(Node))
    assert calls <= {*dir(Node), *dir(BlockingNode)}


def test_manual_and_examples_use_the_recommended_one_of_overlapping_calls():
    text = TEXT + "".join(map(read, ROOT.glob("examples/*.py")))
    others = "wait resolve_conflict acknowledge_conflict run_query follow_query import_attachment put get rows remove"
    calls = re.findall(rf"\bnode\.(?:{others.replace(' ', '|')})\b.*", text)
    assert [call for call in calls if "content_id" not in call] == []


def test_settings_and_profiles_are_valid():
    snippets = re.findall(r"```toml\n(.*?)```", TEXT, re.DOTALL) + re.findall(r"`([a-z_]+ = [^`(]+)`", TEXT)
    assert len(snippets) > 5
    for settings in map(tomllib.loads, snippets):
        kinds = [each for each in (Config, Profile, TableProfile) if set(settings) <= set(each.__struct_fields__)]
        if kinds:
            msgspec.convert(settings, kinds[0])
        else:
            msgspec.convert({"columns": [], **settings}, UniqueRule)


def test_test_paths_exist():
    paths = set(re.findall(r"\btests/[a-z_/]*(?:\.py)?", TEXT))
    paths |= {f"tests/bench/{name}" for name in re.findall(r"`(\w+\.py)", read("docs/reference/performance.md"))}
    assert len(paths) > 10
    assert sorted(path for path in paths if not (ROOT / path).exists()) == []


def test_source_paths_exist():
    paths = set(re.findall(r"`([\w/]+(?:/|\.py))`", read("docs/internals/architecture.md")))
    assert len(paths) > 20
    assert sorted(path for path in paths if not (ROOT / "meshnode" / path).exists()) == []


def test_adoption_paths_exist():
    paths = set(re.findall(r"`([\w/]+(?:/|\.py))`", read("docs/internals/working-copies.md")))
    assert len(paths) > 20
    folders = (ROOT, ROOT / "meshnode/app_files/adoption")
    assert sorted(path for path in paths if not any((each / path).exists() for each in folders)) == []


def test_clauses_cited_in_the_source_are_in_the_protocol():
    source = "\n".join(map(read, ROOT.glob("meshnode/**/*.py")))
    protocol = read(PROTOCOL)
    number = r"(\d+(?:\.\d+)*)"
    sections = set(re.findall(rf"^#+ {number}", protocol, re.MULTILINE))
    assert set(re.findall(rf"(?:profile|protocol) §{number}", source)) <= sections
    assert set(re.findall(rf"SSP/1 §{number}", source)) <= set(re.findall(rf"\| SSP/1 §{number}", protocol))
    body = protocol.partition("\n## Appendix")[0]
    assert set(re.findall(rf"(?<!SSP/1 )(?<!RFC \d{{4}} )§{number}", body)) <= sections


def test_contents_of_the_protocol_list_every_section():
    protocol = read(PROTOCOL)
    assert re.findall(r"^(\d+)\. \[(.*)\]\(#", protocol, re.M) == re.findall(r"^## (\d+)\. (.*)", protocol, re.M)


def test_the_protocol_lists_every_feature():
    compatibility = read(PROTOCOL).partition("## 13. ")[2].partition("## 14. ")[0]
    assert set(re.findall(r"\| `(\w+)` \| §", compatibility)) == set(frames.FEATURES)


def test_readme_has_the_install_and_test_commands():
    assert [line.strip() for line in read("README.md").splitlines() if "pip install" in line] == [
        "python3 -m venv .venv && .venv/bin/pip install . && .venv/bin/meshnode demo",
        "python3 -m venv .venv && .venv/bin/pip install '.[test]' && .venv/bin/pytest",
    ]


@pytest.mark.needs("bash")
def test_ci_script_is_executable_and_parses():
    script = ROOT / ".ci" / "run"
    assert os.access(script, os.X_OK)
    subprocess.run(["bash", "-n", script], check=True)
