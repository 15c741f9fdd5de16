"""Long dotted keys are refused before tomllib spends memory on them."""

import pytest

from meshnode.app_files.adoption.profiles.catalog import parse
from meshnode.errors import UsageError
from meshnode.home.config_toml import find_config_errors
from meshnode.util.toml_text import load_toml


@pytest.mark.parametrize("part", ["a", '"a\\""', " 'a' "])
@pytest.mark.parametrize("form", ["{} = 1", "[{}]", "[[ {} ]]", "x = {{ y = 1, {} = 1 }}"])
def test_a_long_key_is_refused_with_its_line(form, part):
    text = "# comment\n" + form.format(".".join([part] * 100))
    with pytest.raises(UsageError, match=r"more than 16 parts \(at line 2"):
        parse(text)
    assert [(each.line, "16 parts" in each.reason) for each in find_config_errors(text)] == [(2, True)]


def test_dots_in_values_do_not_count():
    peers = ["10.0.0.1:4747", "a." * 100] * 50
    assert load_toml(f"a.b.c = {peers}") == {"a": {"b": {"c": peers}}}
