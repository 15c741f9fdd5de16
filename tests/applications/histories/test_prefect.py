"""The Alembic migrations of Prefect's server, which derive rows from users' data, number them and convert values."""

import json
import sqlite3
import uuid
from contextlib import closing
from random import Random

import anyio.to_thread
import pytest
from support.histories.rollout import Application, assert_ends_like_a_plain_file

# Each is the last revision before these migrations.
BLOCK_TYPES = "fd966d4ad99c"  # they derive a type for each block schema, and give that a checksum
ARTIFACTS = "7201de756d85"  # they move results into a table, and number the work queues in a new pool
SCHEDULES = "c63a0a6dc787"  # they move schedules and concurrency limits into tables, and make variables JSON


class Prefect(Application):
    releases = (BLOCK_TYPES, ARTIFACTS, SCHEDULES, "head")
    generated = ("*.id", "*.created", "*.updated")
    maybe_copied = ("deployment_schedule",)

    def migrate(self, file, release):
        # Importing Prefect reads its settings from the environment.
        from prefect.server.database.alembic_commands import alembic_upgrade
        from prefect.server.database.configurations import AioSqliteConfiguration
        from prefect.server.database.dependencies import temporary_database_config

        with temporary_database_config(AioSqliteConfiguration(f"sqlite+aiosqlite:///{file.path}")):
            anyio.run(anyio.to_thread.run_sync, alembic_upgrade, self.releases[release])

    def edit(self, file, release, user, number):
        with closing(sqlite3.connect(file.path, factory=file.connection_class)) as db, db:
            write_rows(db, self.releases[release], f"{user}-{number}", number)

    def decide(self, node, file, plain):
        # Priorities follow the order of a file's rows, and the devices had different queues when they migrated.
        for conflict in node.conflicts():
            if (conflict.table, conflict.column) == ("work_queue", "priority"):
                name = read(file, "SELECT name FROM work_queue WHERE id = ?", conflict.key["id"])
                priority = read(plain, "SELECT priority FROM work_queue WHERE name = ?", name)
                (side,) = (each for each in (conflict.ours, conflict.theirs) if each.value == priority)
                node.resolve_conflict(conflict.id, prefer=side.site)


def read(file, sql, *parameters):
    with closing(sqlite3.connect(file.path)) as db:
        return db.execute(sql, parameters).fetchone()[0]


def write_rows(db, revision, name, number):
    """Deploy and run a flow in a revision's schema. Today's Prefect can use only the last."""

    def insert(table, **row):
        row["id"] = str(uuid.UUID(bytes=Random(f"{table} {name}").randbytes(16), version=4))  # as in the plain file
        db.execute(f"INSERT INTO {table} ({', '.join(row)}) VALUES (:{', :'.join(row)})", row)
        return row["id"]

    flow = insert("flow", name=name)
    run = insert("flow_run", name=name, flow_id=flow)
    state = {"type": "COMPLETED", "name": "Completed", "timestamp": f"2022-01-{number:02} 12:00:00.000000"}
    state = insert("flow_run_state", flow_run_id=run, data=json.dumps({"result": number}), **state)
    db.execute("UPDATE flow_run SET state_id = ? WHERE id = ?", (state, run))

    schedule = json.dumps({"interval": 60.0 * number})
    if revision == "head":
        deployment = insert("deployment", name=name, flow_id=flow)
        insert("deployment_schedule", deployment_id=deployment, schedule=schedule, active=True)
    else:
        insert("deployment", name=name, flow_id=flow, schedule=schedule, is_schedule_active=number % 2)
        insert("concurrency_limit", tag=name, concurrency_limit=number)

    if revision == BLOCK_TYPES:
        fields = json.dumps({"title": name, "type": "object", "properties": {}})
        schema = insert("block_schema", name=name, version="1.0", fields=fields)
        insert("block_document", name=name, block_schema_id=schema)
    if revision in (BLOCK_TYPES, ARTIFACTS):
        insert("work_queue", name=name)
    else:
        insert("variable", name=name, value=json.dumps(name) if revision == "head" else name)


@pytest.mark.filterwarnings("ignore::DeprecationWarning", "ignore::sqlalchemy.exc.SAWarning")
def test_history_ends_like_a_plain_file(tmp_path, monkeypatch):
    monkeypatch.setenv("PREFECT_HOME", str(tmp_path / "prefect"))
    monkeypatch.setenv("PREFECT_SERVER_ANALYTICS_ENABLED", "false")
    monkeypatch.setenv("DO_NOT_TRACK", "1")
    assert_ends_like_a_plain_file(Prefect(), tmp_path)
