"""Two member homes for the peers that use meshnode's engine. A creates both, and B opens its own."""

from pathlib import Path

from peer import FOLDER, PORT

from meshnode.bench.homes import create_founder_home, create_member_homes
from meshnode.home.directory import Home
from meshnode.node.local import open_local

TABLE = "changes"
COLUMNS = {"i": "INTEGER", "title": "TEXT", "body": "TEXT", "done": "INTEGER", "rank": "REAL"}
ADDRESS = f"127.0.0.1:{PORT}"


async def both() -> Home:
    """Create both homes and return A's. B's is placed in B's folder."""
    home = await create_founder_home(Path(FOLDER) / "home")
    (other,) = await create_member_homes(home, [Path(FOLDER).parent / "b" / "home"], ADDRESS)
    for each in (home, other):
        async with open_local(each, writing=True) as node:
            await node.add_table(TABLE, {"id": "TEXT"}, COLUMNS)
    return home


def own() -> Home:
    """Return B's home."""
    return Home.load(Path(FOLDER) / "home")
