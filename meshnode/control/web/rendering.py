"""Jinja rendering with autoescaping and errors for undefined variables."""

from __future__ import annotations

import re
import shlex
from collections.abc import Mapping
from functools import partial
from typing import Any, Final

from jinja2 import Environment, PackageLoader, StrictUndefined
from markupsafe import Markup, escape

from meshnode.control.web.assets import Assets
from meshnode.control.web.display import texts
from meshnode.model.formatting import transport_text

_LOCAL_COMMAND: Final = re.compile(r"meshnode (?!join\b|pair\b|demo\b|--home\b)")


class Renderer:
    """The dashboard's templates and filters. `home` is the `--home` value for commands shown, if they need one."""

    def __init__(self, assets: Assets, home: str = "") -> None:
        self._templates = Environment(
            loader=PackageLoader("meshnode.control.web"),
            autoescape=True,
            undefined=StrictUndefined,
            trim_blocks=True,
            lstrip_blocks=True,
            auto_reload=False,
            cache_size=-1,
        )
        for filter_ in (
            texts.shown,
            texts.whole,
            texts.hue,
            texts.size,
            texts.rate,
            texts.span,
            texts.ago,
            texts.left,
            texts.iso,
            texts.absolute,
            texts.count,
        ):
            # Jinja already has a filter named `count`.
            self._templates.filters[filter_.__name__ if filter_ is not texts.count else "counted"] = filter_
        self._templates.filters["transport_text"] = transport_text
        self._templates.filters["message"] = partial(format_message, home=home)
        self._templates.globals["static"] = assets.url

    def __call__(self, template: str, context: Mapping[str, Any]) -> str:
        return self._templates.get_template(template).render(context)


def format_message(text: object, most: int = texts.SHOWN, *, home: str = "") -> Markup:
    """Format a message as one truncated line, with backquoted text as code and `--home` added to commands."""
    parts = texts.shown(text, most).split("`")
    if len(parts) % 2 == 0:  # a backquote is unmatched, perhaps because of the truncation
        return escape("`".join(parts))
    return Markup("").join(
        Markup("<code>{}</code>").format(command(part, home)) if at % 2 else escape(part)
        for at, part in enumerate(parts)
    )


def command(text: str, home: str) -> str:
    """Add `--home` to a command for this node. Commands such as `join` run on another device and are unchanged.

    `home` is empty for the default home, which needs no option.
    """
    local_prefix = _LOCAL_COMMAND.match(text)
    return (
        f"meshnode --home {texts.shown(shlex.quote(home), 400)} {text[local_prefix.end() :]}"
        if home and local_prefix
        else text
    )


def named_home(home: str, usual: str) -> str:
    """Return the `--home` value that commands need, or an empty string for the default home."""
    return "" if home == usual else home
