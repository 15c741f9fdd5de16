"""The Databases page: preview and adopt a file, answer its questions, and release it."""

import asyncio
import os
from dataclasses import dataclass
from functools import partial
from typing import Any, Final

from starlette.requests import Request
from starlette.responses import Response

from meshnode.api import states
from meshnode.api.views.adoption import AdoptedView
from meshnode.api.views.common import AdoptedFileView, AvailableDatabaseView, TableView, table_text
from meshnode.app_files.adoption.profiles.applications import (
    application_of,
    title_of,
)
from meshnode.app_files.whole_files.usual_options import is_same_application
from meshnode.control.web import suggestions
from meshnode.control.web.display.badges import State, badge_of
from meshnode.control.web.display.texts import shown, typed_path
from meshnode.control.web.display.values import address, element_id
from meshnode.control.web.live import RefreshTrigger
from meshnode.control.web.page_context import OVERVIEW, Context, Form, Fragment, Page, Query, Web, changed_response
from meshnode.control.web.path_completion import complete
from meshnode.errors import MeshError, UsageError
from meshnode.model.formatting import first_names, pluralize

PATH: Final = "/databases"
_respond: Final = partial(changed_response, trigger=RefreshTrigger.TICK, back=PATH, kind="info")
_CHOICES: Final = ("file", "schema", "whole", "companions", *suggestions.ROW_OPTIONS)  # of the preview form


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


@dataclass(frozen=True, slots=True)
class DisplayedAvailable:
    view: AvailableDatabaseView
    description: str
    url: str  # of the form for adding it, with the options that the other devices use


async def databases(web: Web, _query: Query) -> Context:
    """Return the adopted files, and the databases that only other devices sync. The Overview shows them too."""
    tables = {each.table: each for each in await web.reads.tables()}
    status = await web.reads.status()
    return {
        "files": [_displayed(file, tables) for file in await web.reads.files()],
        "available": [_available(each) for each in status.available],
    }


def _displayed(file: AdoptedFileView, tables: dict[str, TableView]) -> DisplayedFile:
    names = {name: table_text(file.schema, name) for name in file.tables}
    only_others_must_upgrade = file.state == states.VERSIONS_DIFFER and not file.versions_here
    question = (file.database, file.question, [each.column for each in file.suspects], file.cause and file.cause.data)
    return DisplayedFile(
        view=file,
        name=title_of(file.database, file.schema, file.profile),
        mark=element_id(file.database),
        badge=State("idle", file.state) if only_others_must_upgrade else badge_of(file.state),
        reason=file.cause.description if file.cause else file.problem,
        advice=file.advice,
        question_mark=element_id(repr(question)),  # live updates replace the form only if this HTML id changes
        tables=[(name, tables.get(table), address("/tables/rows", table=table)) for name, table in names.items()],
    )


def _available(view: AvailableDatabaseView) -> DisplayedAvailable:
    text = view.description
    if application := application_of(view.file_name, view.schema, view.profile):
        name = "" if view.schema in ("main", application.name) else f" ({view.schema})"
        text = f"{application.title}{name} is on {first_names(view.devices)}"
    schema = "" if view.schema == "main" and not view.whole else view.schema
    url = address(PATH, schema=schema, whole="yes" if view.whole else "") + "#add"
    return DisplayedAvailable(view, text, url)


async def _preview(web: Web, query: Query) -> Context:
    """Return the variables of the adoption form, with the result of a dry run once a file is chosen."""
    chosen, status = {name: query.get(name, "") for name in _CHOICES}, await web.operations.status()
    found = await asyncio.to_thread(suggestions.unadopted_databases, status)
    preview, problem, known, options = None, None, None, dict(chosen)
    if chosen["file"]:
        try:
            path = _database_path(chosen["file"])
            if known := await asyncio.to_thread(suggestions.unadopted_at, path, chosen["schema"], status):
                options = suggestions.with_usual_options(chosen, known, status)
            preview = await web.operations.adopt_file(path, **_options(options), dry_run=True)
        except MeshError as error:  # shown beside the form, so that the user can correct it
            problem = error
    # After "Add here", only that database's application is offered.
    if theirs := next((each for each in status.available if each.schema == chosen["schema"]), None):
        found = [each for each in found if is_same_application(theirs, each)]
    their_tables = _tables_elsewhere(preview, status.available) if preview else set()
    if their_tables:  # a name that syncs by rows cannot sync whole, so there is nothing to choose
        options["whole"] = "no"
    return {
        "found": [(each, address(PATH, file=each.path, schema=theirs.schema if theirs else "")) for each in found],
        "application": known and known.application,
        "chosen": chosen,
        "options": options,
        "preview": preview,
        "button": "Create the file" if preview and preview.database in preview.new_files else "Adopt",
        "must_choose": preview and preview.whole_recommended and not options["whole"],
        "lacks_their_tables": preview and their_tables and their_tables.isdisjoint(preview.tables),
        "problem": problem,
    }


def _tables_elsewhere(preview: AdoptedView, available: list[AvailableDatabaseView]) -> set[str]:
    """Return the tables that only other devices sync by rows under the name that the file would get."""
    return {table for each in available if each.schema == preview.schema for table in each.tables}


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
    view = await web.operations.release_file(form.get("file", ""))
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
    name = shown(title_of(view.database, profile=view.profile))
    if view.question:
        text = f"{name} is adopted, but needs your answer before it syncs."
    elif view.waiting:
        text = f"{name} is adopted, but does not sync yet: {view.waiting}."
    elif view.whole:
        text = f"Syncing {name} as a whole file."
    else:
        text = f"Syncing {pluralize(len(view.tables), 'table')} of {name}."
    new_files = [f"{shown(each, 200)} is a new file." for each in view.new_files]
    backup = [f"Its backup is {view.backup}."] if view.backup else []
    return " ".join([text, *new_files, *backup, *(f"Warning: {each}." for each in view.warnings)])


PAGE: Final = Page(
    "databases",
    "Databases",
    "b",
    fragments=(Fragment("databases", frozenset({RefreshTrigger.CHANGES, RefreshTrigger.TICK}), databases),),
    context=_preview,
    actions={"adopt": _adopt, "release": _release},
    resources={f"{PATH}/paths": complete},
    count=lambda status: sum(file.own_state in (states.PAUSED, states.INCOMPLETE) for file in status.files),
    urgent=True,
    under=OVERVIEW,
)
