"""Services, requests and `BlockingNode` agree with the declared operations."""

import inspect
import json
import runpy
import threading
from annotationlib import Format
from pathlib import Path
from types import MappingProxyType

import msgspec
import pytest
from support.nodes import free_port

from meshnode import BlockingNode, ClosedError, Node, RowChange, UsageError
from meshnode.api.interface import OPERATIONS, Operations
from meshnode.control.requests import request_body, request_struct


@pytest.fixture
def node(tmp_path):
    with BlockingNode.open(tmp_path / "n", listen="127.0.0.1", port=free_port(), mdns_enabled=False) as node:
        node.add_table("notes", {"id": "TEXT"}, {"title": "TEXT"})
        yield node


def test_each_service_method_has_the_declared_signature(tmp_path):
    node = Node(tmp_path)
    assert {each.name for each in OPERATIONS} == {name for name in vars(Operations) if not name.startswith("_")}
    for operation in OPERATIONS:
        method = node._services.handler(operation).__func__
        assert inspect.signature(method) == inspect.signature(operation.declaration), operation.name
        assert inspect.iscoroutinefunction(method) != operation.streams, operation.name


def test_requests_use_the_published_names_and_accept_any_container():
    def body(method, *args):
        return json.loads(request_body(method.operation, *args))

    assert body(Operations.invited, "ab") == {"id": "ab", "seen": "open", "timeout_s": 0.0}
    assert body(Operations.acknowledge, range(2)) == {"ids": [0, 1]}
    assert body(Operations.acknowledge) == {}
    assert body(Operations.set_config, MappingProxyType({"port": 1})) == {"values": {"port": 1}}


def test_generated_blocking_methods_are_current():
    script = runpy.run_path(str(Path(__file__).with_name("generate_blocking.py")))
    assert script["render"]() == script["TARGET"].read_text("utf-8"), "run `python tests/node/generate_blocking.py`"


def test_blocking_node_has_every_public_member_of_node():
    def parameters(method):
        found = inspect.signature(method, annotation_format=Format.STRING).parameters.values()
        return [each for each in found if each.name not in ("self", "deliver")]

    for name in (name for name in dir(Node) if not name.startswith("_")):
        member = getattr(BlockingNode, name)
        if callable(member):
            assert parameters(member) == parameters(getattr(Node, name)), name
            assert not inspect.iscoroutinefunction(member), name


def test_blocking_calls_and_streams_return_plain_results(node, tmp_path):
    assert node.import_rows("notes", [RowChange(key={"id": "a"}, columns={"title": "x"})]).rows == 1
    assert [row.key for row in node.rows("notes")] == [{"id": "a"}]
    *_, result = node.export_events(tmp_path / "bundle")
    assert (result.done, result.events) == (True, 1)


@pytest.mark.parametrize("block", ["transaction", "collecting"])
def test_blocking_import_cannot_bypass_a_transaction(node, block):
    with getattr(node, block)(), pytest.raises(UsageError, match="transaction"):
        node.import_rows("notes", [RowChange(key={"id": "a"}, columns={})])
    assert node.rows("notes") == []


def test_blocking_wait_closed_returns_when_another_thread_closes(node):
    closer = threading.Timer(0.05, node.close)
    closer.start()
    node.wait_closed()
    with pytest.raises(ClosedError):
        node.refuse_ended()
    closer.join()


def test_a_request_may_omit_every_argument_that_python_may():
    for operation in OPERATIONS:
        parameters = inspect.signature(operation.declaration).parameters
        required = {field.name for field in msgspec.structs.fields(request_struct(operation)) if field.required}
        assert all(parameters[name].default is inspect.Parameter.empty for name in required), operation.name
