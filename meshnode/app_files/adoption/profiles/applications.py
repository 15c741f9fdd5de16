"""The known applications in `applications.toml`: their names, and their databases on this device."""

import json
import os
from collections.abc import Iterator, Mapping
from contextlib import suppress
from functools import cache
from importlib import resources
from itertools import islice, product
from pathlib import Path, PurePath
from typing import Final

from msgspec import Struct, convert

from meshnode.limits import MIB
from meshnode.util.private_files import open_file
from meshnode.util.toml_text import load_toml

_MATCHES: Final = 100  # the most that one pattern gives, such as a browser's profiles or the installed Flatpaks
_SETTINGS_BYTES: Final = 4 * MIB


class FolderSetting(Struct, frozen=True, forbid_unknown_fields=True):
    """Where an application records the folder of its database."""

    files: tuple[str, ...]
    key: str
    database: str  # the file's name in that folder


class Application(Struct, frozen=True, forbid_unknown_fields=True):
    name: str
    title: str
    about: str = ""
    places: tuple[str, ...] = ()
    setting: FolderSetting | None = None
    whole: bool = False  # although it has a profile
    companions: tuple[str, ...] = ()
    companions_at: dict[str, tuple[str, ...]] = {}  # by place
    risk: str = ""  # how syncing can make it lose data, which is why it is not offered


class FoundDatabase(Struct, frozen=True):
    application: Application
    path: str
    companions: list[str]
    changed_ms: int = 0


@cache
def known() -> dict[str, Application]:
    entries = load_toml((resources.files(__package__) / "applications.toml").read_text("utf-8"))
    return {name: convert({"name": name, **entry}, Application) for name, entry in entries.items()}


def application_of(file: str, schema: str = "", profile: str = "") -> Application | None:
    """Return the application of a database by its profile or its place, or by its mesh name and file name together."""
    path = PurePath(file or ".")
    for each in known().values():
        places = [place.partition("/")[2] for place in each.places]
        has_name = schema.partition("-")[0] == each.name and any(place.endswith(f"/{path.name}") for place in places)
        if profile == each.name or has_name or any(map(path.match, places)):
            return each
    return None


def title_of(file: str, schema: str = "", profile: str = "") -> str:
    """Return the name of a database's application, or else that of its file."""
    application = application_of(file, schema, profile)
    return application.title if application else PurePath(file).name


def find_databases() -> list[FoundDatabase]:
    """Return the databases at the usual places, by application and newest first. This blocks, but opens none."""
    found: dict[str, FoundDatabase] = {}
    for application, path, companions in (*_at_usual_places(), *_named_in_settings()):
        with suppress(OSError, ValueError):  # a setting may hold any text
            database = FoundDatabase(application, str(path), companions, int(path.stat().st_mtime * 1000))
            found.setdefault(os.path.realpath(path), database)
    return sorted(found.values(), key=lambda each: (each.application.name, -each.changed_ms))


def recognize(path: Path, schema: str) -> FoundDatabase | None:
    """Return a file as a known application's database, or None. It need not exist yet. This blocks."""
    for found in find_databases():
        if os.path.realpath(found.path) == os.path.realpath(path):
            return found
    for application, place, folders in _places():
        root, _, pattern = place.partition("/")
        if path == folders[root] / pattern:  # it is missing, so only its place tells where its companions belong
            return FoundDatabase(application, str(path), _companions(application, place, path, folders))
    if moved := application_of(str(path), schema):
        beside = [str(path.with_name(name)) for name in moved.companions if "/" not in name]
        return FoundDatabase(moved, str(path), beside)
    return None


def _at_usual_places() -> Iterator[tuple[Application, Path, list[str]]]:
    """Yield each database with its application and companions."""
    for application, place, folders in _places():
        root, _, pattern = place.partition("/")
        for path in _matches(folders[root], pattern):
            yield application, path, _companions(application, place, path, folders)


def _named_in_settings() -> Iterator[tuple[Application, Path, list[str]]]:
    """Yield the same for the folders that applications have recorded. They may be gone."""
    settings = [(each, each.setting) for each in known().values() if each.setting]
    for folders, (application, setting) in product(_user_folders(), settings):
        for place in setting.files:
            root, _, name = place.partition("/")
            if folder := _recorded_folder(folders[root] / name, setting.key):
                path = folder / setting.database
                yield application, path, _companions(application, place, path, folders)


def _recorded_folder(settings: Path, key: str) -> Path | None:
    """Return the absolute path under a key of a JSON file, or None if the file has none or cannot be read."""
    try:
        with open_file(settings) as file:
            folder = Path(json.loads(file.read(_SETTINGS_BYTES))[key])
    except OSError, ValueError, LookupError, TypeError, RecursionError:
        return None
    return folder if folder.is_absolute() else None


def _places() -> Iterator[tuple[Application, str, Mapping[str, Path]]]:
    """Yield each application's places, with each set of folders that they may be in."""
    for folders in _user_folders():
        for application in known().values():
            for place in application.places:
                yield application, place, folders


def _companions(application: Application, place: str, database: Path, folders: Mapping[str, Path]) -> list[str]:
    places = application.companions_at.get(place, application.companions)
    return [str(_companion(each, database, folders)) for each in places]


def _companion(place: str, database: Path, folders: Mapping[str, Path]) -> Path:
    root, _, rest = place.partition("/")
    return folders[root] / rest if rest else database.with_name(place)


def _user_folders() -> Iterator[dict[str, Path]]:
    """Yield each set of folders that an application may use. Those of other platforms do not exist."""

    def folders(own: Path, data: str = ".local/share", config: str = ".config") -> dict[str, Path]:
        return {"home": own, "data": own / data, "config": own / config}

    home, environment = Path(os.path.expanduser("~")), os.environ
    variables = {"data": environment.get("XDG_DATA_HOME", ""), "config": environment.get("XDG_CONFIG_HOME", "")}
    yield folders(home, **{kind: path for kind, path in variables.items() if os.path.isabs(path)})
    yield folders(home)
    for path in ("Library/Application Support", *filter(None, map(environment.get, ("APPDATA", "LOCALAPPDATA")))):
        yield folders(home, path, path)
    for sandbox in _matches(home, ".var/app/*"):
        yield folders(sandbox, "data", "config")
    for snap in _matches(home, "snap/*"):
        yield folders(snap / "common")
        yield folders(snap / "current")  # a link, which follows the snap's upgrades


def _matches(folder: Path, pattern: str) -> list[Path]:
    with suppress(OSError):
        return list(islice(folder.glob(pattern), _MATCHES))
    return []
