"""Parse TOML within a limit that tomllib lacks: its memory grows with the square of a dotted key's length."""

import re
import tomllib
from typing import Any, Final

KEY_PARTS: Final = 16
_PART: Final = r"""(?:[\w-]++|"(?:[^"\\\n]|\\.)*+"|'[^'\n]*+')"""
# A key starts a line, or follows the bracket of a header or the brace or comma of an inline table.
_LONG_KEY: Final = re.compile(rf"(?:^|[\[{{,])(?:[ \t]*+{_PART}[ \t]*+\.){{{KEY_PARTS}}}", re.MULTILINE)


def load_toml(text: str) -> dict[str, Any]:
    """Return a document's values. Raises ValueError, which names the place as tomllib does."""
    if key := _LONG_KEY.search(text):
        line = text.count("\n", 0, key.start()) + 1
        raise ValueError(f"A key has more than {KEY_PARTS} parts (at line {line}, column 1)")
    try:
        return tomllib.loads(text)
    except RecursionError:
        raise ValueError("Values are nested too deeply") from None
