"""Opening the dashboard."""

import argparse
import html
import sys
from pathlib import Path

from meshnode.cli import connect
from meshnode.cli.arguments import flag
from meshnode.cli.output import print_one
from meshnode.control.address import DashboardView, login_page_path
from meshnode.control.client import ControlClient
from meshnode.errors import NotFoundError
from meshnode.util.private_files import write_private


@flag("--no-browser", "only print the URL")
def run_dashboard(options: argparse.Namespace) -> None:
    """Open the running node's dashboard in the browser and print its URL.

    The URL works once, within a minute. The browser then stays signed in until the node stops, or for 12 hours after
    the last visit. Anyone who sees the URL first can use it, so it reaches the browser in a file, never on a command
    line.
    """
    view = connect.run(_open(options))
    if options.as_json:
        print_one(view, options.output)
    else:
        print(view.url, flush=True)
    if not options.no_browser and not browse(connect.home_path(options).absolute(), login_page(view.url)):
        print("Could not open a browser. Open the URL yourself.", file=sys.stderr)


async def _open(options: argparse.Namespace) -> DashboardView:
    async with connect.open_for_config(options, None) as (_, running):
        if not isinstance(running, ControlClient):
            connect.check_reachable(options)  # raises if an application runs the node without a control socket
            raise NotFoundError("the dashboard needs a running node; start one with `meshnode up`")
        return await running.open_dashboard()


def browse(home: Path, page: str) -> bool:
    """Show a page through a private file, which keeps a login URL out of argv. Return whether a browser opened."""
    import webbrowser

    file = login_page_path(home)
    write_private(file, page.encode())
    return webbrowser.open(file.as_uri())


def login_page(url: str) -> str:
    address = html.escape(url, quote=True)
    return (
        '<!doctype html><html lang="en"><head><meta charset="utf-8"><title>meshnode</title>'
        f'<meta name="referrer" content="no-referrer"><meta http-equiv="refresh" content="0;url={address}"></head>'
        f'<body><p><a href="{address}">Continue to the dashboard</a></p></body></html>\n'
    )
