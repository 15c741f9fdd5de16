"""Parsing, error reporting and in-place editing of the TOML settings."""

import json
from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

from meshnode.errors import ConfigError, UsageError
from meshnode.home.config import SETTINGS, Config, setting_error
from meshnode.home.config_toml import (
    config_text,
    find_config_errors,
    parse_config,
    parse_config_text,
    parsed_value,
    parsed_values,
    setting_description,
    update_config_text,
    value_text,
)


def test_a_generated_file_describes_every_setting() -> None:
    lines = config_text(Config(name="desk")).splitlines()
    for name, setting in SETTINGS.items():
        (at,) = (at for at, line in enumerate(lines) if line.lstrip("# ").startswith(f"{name} = "))
        assert lines[at - 1] == f"# {setting_description(name)}"
        assert lines[at].startswith("#") == (name != "name")
        assert len(lines[at - 1]) <= 120
        assert ("restart" in lines[at - 1]) != setting.live


def test_all_errors_are_reported_with_line_numbers() -> None:
    """Lines inside a multi-line string or list are not mistaken for settings."""
    text = (
        "prot = 1\nname = '''\nport = 2'''\npeers = [\n 'a:1', # port = 3\n 1,\n]\nport = 70000\n[tabel]\nlisten = 1\n"
    )
    assert [(each.line, each.setting) for each in find_config_errors(text)] == [
        (1, "prot"),
        (4, "peers"),
        (8, "port"),
        (9, "tabel"),
    ]
    assert "did you mean 'port'?" in find_config_errors(text)[0].reason
    assert 'a list of strings, such as ["a", "b"], not' in find_config_errors(text)[1].reason
    with pytest.raises(ConfigError, match=r"^here: line 1: there is no setting 'prot'"):
        parse_config_text(text, "here")


@pytest.mark.parametrize(("text", "line"), [("\n\nport = ", 3), ("a = 1\nb = '''\n\n", 4)])
def test_a_syntax_error_is_reported_once_with_its_line(text: str, line: int) -> None:
    (fault,) = find_config_errors(text)
    assert (fault.line, fault.reason.startswith("invalid TOML"), "line" in fault.reason) == (line, True, False)


def test_duplicate_and_invalid_settings_are_named() -> None:
    (fault,) = find_config_errors("port = 1\nport = 2")
    assert (fault.line, fault.setting, fault.reason) == (
        2,
        "port",
        "port is set twice; remove one of the lines",
    )
    with pytest.raises(ConfigError, match=r"line 1: `port` .*; line 2: there is no setting 'prt'"):
        parse_config("port = -1\nprt = 1")


@pytest.mark.parametrize("pattern", ["a..b", "a.b.c", "nix", ".a"])
def test_a_scope_that_matches_no_table_is_refused_with_a_reason(pattern: str) -> None:
    (fault,) = find_config_errors(f'scope = ["main.a", "{pattern}"]')
    assert f"`scope`: '{pattern}' matches no table" in fault.reason
    assert "schema.table" in fault.reason


def test_a_long_invalid_value_is_truncated_in_the_error() -> None:
    (fault,) = find_config_errors(f"port = '{'x' * 5000}'")
    assert len(fault.reason) < 150


@pytest.mark.parametrize(
    ("before", "values", "after"),
    [
        ("port = 1 # why\nname = 'a'\n", {"port": 2}, "port = 2 # why\nname = 'a'\n"),
        ("name = 'a#b' # why\n", {"name": "#"}, 'name = "#" # why\n'),
        ("scope = [\n 'main.a', # port = 1\n]\nport = 1\n", {"scope": []}, "scope = []\nport = 1\n"),
        ("# port = 0\nname = 'a'", {"port": 5}, "port = 5\nname = 'a'"),
        ("name = 'a'", {"port": 5}, "name = 'a'\nport = 5\n"),
        ("", {"port": 5, "peers": ["a:1"]}, 'port = 5\npeers = ["a:1"]\n'),
        ("port = 1\r\n# why\r\n", {"port": 2}, "port = 2\r\n# why\r\n"),
        ('database = """\n# port = 3\n"""\n', {"port": 4}, 'database = """\n# port = 3\n"""\nport = 4\n'),
        ("# port = 0\r\n# why\r\n", {"port": 2, "name": "a"}, 'port = 2\r\n# why\r\nname = "a"\r\n'),
        ("scope = [\n 'main.a',\n] # why\n", {"scope": []}, "scope = [] # why\n"),
    ],
    ids=[str(number) for number in range(10)],
)
def test_a_change_touches_nothing_else(before: str, values: dict[str, Any], after: str) -> None:
    assert update_config_text(before, values) == after


def test_a_value_that_is_set_again_keeps_its_spelling():
    text = "name = 'desk'\nport = 4_747\n"
    assert update_config_text(text, {"name": "desk", "port": 4747}) == text


def test_invalid_text_is_not_edited() -> None:
    with pytest.raises(ConfigError, match="line 2: port is set twice"):
        update_config_text("port = 1\nport = 2\n", {"port": 3})


@pytest.mark.parametrize(
    ("setting", "text", "value"),
    [
        ("name", "7", "7"),
        ("name", '"a"', '"a"'),
        ("port", "4747", 4747),
        ("port", "-1", -1),
        ("port", "9" * 5000, "9" * 5000),
        ("mdns_enabled", "Off", False),
        ("mdns_enabled", "1", "1"),
        ("peers", '["a:1", "\\ud83d\\ude00:1"]', ["a:1", "😀:1"]),
        ("peers", "['a:1',]", ["a:1"]),
        ("peers", "[]", []),
        ("peers", "a:1", ["a:1"]),
        ("peers", "[a", "[a"),
        ("peers", "[]\nport = 1", []),
    ],
    ids=[str(number) for number in range(13)],
)
def test_command_line_values_are_converted_to_the_settings_type(setting: str, text: str, value: object) -> None:
    parsed = parsed_value(setting, text)
    assert (parsed, type(parsed)) == (value, type(value))


@pytest.mark.parametrize(
    ("words", "says"),
    [
        (["port"], "port has no value"),
        (["prot"], "did you mean 'port'"),
        (["port", "1", "port", "2"], "named twice"),
        (["prot", "1"], "did you mean 'port'"),
    ],
    ids=["odd", "unknown", "twice", "nearest"],
)
def test_invalid_arguments_are_rejected(words: list[str], says: str) -> None:
    with pytest.raises(UsageError, match=says):
        parsed_values(words)


@given(st.lists(st.text(alphabet=st.characters(exclude_categories=["Cs"]), max_size=8), max_size=3))
def test_lists_round_trip_through_files_and_arguments(texts: list[str]) -> None:
    assert parsed_value("scope", value_text(texts)) == texts
    assert parsed_value("scope", json.dumps(texts)) == texts


@pytest.mark.parametrize(
    ("setting", "value"),
    [("database", "a\0b"), ("database", "\udcff"), ("scope", ["\udcff.a"]), ("peers", [None]), ("name", None)],
    ids=["nul", "surrogate", "scope", "none", "null"],
)
def test_values_that_toml_cannot_represent_are_rejected(setting: str, value: object) -> None:
    assert setting_error(setting, value) is not None


def test_explicit_settings_are_distinguished_from_defaults() -> None:
    said = parse_config_text("port = 0\n")
    assert (said.config, said.named) == (Config(), {"port"})
    assert parse_config("") == Config()


def test_a_list_takes_words_up_to_the_next_setting() -> None:
    words = ["scope", "main.a", "!main.b", "port", "5", "peers", '["a:1"]', "name", "scope"]
    assert parsed_values(words) == {"scope": ["main.a", "!main.b"], "port": 5, "peers": ["a:1"], "name": "scope"}
