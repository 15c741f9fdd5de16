"""A program that prints its CPU time once Python has started, and again when it has read a row of its own database."""

import asyncio  # noqa: F401 - the baseline includes these two
import sqlite3  # noqa: F401
import sys
import time
import warnings


def _read_first_row(home: str, file: str, listen: str, port: str) -> None:
    from meshnode import BlockingNode

    warnings.simplefilter("ignore")  # the parent process has shown them
    with BlockingNode.open(home, listen=listen, port=int(port), mdns_enabled=False) as node:
        database = node.database(file)
        with database.migration():
            pass
        database.query("SELECT * FROM tiny LIMIT 1")
        print(time.process_time())


if __name__ == "__main__":
    print(time.process_time())
    _read_first_row(*sys.argv[1:])
