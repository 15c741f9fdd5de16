"""At a real terminal, `backup` offers a passphrase first. A job that nobody watches still finishes."""

import os
import select
import subprocess
import sys
from contextlib import contextmanager

import pytest
from support.command import environment
from support.nodes import PATIENCE_S
from support.verbs import done

from meshnode import restore

pytestmark = [pytest.mark.slow, pytest.mark.needs("posix")]

PROGRAM = """
import os, subprocess, sys
from meshnode.cli import main, prompts
os.login_tty(os.dup(0))
{setup}
sys.exit(main.main(sys.argv[1:]))
"""
IN_BACKGROUND = "sys.exit(subprocess.call([sys.executable, '-m', 'meshnode', *sys.argv[1:]], process_group=0))"


class Terminal:
    def __init__(self, descriptor):
        self._descriptor = descriptor
        self.shown = b""

    def wait_for(self, text):
        while text.encode() not in self.shown:
            assert select.select([self._descriptor], [], [], PATIENCE_S)[0], self.shown
            self.shown += os.read(self._descriptor, 4096)

    def answer(self, question, line):
        self.wait_for(question)
        os.write(self._descriptor, f"{line}\n".encode())


@contextmanager
def backing_up(folder, setup=""):
    done(folder / "home", "init")
    ours, theirs = os.openpty()
    arguments = "--home", folder / "home", "backup", folder / "backup"
    command = sys.executable, "-c", PROGRAM.format(setup=setup), *arguments
    with subprocess.Popen(command, stdin=theirs, stdout=theirs, stderr=theirs, env=environment()) as process:
        try:
            terminal = Terminal(ours)
            yield terminal
            terminal.wait_for("verified")
            assert process.wait(PATIENCE_S) == 0
        finally:
            process.kill()
            os.close(ours)
            os.close(theirs)


def test_enter_accepts_the_offer(tmp_path):
    with backing_up(tmp_path) as terminal:
        terminal.answer("[Y/n]", "")
        terminal.answer("New passphrase:", "horse battery")
        terminal.answer("Repeat passphrase:", "horse battery")
    assert b"horse" not in terminal.shown
    view = restore(tmp_path / "backup", tmp_path / "new", passphrase="horse battery")
    assert (view.encrypted, view.recovery_key) == (True, True)


def test_the_offer_can_be_declined(tmp_path):
    with backing_up(tmp_path) as terminal:
        terminal.answer("[Y/n]", "n")
        terminal.wait_for("recovery key is left out")
    assert not restore(tmp_path / "backup", tmp_path / "new").recovery_key


def test_an_unanswered_offer_expires(tmp_path):
    with backing_up(tmp_path, "prompts.OFFER_TIMEOUT_S = 0.1") as terminal:
        terminal.wait_for("(no answer)")
    assert not restore(tmp_path / "backup", tmp_path / "new").recovery_key


@pytest.mark.parametrize("setup", [IN_BACKGROUND, "os.dup2(os.open(os.devnull, os.O_RDONLY), 0)"])
def test_a_job_that_cannot_answer_is_not_asked(tmp_path, setup):
    with backing_up(tmp_path, setup) as terminal:
        pass
    assert b"[Y/n]" not in terminal.shown
