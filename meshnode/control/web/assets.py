"""Static files, served from memory under content-hashed URLs so that browsers can cache them."""

from __future__ import annotations

from importlib.resources import files
from typing import Final

from starlette.requests import Request
from starlette.responses import PlainTextResponse, Response

from meshnode.codec.digest import blake3_256

_TYPES: Final = {
    "css": "text/css; charset=utf-8",
    "js": "text/javascript; charset=utf-8",
    "svg": "image/svg+xml",
    "txt": "text/plain; charset=utf-8",
}
_KEPT: Final = {"Cache-Control": "public, max-age=31536000, immutable"}
_FOLDERS: Final = ("", "vendor/")


class Assets:
    def __init__(self) -> None:
        self._urls: dict[str, str] = {}  # by relative name
        self._files: dict[str, tuple[bytes, str]] = {}  # the content and media type, by URL
        for folder in _FOLDERS:
            for file in files("meshnode.control.web").joinpath(f"static/{folder}").iterdir():
                if (media_type := _TYPES.get(file.name.rpartition(".")[2])) and file.is_file():
                    name, data = folder + file.name, file.read_bytes()
                    self._urls[name] = f"/static/{blake3_256(data).hex()[:16]}/{name}"
                    self._files[self._urls[name]] = (data, media_type)

    def url(self, name: str) -> str:
        return self._urls[name]

    async def serve(self, request: Request) -> Response:
        """Serve a file, or 404 if the hash in the URL is outdated."""
        if request.url.path not in self._files:
            return PlainTextResponse("file not found\n", 404)
        data, media_type = self._files[request.url.path]
        return Response(data, media_type=media_type, headers=_KEPT)
