"""Every error has a `text` that an application can show to its user."""

import pickle
import re
import sqlite3
from contextlib import closing
from typing import get_args

import pytest
from support.nodes import loopback

from meshnode import Node, errors
from meshnode.app_files.adoption.profiles.mistakes import ProfileError
from meshnode.control.client import ControlClient
from meshnode.control.requests import decode_error, encode_error
from meshnode.errors import CloseCode, ErrorText, MeshError, PairingError, PairingOutcome
from meshnode.model.problems import Problem

DETAILS = "peer 127.0.0.1:4433 lacks a large value: run `meshnode doctor`"
JARGON = re.compile(r"\b(peer|large value|port|address|mesh|meshnode|node|site|home|event|socket|SQL|error)s?\b", re.I)
SENTENCES = re.compile(r"[A-Z][a-z ,']+\.( [A-Z][a-z ,']+\.)?")  # no digits, paths, commands or calls
CLASSES = [each for each in vars(errors).values() if isinstance(each, type) and issubclass(each, MeshError)]


def example_of(kind):
    if kind is errors.RowError:
        return kind("notes", "title", DETAILS)
    return kind(DETAILS, asked=True) if kind is errors.UnansweredError else kind(DETAILS)


EXAMPLES = [
    *map(example_of, CLASSES),
    *(MeshError(DETAILS, text=each) for each in ErrorText),
    *(PairingError(DETAILS, outcome=each) for each in get_args(PairingOutcome)),
    *(PairingError(DETAILS, each) for each in CloseCode),
    *(errors.TransportError(DETAILS, each) for each in CloseCode),
]


def test_every_text_is_plain_and_the_details_stay_in_the_message():
    for error in EXAMPLES:
        assert type(error.text) is str
        assert SENTENCES.fullmatch(error.text), error.text
        assert not JARGON.search(error.text), error.text
        assert DETAILS in str(error)


def test_only_the_base_class_has_the_text_that_says_nothing_specific():
    assert [kind for kind in CLASSES if example_of(kind).text == MeshError.text] == [MeshError]


def test_every_error_crosses_the_control_api_with_its_class_text_and_details():
    for error in EXAMPLES:
        received = decode_error(encode_error(error))
        assert (type(received), received.text, str(received)) == (type(error), error.text, str(error))
        assert getattr(received, "code", None) == getattr(error, "code", None)


def test_an_internal_error_class_crosses_the_control_api_as_its_public_base():
    assert encode_error(ProfileError.__new__(ProfileError)).error == "UsageError"


def test_the_text_survives_pickling():
    error = errors.BusyError(DETAILS, text=ErrorText.ALREADY_RUNNING)
    assert pickle.loads(pickle.dumps(error)).text == ErrorText.ALREADY_RUNNING


def test_a_wait_that_times_out_has_the_text_of_its_problem():
    error = errors.BehindError(Problem("away", "Laptop is off or out of reach.", detail=DETAILS))
    assert error.text == "Laptop is off or out of reach."


async def text_of(call):
    with pytest.raises(MeshError) as raised:
        await call
    return raised.value.text


@pytest.mark.slow
async def test_each_failure_to_pair_has_its_own_text_over_the_control_socket(tmp_path):
    async with (
        Node(tmp_path / "desk", config=loopback(name="desk")) as desk,
        Node(tmp_path / "lap", config=loopback(name="lap")) as lap,
        Node.open(tmp_path / "new", control=True, freeze=False, listen="127.0.0.1", mdns_enabled=False) as new,
    ):
        client = await ControlClient.connect(new.home)
        used, expired, open_invite = [(await desk.invite(ttl_ms)).invite for ttl_ms in (60_000, 1, 60_000)]
        await lap.join(used)
        assert await text_of(client.join(used[:-3], merge=True)) == errors.InviteError.text
        assert await text_of(client.join(used, merge=True)) == ErrorText.INVITE_REFUSED
        assert await text_of(client.join(expired, merge=True)) == ErrorText.INVITE_EXPIRED
        assert await text_of(desk.join(open_invite)) == ErrorText.OWN_INVITE
        assert await text_of(lap.invite()) == ErrorText.MAY_NOT_INVITE
        await desk.set_online(False)
        assert await text_of(client.join(open_invite, merge=True, timeout_s=0.1)) == ErrorText.OUT_OF_REACH


@pytest.mark.slow
async def test_each_failure_to_open_has_its_own_text(tmp_path):
    async def reopen():
        async with Node(tmp_path, config=loopback(), patience_s=0):
            pass

    async with Node(tmp_path, config=loopback()) as node:
        assert await text_of(reopen()) == ErrorText.ALREADY_RUNNING
    with closing(sqlite3.connect(node.home.database_path)) as db, db:
        db.execute("UPDATE meshnode_meta SET value = value + 1 WHERE name = 'format'")
    assert await text_of(reopen()) == ErrorText.NEWER_DATA
