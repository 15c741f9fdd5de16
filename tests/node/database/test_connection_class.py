"""ORMs that open the file themselves, with `connection_class` as their `factory`."""

import subprocess
import sys

import peewee
import pytest
from support.own_database import ledger, memos

pytestmark = pytest.mark.slow

DJANGO = """
import django
from django.conf import settings
from django.db import connection, migrations, models, transaction
from django.db.migrations.executor import MigrationExecutor
from django.db.migrations.state import ProjectState
from meshnode.testing import BlockingLocalMesh

with BlockingLocalMesh("desk") as (node,):
    db = node.database("a.db")
    options = {"factory": db.connection_class, "transaction_mode": "IMMEDIATE", "timeout": 10}
    default = {"ENGINE": "django.db.backends.sqlite3", "NAME": db.path, "OPTIONS": options}
    settings.configure(DATABASES={"default": default})
    django.setup()

    first = migrations.Migration("0001", "led")
    fields = [("id", models.AutoField(primary_key=True)), ("memo", models.TextField(db_index=True))]
    first.operations = [migrations.CreateModel("Entry", fields)]  # with an index, Django records it after the commit
    Entry = MigrationExecutor(connection).apply_migration(ProjectState(), first).apps.get_model("led", "Entry")

    Entry.objects.create(memo="Bus")
    for memo in "Rent", "Oops":
        with transaction.atomic():
            Entry.objects.create(memo=memo)
    db.undo()
    print(*Entry.objects.order_by("memo").values_list("memo", flat=True))
    connection.close()
"""


def test_undo_takes_back_one_of_django_s_commits(tmp_path):
    done = subprocess.run([sys.executable, "-c", DJANGO], cwd=tmp_path, capture_output=True, text=True, check=False)
    assert done.stdout == "Bus Rent\n", done.stderr


def test_undo_takes_back_one_of_peewee_s_commits(desk, tmp_path):
    db = ledger(desk, tmp_path / "a.db")
    orm = peewee.SqliteDatabase(db.path, factory=db.connection_class, timeout=10)
    entries = peewee.Table("entries", ["id", "memo"]).bind(orm)
    with orm.connection_context():
        assert orm.foreign_keys == 0
        for memo in "Bus", "Rent", "Oops":
            with orm.atomic("IMMEDIATE"):
                entries.insert(memo=memo).execute()
    db.undo()
    assert memos(db) == ["Bus", "Rent"]
