"""The guide's recipes for migrations install an application, and start it again."""

import sqlite3
import subprocess
import sys
from contextlib import closing

import pytest
from support.command import TIMEOUT_S, environment
from support.lan import Lan
from support.manual import blocks

pytestmark = pytest.mark.needs("root", "ip")

PAGE = "docs/migrating.md"
PLAIN, ALEMBIC, ALEMBIC_ENV, ALEMBIC_WITH_OWN_ENGINE, DJANGO = blocks(PAGE, "python")
FIRST_REVISION = """
from alembic import op
revision, down_revision = "9f1c", None
def upgrade():
    op.execute("CREATE TABLE list (id INTEGER PRIMARY KEY, name TEXT)")
    op.execute("CREATE TABLE item (id INTEGER PRIMARY KEY, list INTEGER REFERENCES list (id) ON DELETE CASCADE)")
    op.execute("INSERT INTO list VALUES (1, 'Shop')")
    op.execute("INSERT INTO item VALUES (1, 1)")
"""
REBUILDING_REVISION = """
from alembic import op
revision, down_revision = "2b7e", "9f1c"
def upgrade():
    with op.batch_alter_table("list") as batch:
        batch.alter_column("name", nullable=False)
"""


@pytest.fixture
def start(tmp_path):
    def run(program):
        command = [sys.executable, "-c", program]
        done = subprocess.run(
            command, cwd=tmp_path, env=environment({}), capture_output=True, encoding="utf-8", timeout=TIMEOUT_S
        )
        assert (done.returncode, "Warning" in done.stderr) == (0, False), done.stderr
        return done.stdout

    with Lan(1, wired=False) as lan, lan.inside(0):  # the recipes use the default network settings
        yield run


def count(path, table):
    with closing(sqlite3.connect(path)) as db:
        return db.execute(f"SELECT count(*) FROM {table}").fetchone()[0]


def test_plain_sql(start):
    assert [start(PLAIN)] == [start(PLAIN)] == blocks(PAGE, "text")


def test_an_alembic_rebuild_keeps_the_children(start, tmp_path):
    (versions := tmp_path / "versions").mkdir()
    (tmp_path / "alembic.ini").write_text("[alembic]\nscript_location = .\n")
    (tmp_path / "env.py").write_text(ALEMBIC_ENV)
    (versions / "first.py").write_text(FIRST_REVISION)
    start(ALEMBIC.replace("version=2", "version=1"))
    (versions / "second.py").write_text(REBUILDING_REVISION)
    start(ALEMBIC)
    assert count(tmp_path / "shop.db", "alembic_version WHERE version_num = '2b7e'") == 1
    assert count(tmp_path / "shop.db", "item") == 1


def test_an_env_py_that_makes_its_own_engine_keeps_the_children(start, tmp_path):
    start("from alembic.config import main; main(['init', 'scripts'])")
    env = tmp_path / "scripts" / "env.py"
    env.write_text(env.read_text().replace("poolclass=pool.NullPool,", "poolclass=pool.NullPool, **config.attributes"))
    for number, revision in enumerate((FIRST_REVISION, REBUILDING_REVISION), 1):
        (env.parent / "versions" / f"{number}.py").write_text(revision)
        start(ALEMBIC_WITH_OWN_ENGINE.replace("version=2", f"version={number}"))
    assert count(tmp_path / "shop.db", "alembic_version WHERE version_num = '2b7e'") == 1
    assert count(tmp_path / "shop.db", "item") == 1


def test_django(start, tmp_path):
    start(DJANGO)
    synced = start(f"{DJANGO}\n    print(node.table('auth_permission').count())")
    assert int(synced) == count(tmp_path / "site.db", "auth_permission") > 0
