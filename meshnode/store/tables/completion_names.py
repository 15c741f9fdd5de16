"""Query the names of tables, members, conflicts and notices for shell completion."""

from collections.abc import Iterable
from typing import Final, Protocol

WORDS: Final = 500  # candidates per kind; bounded because a peer can create any number of names

QUERIES: Final = {
    # The suffix is that of `model.tokens`, which is not imported so that completion starts quickly.
    "tables": """\
SELECT replace(CASE schema WHEN 'main' THEN name ELSE schema || '.' || name END, ':meshnode-token', '')
FROM meshnode_tables WHERE registered = 1 ORDER BY 1 LIMIT ?""",
    "members": """\
SELECT coalesce(nullif(peers.name, ''), nullif(keyring.name, ''), lower(substr(hex(keyring.site), 1, 8)))
FROM meshnode_keyring AS keyring LEFT JOIN meshnode_peers AS peers ON peers.site = keyring.site ORDER BY 1 LIMIT ?""",
    "conflicts": """\
SELECT lower(substr(hex(id), 1, 8)) FROM meshnode_conflicts WHERE status = 'open' AND joined IS NULL
ORDER BY change DESC LIMIT ?""",
    "notices": "SELECT CAST(no AS TEXT) FROM meshnode_notices WHERE acknowledged = 0 ORDER BY seq DESC LIMIT ?",
}


class SqlConnection(Protocol):
    """The part of a DB-API connection that this module uses."""

    def execute(self, sql: str, values: tuple[int], /) -> Iterable[tuple[object]]:
        """Run one statement."""


def list_names(connection: SqlConnection, kind: str) -> list[str]:
    """Return the names of one kind. Peers can choose names, so unprintable and option-like ones are dropped."""
    rows = connection.execute(QUERIES[kind], (WORDS,))
    found = (word for (word,) in rows if isinstance(word, str) and word.isprintable() and word.strip())
    return list(dict.fromkeys(word for word in found if not word.startswith("-")))
