"""Join a mesh with an invite.

A device that already has rows needs --merge, which backs it up and brings them along. Its node may be running.

Pass `-` as INVITE to read it from standard input, because other users of this machine can see command lines. An invite
works once.
"""

from __future__ import annotations

import argparse
import math
import sys

from meshnode.cli import connect
from meshnode.cli.joining import merge_home, print_joined
from meshnode.cli.output import print_progress
from meshnode.cli.passphrase import add_protection_flags
from meshnode.cli.prompts import ask
from meshnode.errors import UsageError
from meshnode.features.pairing.invite_format import Invite, parse_invite_untrusted
from meshnode.home.config import with_settings
from meshnode.home.config_file import change_settings
from meshnode.home.directory import Home
from meshnode.home.iroh_settings import require_extra
from meshnode.model.site import mesh_tag, short_text
from meshnode.model.transports import BINDING_TRANSPORTS

_INVITE_CHARACTERS = 64 * 1024  # most characters read from standard input


def configure(parser: argparse.ArgumentParser) -> None:
    parser.add_argument("invite", metavar="INVITE", nargs="+", help="the invite, or `-` to read it from standard input")
    parser.add_argument("--yes", action="store_true", help="do not ask for confirmation")
    parser.add_argument("--iroh", action="store_true", help="enable iroh in a new home, to join from another network")
    parser.add_argument(
        "--iroh-relay",
        action="append",
        metavar="URL",
        help="like --iroh, with this relay instead of iroh's public ones (repeatable)",
    )
    add_join_flags(parser, "the inviter", 60)


def run(options: argparse.Namespace) -> int:
    check_timeout(options)
    text, from_stdin = invite_text(options)
    invite = parse_invite_untrusted(text)
    if not options.yes and not _confirmed(invite, from_stdin):
        raise UsageError("not joined: confirm at the prompt or pass --yes")
    home = connect.resolve_home(options)
    if options.iroh or options.iroh_relay:
        _enable_iroh(home, options.iroh_relay)
    if home.founded:  # it already belongs to a mesh
        return merge_home(options, "join", lambda node, **choices: node.join(text, **choices))
    from meshnode.features.pairing.invite_join import join

    joining = join(home, text, name=options.name, timeout_s=options.timeout, tell=print_progress)
    print_joined(connect.run(joining), options.output)
    return 0


def add_join_flags(parser: argparse.ArgumentParser, whom: str, seconds: int) -> None:
    parser.add_argument("--name", default="", help="device name shown to other members (default: the hostname)")
    parser.add_argument(
        "--timeout",
        type=float,
        default=float(seconds),
        metavar="S",
        help=f"seconds to look for {whom} (default: {seconds})",
    )
    parser.add_argument("--merge", action="store_true", help="bring this device's rows into the other mesh")
    parser.add_argument(
        "--leave-members", action="store_true", help="join even though this device's mesh has other members"
    )
    parser.add_argument(
        "--leave-content", action="store_true", help="merge even though this device lacks large values or attachments"
    )
    add_protection_flags(parser)


def check_timeout(options: argparse.Namespace) -> None:
    if not math.isfinite(options.timeout) or options.timeout <= 0:
        raise UsageError("--timeout takes a number of seconds above 0")


def invite_text(options: argparse.Namespace) -> tuple[str, bool]:
    """Return the invite, and whether reading it consumed standard input."""
    if options.invite != ["-"]:
        return " ".join(options.invite), False
    if sys.stdin.isatty():
        return input("Paste the invite, then press Enter: "), False
    return sys.stdin.read(_INVITE_CHARACTERS), True


def _enable_iroh(home: Home, relays: list[str] | None) -> None:
    """Create the home with iroh enabled in its settings. Raises an error first if iroh is not installed."""
    if home.founded:
        raise UsageError("--iroh applies only to a new home: use `meshnode config set transports` in this one")
    values = {"transports": list(BINDING_TRANSPORTS)} | ({"iroh_relays": relays} if relays else {})
    require_extra(with_settings(home.config, values))
    home.prepare()
    home.config = change_settings(home.config_path, values).after.config


def _confirmed(invite: Invite, from_stdin: bool) -> bool:
    """Ask the user whether to join. `from_stdin` means that the invite was read from standard input."""
    if from_stdin or not sys.stdin.isatty():  # there is no terminal input to answer with
        return False
    question = f"Join mesh {mesh_tag(invite.mesh_id).hex()}, invited by site {short_text(invite.site)}?"
    # `ask` returns None at the end of input.
    return ask(question) or False
