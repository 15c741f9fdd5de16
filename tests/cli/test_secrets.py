"""Invites and keys do not leak into errors, logs or output."""

import io
import logging
import resource
from pathlib import Path

import pytest
from hypothesis import given
from hypothesis import strategies as st
from support.command import meshnode

from meshnode.api.views.pairing import InviteView
from meshnode.cli.logs import log_to_stderr
from meshnode.cli.main import main
from meshnode.cli.output import printable
from meshnode.errors import IdentityError
from meshnode.home.recovery_key import decode_mnemonic, encode_mnemonic

INVITE = "meshnode-invite:u5qxmalenvsxg2cqi5vzihe2vylcw3jedmkf2kefazshg2lumviigvq23m4y7wd7rz7nqmy374x4"


@pytest.mark.parametrize("arguments", [["join", INVITE], [INVITE], ["status", INVITE], ["rows", INVITE]])
async def test_no_error_repeats_an_invite(tmp_path: Path, arguments: list[str]) -> None:
    result = await meshnode(*arguments, home=tmp_path)
    assert result.code != 0
    assert INVITE[20:40] not in result.out + result.err


def test_log_lines_contain_no_invites_or_control_characters(monkeypatch: pytest.MonkeyPatch) -> None:
    written = io.StringIO()
    monkeypatch.setattr("sys.stderr", written)
    log_to_stderr(level="debug")
    logging.getLogger("meshnode.x").warning("peer %s says %s", "\x1b[2J\nfake", INVITE.upper())
    (line,) = written.getvalue().splitlines()
    assert INVITE[20:40] not in line.lower()
    assert "\x1b" not in line
    logging.getLogger("other").info("quiet")
    assert len(written.getvalue().splitlines()) == 1


@pytest.mark.parametrize("unseen", [0x1B, 0x0A, 0x9B, 0x061C, 0x200B, 0x200E, 0x202E, 0x2028, 0x2060, 0x2066, 0xFEFF])
def test_name_cannot_imitate_another(unseen: int) -> None:
    shown = printable(f"d{chr(unseen)}esk")
    assert shown != "desk"
    assert shown.isascii()


def test_a_crash_leaves_no_core_dump_with_keys() -> None:
    before = resource.getrlimit(resource.RLIMIT_CORE)
    resource.setrlimit(resource.RLIMIT_CORE, (before[1], before[1]))
    try:
        assert main(["no-such-verb"]) == 2
        assert resource.getrlimit(resource.RLIMIT_CORE) == (0, before[1])
    finally:
        resource.setrlimit(resource.RLIMIT_CORE, before)


def test_the_repr_of_an_invite_view_hides_the_invite() -> None:
    assert INVITE not in repr(InviteView(invite=INVITE, expires_ms=1))


@given(st.binary(min_size=32, max_size=32))
def test_recovery_words_decode_to_the_key(seed: bytes) -> None:
    words = encode_mnemonic(seed)
    assert len(words) == 17
    assert decode_mnemonic(" ".join(words).upper().replace(" ", "-", 3)) == seed


@pytest.mark.parametrize(
    ("change", "says"),
    [
        (lambda words: words[:-1], "17 words"),
        (lambda words: ["babab", *words[1:]], "checksum"),
        (lambda words: [words[1], words[0], *words[2:]], "checksum"),
        (lambda words: ["bab", *words[1:]], "word 1 does not have 5 letters"),
        (lambda words: [words[0], "bxbab", *words[2:]], "word 2 contains an invalid letter"),
    ],
)
def test_wrong_words_are_named(change, says: str) -> None:  # type: ignore[no-untyped-def]
    with pytest.raises(IdentityError, match=says):
        decode_mnemonic(" ".join(change(encode_mnemonic(bytes(range(32))))))
