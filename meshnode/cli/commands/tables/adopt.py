"""Sync the tables of an existing SQLite database, including writes that any program makes with SQL.

The node's internal tables move into that database. Triggers record changed rows, and the running node signs and sends
them. All ordinary tables are adopted unless --table is given, and existing rows are signed as this device's writes. If
a table cannot sync, nothing is adopted, and each problem is listed with its table and column.

Stop the node first; the application may keep running. The database is switched to WAL mode.
"""

from __future__ import annotations

import argparse
import os
import sys
from pathlib import Path

from meshnode.api.views.adoption import AdoptedView
from meshnode.api.views.common import parse_class, parse_table
from meshnode.cli import connect
from meshnode.cli.output import print_one, printable
from meshnode.cli.progress import progress
from meshnode.errors import RegistrationError


def configure(parser: argparse.ArgumentParser) -> None:
    parser.add_argument("database", metavar="FILE", help="the application's SQLite database")
    parser.add_argument(
        "--table", action="append", default=[], metavar="NAME", help="table to adopt (repeatable; default: all)"
    )
    parser.add_argument("--own-numbers", action="store_true", help="the application chooses INTEGER keys itself")
    parser.add_argument("--class", dest="table_class", metavar="CLASS", help="shared (the default), raw or private")


def run(options: argparse.Namespace) -> int:
    """Adopt the tables, or list why they cannot sync."""
    for table in options.table:
        parse_table(table)
    if options.table_class is not None:
        parse_class(options.table_class)
    view = connect.run(_adopt(options))
    print_one(view, options.output)
    if view.readable_by_others:
        print(
            f"meshnode: other users of this device can read {printable(view.database)}, including the mesh's log: "
            "use chmod 600 to prevent that",
            file=sys.stderr,
        )
    return 0


async def _adopt(options: argparse.Namespace) -> AdoptedView:
    from meshnode.features.adoption.service import UnfitError, adopt

    async with connect.lock_stopped_home(options, "adopt") as home:
        try:
            with progress(os.path.basename(options.database), "rows") as advance:
                return await adopt(
                    home,
                    Path(options.database),
                    options.table,
                    own_numbers=options.own_numbers,
                    table_class=options.table_class,
                    tell=lambda signed, rows: advance(signed, rows, signed),
                )
        except UnfitError as error:
            for problem in error.problems:
                print(f"- {printable(problem)}", file=sys.stderr)
            raise RegistrationError(
                "nothing was adopted: the tables listed above cannot sync; use `--table NAME` to adopt only the others"
            ) from error
