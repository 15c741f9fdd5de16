"""Passphrase prompts and progress output on a real terminal."""

from pathlib import Path

import pytest
from support.terminal import at_terminal

from meshnode.home.directory import Home as NodeHome
from meshnode.home.recovery_key import decode_mnemonic

pytestmark = pytest.mark.slow

SAID = "correct horse battery"


def test_passphrase_is_prompted_for_without_echo(tmp_path: Path) -> None:
    home, word = tmp_path / "n", SAID.encode() + b"\n"
    twice = [("New passphrase:", word), ("Repeat passphrase:", word)]
    code, shown = at_terminal("init", "--passphrase", home=home, typed=twice)
    assert (code, SAID in shown) == (0, False), shown
    words = shown.split("containing them.")[1].split("Next:")[0]
    assert decode_mnemonic(words) == NodeHome(home, passphrase=SAID).recovery_key().seed
    question = f"Passphrase of {home}/site.key:"
    code, shown = at_terminal("invite", "--no-qr", home=home, typed=[(question, word)])
    assert (code, SAID in shown, "meshnode-invite:" in shown) == (0, False, True), shown
    code, shown = at_terminal("invite", home=home, typed=[(question, b"wrong\n")])
    assert (code, "wrong passphrase" in shown) == (1, True), shown
    code, shown = at_terminal("up", home=home, typed=[(question, b"\x03")])
    assert (code, "Traceback" in shown) == (130, False), shown
    unlike = [("New passphrase:", word), ("Repeat passphrase:", b"typo\n")]
    code, shown = at_terminal("init", "--passphrase", home=tmp_path / "m", typed=unlike)
    assert (code, "do not match" in shown) == (2, True), shown


def test_doctor_shows_and_clears_its_progress(tmp_path: Path) -> None:
    code, shown = at_terminal("doctor", "disk", home=tmp_path / "n", typed=[])
    assert code == 1
    assert "checking home …" in shown
    assert shown.index("\x1b[K", shown.index("checking home")) < shown.index("there is no node")
