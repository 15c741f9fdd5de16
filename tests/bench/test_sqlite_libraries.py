"""The `database` scenario and its comparison complete on a tiny workload, and print the manual's tables."""

from dataclasses import replace
from pathlib import Path

import apsw  # noqa: F401  # marks this file as needing the `dev` extra
import pytest
from bench import sqlite_libraries

from meshnode.bench import database_workload
from meshnode.bench.plan import QUICK
from meshnode.bench.report import lines
from meshnode.bench.runner import measure

pytestmark = pytest.mark.slow

TINY = replace(QUICK, database_rows=32, database_commits=3, database_changes=2, database_idle_s=0.01)
MANUAL = Path(__file__).parents[2] / "docs" / "reference" / "performance.md"


async def test_every_row_of_the_manuals_tables_is_measured(tmp_path, monkeypatch):
    monkeypatch.setattr(database_workload, "LIVE_GAP_S", 0)
    monkeypatch.setattr("meshnode.bench.own_database.MANY_TABLES", 11)
    figures = await measure(TINY, ["database"], tmp_path, lambda _message: None)
    assert figures.database.bytes > figures.database.plain_bytes > 0
    assert sum(each.group == "ratio" for each in lines(figures)) == 8

    session = sqlite_libraries.session_extension(tmp_path, TINY)
    assert session.size == 1
    stand_in = sqlite_libraries.Cost(1, 1, 1, 1)  # cr-sqlite needs npm
    found = sqlite_libraries.compare(figures.database, {"cr-sqlite": stand_in, "Session extension": session})
    manual = MANUAL.read_text(encoding="utf-8")
    for line in "\n".join(sqlite_libraries.tables([found], TINY.database_rows)).splitlines():
        assert line.partition(" | ")[0] in manual
