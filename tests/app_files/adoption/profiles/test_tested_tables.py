"""`adopt` and `doctor` say when an application has outgrown its shipped profile."""

from functools import partial

import pytest
from support.working_copies import devices

from meshnode.app_files.adoption import status
from meshnode.app_files.adoption.profiles import catalog, selection

RULES = """
name = "notes"
recognize.tables = ["notes", "tags"]
create = ["field_*"]
tables."cache_*".local = true
tables."*_link".ids = "dense"
"""
PROFILE = f'tested_tables = ["notes", "tags", "log_*"]{RULES}'


def create(device, *names):
    device.do("".join(f"CREATE TABLE {name} (id INTEGER PRIMARY KEY);" for name in names))


def doctor(device):
    return [problem for problem, _ in device.bench.read(partial(status.schema_gaps, home=device.home))]


@pytest.fixture
def device(tmp_path, monkeypatch):
    monkeypatch.setattr(catalog, "_shipped_texts", lambda: {"notes": PROFILE})
    monkeypatch.setattr(catalog, "shipped", lambda: {"notes": catalog.parse(PROFILE)})
    (made,) = devices(tmp_path, 1)
    create(made, "notes", "tags", "log_1", "field_1", "cache_1")
    return made


def test_only_tables_that_were_never_tested_are_named(device):
    assert (device.adopt().warnings, doctor(device)) == ([], [])
    create(device, "pages", "pages_link")
    for (warning,) in doctor(device), device.adopt().warnings:
        assert "notes was not tested with this version's tables 'pages', 'pages_link', so" in warning


def test_a_users_copy_may_cover_a_new_table(device):
    create(device, "pages")
    assert device.adopt(profile=PROFILE + 'tables.pages.ids = "blocks"').warnings == []


def test_doctor_names_a_profile_that_this_release_has_updated(device, monkeypatch):
    device.adopt()
    monkeypatch.setattr(catalog, "shipped", lambda: {"notes": catalog.parse(PROFILE + 'tables.tags.ids = "dense"')})
    (warning,) = doctor(device)
    assert "another release's version of the profile notes" in warning


def test_the_list_is_not_published_because_0_2_0_would_refuse_the_profile(device):
    chosen = device.adopt().options.chosen
    assert chosen.profile == catalog.parse(RULES)
    assert "tested" not in selection.published_form(chosen).json
