"""Jinja rendering with autoescaping and errors for undefined variables."""

from __future__ import annotations

from collections.abc import Mapping
from functools import partial
from typing import Any

from jinja2 import Environment, PackageLoader, StrictUndefined

from meshnode.control.web.assets import Assets
from meshnode.control.web.display import texts
from meshnode.control.web.display.messages import format_message
from meshnode.model.formatting import pluralize, size_text, transport_text


class Renderer:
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
        for name in ("shown", "whole", "sentence", "hue", "rate", "span", "ago", "left", "iso", "absolute"):
            self._templates.filters[name] = getattr(texts, name)
        self._templates.filters.update(size=size_text, counted=pluralize, transport_text=transport_text)
        self._templates.filters["message"] = partial(format_message, home=home)
        self._templates.globals["static"] = assets.url

    def __call__(self, template: str, context: Mapping[str, Any]) -> str:
        return self._templates.get_template(template).render(context)


def named_home(home: str, usual: str) -> str:
    """Return the `--home` value that commands need, or an empty string for the default home."""
    return "" if home == usual else home
