"""Static files, served from memory under content-hashed URLs so that browsers can cache them."""

from __future__ import annotations

from dataclasses import dataclass
from importlib.resources import files
from importlib.resources.abc import Traversable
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
_FOLDERS: Final = ("", "vendor")


@dataclass(frozen=True, slots=True)
class Asset:
    url: str
    kind: str
    data: bytes


class Assets:
    def __init__(self) -> None:
        root = files("meshnode.control.web").joinpath("static")
        found = [asset for folder in _FOLDERS for asset in _assets_in(root, folder)]
        self._by_name = dict(found)
        self._by_url = {asset.url: asset for _, asset in found}

    def url(self, name: str) -> str:
        """Return a file's content-hashed URL."""
        return self._by_name[name].url

    async def serve(self, request: Request) -> Response:
        """Serve a file, or 404 if the hash in the URL is outdated."""
        asset = self._by_url.get(request.url.path)
        if asset is None:
            return PlainTextResponse("file not found\n", 404)
        return Response(asset.data, media_type=asset.kind, headers=_KEPT)


def _assets_in(root: Traversable, folder: str) -> list[tuple[str, Asset]]:
    """Return (relative name, asset) for each file of a known type in `folder`. An empty `folder` means the root."""
    assets = []
    for file in (root.joinpath(folder) if folder else root).iterdir():
        media_type = _TYPES.get(file.name.rpartition(".")[2])
        if media_type is None or not file.is_file():
            continue
        name = f"{folder}/{file.name}" if folder else file.name
        data = file.read_bytes()
        # The hash in the address lets browsers cache the file until it changes.
        assets.append((name, Asset(f"/static/{blake3_256(data).hex()[:16]}/{name}", media_type, data)))
    return assets
