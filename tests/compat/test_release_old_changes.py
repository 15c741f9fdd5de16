"""A release of an application that declares `accepts` meets one on meshnode 0.4.0, which publishes no input."""

import subprocess

import pytest
from support.own_database import sql, sync_status, until

from compat.builds import LATEST_RELEASE, RELEASE_0_4_0, start
from meshnode.testing import BlockingLocalMesh

pytestmark = pytest.mark.needs("git", "tar")

INSTALL = "CREATE TABLE products (id INTEGER PRIMARY KEY, name TEXT, price INTEGER)"
CONVERT = "UPDATE products SET price = price * 100 WHERE price > 0"
ADD = "INSERT INTO products (name, price) VALUES ('Tea', 3), ('Water', 0)"
PRICES = "SELECT name, price FROM products ORDER BY name"
CENTS = [("Tea", 300), ("Water", 0)]

# Each line of its input has a version, or 0 outside a migration, and a statement. It answers with the rows.
OLD_PROGRAM = """
import sys
from contextlib import closing, nullcontext
from meshnode import BlockingNode
home, invite, peer = sys.argv[1:]
options = {"listen": "127.0.0.1", "port": 0, "mdns_enabled": False}
with BlockingNode.open(home, name="lap", invite=invite, peers=[peer], **options) as node:
    db = node.database(node.home.path / "shop.db")
    for line in sys.stdin:
        version, statement = line.split(" ", 1)
        with db.migration(version=int(version)) if int(version) else nullcontext():
            with closing(db.connect()) as connection, connection:
                rows = connection.execute(statement).fetchall()
        print(rows, flush=True)
"""


@pytest.fixture
def desk():
    with BlockingLocalMesh("desk") as mesh:
        yield next(iter(mesh))


@pytest.fixture
def lap(request, build_of, tmp_path, desk):
    """Return a function that runs a statement on a device with 0.4.0 or the parameter, and returns its rows as text."""
    build = build_of(getattr(request, "param", RELEASE_0_4_0))
    arguments = "-c", OLD_PROGRAM, tmp_path / "lap", desk.invite().invite, f"127.0.0.1:{desk.status().port}"
    with start(build, *arguments, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as process:

        def run(statement, version=0):
            print(version, statement, file=process.stdin, flush=True)
            answer = process.stdout.readline()
            assert answer, "the program has ended"
            return answer.strip()

        yield run
        process.kill()


def test_a_new_installation_waits_for_the_migration_of_an_author_without_input(desk, lap, tmp_path):
    db = desk.database(tmp_path / "shop.db")
    with db.migration(version=2, accepts=2):
        sql(db, INSTALL, CONVERT)
    lap(INSTALL, version=1)
    lap(ADD)
    until(lambda: "from lap once the application is upgraded there" in sync_status(desk).text)
    assert sql(db, PRICES) == []
    lap(CONVERT, version=2)
    until(lambda: sql(db, PRICES))
    assert (sql(db, PRICES), desk.conflicts(), desk.notices(kind="unconverted")) == (CENTS, [], [])


def test_the_release_follows_a_version_change_that_names_its_input(desk, lap, tmp_path):
    db = desk.database(tmp_path / "shop.db")
    with db.migration(version=1):
        sql(db, INSTALL)
    lap(INSTALL, version=1)
    lap(ADD)
    until(lambda: sql(db, PRICES))
    with db.migration(version=2, accepts=2):
        sql(db, CONVERT)
    sql(db, "INSERT INTO products (name, price) VALUES ('Wine', 900)")
    desk.wait_synced()
    assert lap(PRICES) == str([("Tea", 3), ("Water", 0)])  # so it has understood that those writes are newer
    lap(CONVERT, version=2)
    until(lambda: lap(PRICES) == str([*CENTS, ("Wine", 900)]))
    desk.wait_synced()
    assert (sql(db, PRICES), desk.conflicts()) == ([*CENTS, ("Wine", 900)], [])


@pytest.mark.parametrize("lap", [LATEST_RELEASE], indirect=True)
def test_a_version_in_a_settings_row_delays_nothing_between_us_and_the_release(desk, lap, tmp_path):
    db = desk.database(tmp_path / "shop.db")
    settings = "CREATE TABLE settings AS SELECT 'schema_version' AS key, 1 AS value"
    with db.migration():
        sql(db, INSTALL, settings)
    with db.migration():
        sql(db, "UPDATE settings SET value = 2")
    lap(INSTALL)
    lap(ADD)
    sql(db, "INSERT INTO products (name, price) VALUES ('Wine', 9)")
    until(lambda: len(sql(db, PRICES)) == 3 and lap(PRICES) == str(sql(db, PRICES)))
