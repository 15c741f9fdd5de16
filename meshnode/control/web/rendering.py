"""Templates and static files. The latter have content-hashed URLs, so that browsers can cache them."""

import re
from collections.abc import Mapping
from functools import partial
from importlib.resources import files
from typing import Any, Final

from jinja2 import Environment, PackageLoader, StrictUndefined
from starlette.responses import PlainTextResponse, Response

from meshnode.codec.digest import blake3_256
from meshnode.control.web.display import texts
from meshnode.control.web.display.messages import format_message, format_remedy
from meshnode.model.formatting import pluralize, size_text, transport_text

STATIC: Final = "/static/"
_TYPES: Final = {
    "css": "text/css; charset=utf-8",
    "js": "text/javascript; charset=utf-8",
    "svg": "image/svg+xml",
    "txt": "text/plain; charset=utf-8",
}
_KEPT: Final = {"Cache-Control": "public, max-age=31536000, immutable"}
_FOLDERS: Final = ("", "vendor/")
# Escaped text has no quotation mark, so this matches only our own markup.
_PAGE_LINK: Final = re.compile(rf'(\s(?:href|action|hx-get|hx-post|sse-connect|data-completes)=")(?!{STATIC})/')


class Renderer:
    """Renders templates, and puts their links under `root`, the dashboard's secret path."""

    def __init__(self, assets: Assets, home: str = "", root: str = "") -> None:
        self._root = root
        self._templates = Environment(
            loader=PackageLoader("meshnode.control.web"),
            autoescape=True,
            undefined=StrictUndefined,
            trim_blocks=True,
            lstrip_blocks=True,
            auto_reload=False,
            cache_size=-1,
        )
        for name in ("shown", "short_path", "whole", "sentence", "hue", "rate", "ago", "left", "iso", "absolute"):
            self._templates.filters[name] = getattr(texts, name)
        self._templates.filters.update(size=size_text, counted=pluralize, transport_text=transport_text)
        self._templates.filters["message"] = partial(format_message, home=home)
        self._templates.filters["remedy"] = partial(format_remedy, home=home)
        self._templates.globals["static"] = assets.url

    def __call__(self, template: str, context: Mapping[str, Any]) -> str:
        html = self._templates.get_template(template).render(context)
        return _PAGE_LINK.sub(rf"\g<1>{self._root}/", html)


def named_home(home: str, usual: str) -> str:
    """Return the `--home` value that commands need, or an empty string for the default home."""
    return "" if home == usual else home


class Assets:
    def __init__(self) -> None:
        self._urls: dict[str, str] = {}  # by relative name
        self._files: dict[str, tuple[bytes, str]] = {}  # the content and media type, by URL
        for folder in _FOLDERS:
            for file in files("meshnode.control.web").joinpath(f"static/{folder}").iterdir():
                if (media_type := _TYPES.get(file.name.rpartition(".")[2])) and file.is_file():
                    name, data = folder + file.name, file.read_bytes()
                    self._urls[name] = f"{STATIC}{blake3_256(data).hex()[:16]}/{name}"
                    self._files[self._urls[name]] = (data, media_type)

    def url(self, name: str) -> str:
        return self._urls[name]

    def response(self, path: str) -> Response:
        """Return a file, or 404 if the hash in the URL is outdated."""
        if path not in self._files:
            return PlainTextResponse("file not found\n", 404)
        data, media_type = self._files[path]
        return Response(data, media_type=media_type, headers=_KEPT)
