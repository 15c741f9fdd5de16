"""An application on `node.database`, installed in a folder, for tests of what users do to their installations."""

from contextlib import closing
from itertools import permutations
from pathlib import Path

from meshnode import BlockingNode
from support.ports import free_port

SCHEMA = (
    "CREATE TABLE IF NOT EXISTS cards (id INTEGER PRIMARY KEY, title TEXT, votes INTEGER DEFAULT 0)",
    "CREATE TABLE IF NOT EXISTS tags (id TEXT PRIMARY KEY DEFAULT (hex(randomblob(8))), title TEXT)",
)
TABLES = ("cards", "tags")


class Board:
    """One installation. Each change is made both to a table with integer keys and to one with text keys."""

    def __init__(self, folder: Path, home: str = "home", file: str = "board.db", **options) -> None:
        self.folder = folder
        self.node = BlockingNode.open(
            folder / home,
            name=folder.name,
            listen="127.0.0.1",
            port=free_port(),
            mdns_enabled=False,
            freeze=False,
            **options,
        )
        self.db = self.node.database(folder / file, merge={"cards.votes": "sum"})

    def sql(self, *statements: str) -> list[tuple]:
        with closing(self.db.connect()) as connection, connection:
            return [connection.execute(each).fetchall() for each in statements][-1]

    def add(self, *titles: str) -> None:
        self.sql(*(f"INSERT INTO {table} (title) VALUES ('{title}')" for table in TABLES for title in titles))

    def rename(self, old: str, new: str) -> None:
        self.sql(*(f"UPDATE {table} SET title = '{new}' WHERE title = '{old}'" for table in TABLES))

    def delete(self, title: str) -> None:
        self.sql(*(f"DELETE FROM {table} WHERE title = '{title}'" for table in TABLES))

    def titles(self) -> list[str]:
        cards, tags = ([title for (title,) in self.sql(f"SELECT title FROM {table} ORDER BY 1")] for table in TABLES)
        assert cards == tags
        return cards

    def flush(self) -> None:
        """Bring the node and the file up to date with each other, as a query through the node does."""
        self.node.query("SELECT 1")

    def invite(self, **options) -> str:
        return self.node.invite(**options).invite


def installations(tmp_path):
    """Yield a function that starts the application in a named folder. With `declares`, it uses a migration block."""
    started = []

    def start(name: str, *, declares: bool = False, first=(), **options) -> Board:
        started.append(board := Board(tmp_path / name, **options))
        if declares:
            with board.db.migration(1):
                board.sql(*SCHEMA)
        else:
            board.sql("BEGIN IMMEDIATE", *SCHEMA, *first)
        return board

    yield start
    for board in started:
        board.node.close()


def sync(one: Board, other: Board) -> None:
    for board, peer in 2 * list(permutations((one, other))):
        board.node.wait_synced(peer.node.status().site, timeout_s=30)
