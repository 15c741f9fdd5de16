"""The Databases page: preview and adopt a file, answer its questions, and release it."""

from __future__ import annotations

import os
import re
from dataclasses import dataclass
from functools import partial
from pathlib import PurePath
from typing import Any, Final

from starlette.requests import Request
from starlette.responses import Response

from meshnode.api import states
from meshnode.api.views.adoption import AdoptedView
from meshnode.api.views.common import AdoptedFileView, AvailableDatabaseView, TableView, table_text
from meshnode.control.web.display.badges import State, badge_of
from meshnode.control.web.display.texts import shown, typed_path
from meshnode.control.web.display.values import address, element_id
from meshnode.control.web.live import RefreshTrigger
from meshnode.control.web.page_context import OVERVIEW, Context, Form, Fragment, Page, Query, Web, changed_response
from meshnode.errors import MeshError, UsageError
from meshnode.model.formatting import pluralize

PATH: Final = "/databases"
_respond: Final = partial(changed_response, trigger=RefreshTrigger.TICK, back=PATH, kind="info")
_NAME_CHARACTERS: Final = 30
_CHOICES: Final = ("file", "schema", "profile", "local", "whole", "small-ids", "companions")  # of the preview form


@dataclass(frozen=True, slots=True)
class DisplayedFile:
    view: AdoptedFileView
    name: str
    mark: str
    badge: State
    reason: str  # its problem, without the remedy, which the page's form replaces
    advice: str
    question_mark: str  # changes with the question, so that updates replace the form only then
    tables: list[tuple[str, TableView | None, str]]  # each with its name in the file and the URL of its rows


async def databases(web: Web, _query: Query) -> Context:
    """Return the adopted files, and the databases that only other devices sync. The Overview shows them too."""
    tables = {each.table: each for each in await web.reads.tables()}
    status = await web.reads.status()
    advice = {file.database: file.advice for file in status.files}
    return {
        "files": [_displayed(file, tables, advice.get(file.database, "")) for file in await web.reads.files()],
        "available": [(each, _add_url(each)) for each in status.available],
    }


def _displayed(file: AdoptedFileView, tables: dict[str, TableView], advice: str) -> DisplayedFile:
    names = {name: table_text(file.schema, name) for name in file.tables}
    only_others_must_upgrade = file.state == states.VERSIONS_DIFFER and not file.versions_here
    question = (file.database, file.question, [each.column for each in file.suspects])
    return DisplayedFile(
        view=file,
        name=PurePath(file.database).name,
        mark=element_id(file.database),
        badge=State("idle", file.state) if only_others_must_upgrade else badge_of(file.state),
        reason=file.cause.description if file.cause else file.problem,
        advice=advice,
        question_mark=element_id(repr(question)),  # live updates replace the form only if this HTML id changes
        tables=[(name, tables.get(table), address("/tables/rows", table=table)) for name, table in names.items()],
    )


def _add_url(database: AvailableDatabaseView) -> str:
    """Return the URL of the form for adding a database, with the options that the other devices use."""
    schema = "" if database.schema == "main" and not database.whole else database.schema
    return address(PATH, schema=schema, whole="yes" if database.whole else "") + "#add"


async def _preview(web: Web, query: Query) -> Context:
    """Return the variables of the adoption form, with the result of a dry run once a file is entered."""
    preview, problem, chosen = None, None, {name: query.get(name, "") for name in _CHOICES}
    if query.get("file"):
        try:
            path = _database_path(query["file"])
            query = {**query, "schema": chosen["schema"] or await _name_for(web, path, _options(query)["whole"])}
            preview = await web.operations.adopt_file(path, **_options(query), dry_run=True)
        except MeshError as error:  # shown beside the form, so that the user can correct it
            problem = error
    return {
        "chosen": chosen,
        "schema": query.get("schema", ""),
        "preview": preview,
        # The other options apply only to rows, so whoever gives one has chosen.
        "must_choose": preview and preview.whole_recommended and not any(map(query.get, _CHOICES[2:])),
        "problem": problem,
    }


async def _name_for(web: Web, path: str, whole: bool | None) -> str:
    """Name a database as the mesh names one with its file name, or else after its file. Return "" for the default."""
    status, file = await web.operations.status(), PurePath(path)
    is_whole = {each.schema: each.whole for each in status.files}
    is_whole |= {each.schema: each.whole for each in status.available}
    if any(each.database == path for each in status.files):
        return ""
    if same := [each.schema for each in status.available if each.file_name == file.name]:
        return same[0]
    stem = re.sub(r"[\W_]+", "-", file.stem)[:_NAME_CHARACTERS].lower()
    names = (stem, *(f"{stem}-{number + 2}" for number in range(len(is_whole))))
    is_taken = "main" in is_whole and (whole or is_whole["main"])  # only databases that sync by rows share a name
    return next(each for each in names if each not in is_whole) if is_taken else ""


async def _adopt(web: Web, request: Request, form: Form) -> Response:
    """Adopt a file, or answer a question about one by adopting it again."""
    view = await web.operations.adopt_file(
        typed_path(form.get("file", "")),
        **_options(form),
        existing=form.get("existing") or None,
        missing=form.get("missing") or None,
        references=_with_prefix(form, "reference:"),
        roots={name: typed_path(folder) for name, folder in _with_prefix(form, "root:").items() if folder},
    )
    return _respond(web, request, _outcome(view))


async def _release(web: Web, request: Request, form: Form) -> Response:
    view = await web.operations.release_file(typed_path(form.get("file", "")))
    return _respond(web, request, f"Released {shown(view.database, 200)}. It keeps its rows, and no longer syncs.")


def _options(fields: Query) -> dict[str, Any]:
    """Convert form fields to arguments of `adopt_file`. A profile is a shipped one's name, or a path."""
    profile = fields.get("profile", "").strip()
    is_path = os.sep in profile or profile.endswith(".toml")
    # The tables that stay local: those typed as a list, and the one chosen in answer to a question.
    local = [*(name.strip() for name in fields.get("local", "").split(",")), fields.get("local-table", "")]
    return {
        "profile": typed_path(profile) if is_path else profile or None,
        "schema": fields.get("schema", "").strip() or None,
        "whole": {"yes": True, "no": False}.get("yes" if fields.get("companions") else fields.get("whole", "")),
        "companions": [typed_path(line) for line in fields.get("companions", "").splitlines() if line.strip()],
        "id_block": 1024 if fields.get("small-ids") else None,
        "local": [name for name in local if name],
    }


def _database_path(text: str) -> str:
    if os.path.isdir(path := typed_path(text)):
        raise UsageError(f"{shown(path, 200)} is a folder: enter the path of the database file in it")
    return path


def _with_prefix(form: Form, prefix: str) -> dict[str, str]:
    return {name.removeprefix(prefix): value for name, value in form.items() if name.startswith(prefix)}


def _outcome(view: AdoptedView) -> str:
    name = shown(PurePath(view.database).name)
    if view.question:
        text = f"{name} is adopted, but needs your answer before it syncs."
    elif view.waiting:
        text = f"{name} is adopted, but does not sync yet: {view.waiting}."
    elif view.whole:
        text = f"Syncing {name} as a whole file."
    else:
        text = f"Syncing {pluralize(len(view.tables), 'table')} of {name}."
    backup = [f"Its backup is {view.backup}."] if view.backup else []
    return " ".join([text, *backup, *(f"Warning: {each}." for each in view.warnings)])


PAGE: Final = Page(
    "databases",
    "Databases",
    "b",
    fragments=(Fragment("databases", frozenset({RefreshTrigger.CHANGES, RefreshTrigger.TICK}), databases),),
    context=_preview,
    actions={"adopt": _adopt, "release": _release},
    count=lambda status: sum(file.state in (states.PAUSED, states.INCOMPLETE) for file in status.files),
    urgent=True,
    under=OVERVIEW,
)
