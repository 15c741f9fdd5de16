"""Every type in a public signature is exported, and importing the package loads no submodules."""

import inspect
import pydoc
import re
import subprocess
import sys
import typing
from collections.abc import Callable, Iterable, Iterator
from typing import Any

import msgspec

import meshnode
from meshnode.node.everyday import EVERYDAY
from meshnode.runtime.storage import Storage
from meshnode.store.sqlite.database import Tx
from meshnode.tables.typed.row_writes import RequestedWrite

BETWEEN_CLASSES = {
    "Node": {
        *("change_pages", "collecting", "refuse_in_transaction", "storage", "watch_settings", "write_rows"),
        *("project", "write_schema"),  # called on the local node by an attached app
    },
    "BlockingNode": {"write", "storage", "write_rows", "project", "write_schema"},
    "Attached": {"storage", "write_rows", "change_pages"},
    "BlockingAttached": {"write"},
    "Table": {"deleting", "deleting_where", "patching", "row_type", "upserting"},
    "BlockingTable": {"deleting", "deleting_where", "patching", "upserting"},
    "WritableTable": {"deleting", "deleting_where", "patching", "upserting"},
    "Transaction": {"end", "ended"},
    "Subscription": {"run"},
    "Home": None,  # accepted by `Node`, but its methods are internal
}
"""Members that meshnode classes call on each other, and that applications do not use."""


def public_members(name: str, value: Any) -> Iterator[Callable[..., Any]]:
    if not inspect.isclass(value):
        yield value
        return
    hidden = BETWEEN_CLASSES.get(name, set())
    for each in dir(value) if hidden is not None else ():
        member = inspect.getattr_static(value, each)
        if each.startswith("_") or each in (hidden or ()):
            continue
        member = getattr(member, "__func__", getattr(member, "fget", member))
        if inspect.isfunction(member) and member.__module__.startswith("meshnode"):
            yield member


def named_in(hint: Any) -> Iterator[type]:
    """Yield the meshnode classes in an annotation."""
    hint = getattr(hint, "__value__", hint)
    if isinstance(hint, type) and typing.get_origin(hint) is None:
        if hint.__module__.startswith("meshnode."):
            yield hint
        return
    for part in (typing.get_origin(hint), *typing.get_args(hint)):
        for each in part if isinstance(part, list) else [part]:
            if each is not None and each is not hint:
                yield from named_in(each)


def hints_of(value: Any) -> Iterable[Any]:
    names = {name: getattr(meshnode, name) for name in meshnode.__all__} | {
        "Key": Any,
        "Storage": Storage,
        "Tx": Tx,
        "RequestedWrite": RequestedWrite,
    }
    hints = typing.get_type_hints(value, localns=names)
    return [hint for name, hint in hints.items() if name != "self"]  # a mixin annotates `self` with an internal type


def is_struct(value: Any) -> bool:
    return inspect.isclass(value) and issubclass(value, msgspec.Struct)


def reached() -> dict[str, str]:
    """Map each class reachable from a public signature or struct field to the place that mentions it."""
    found: dict[str, str] = {}
    waiting = [
        (f"{name}: {getattr(member, '__qualname__', member)}", member)
        for name in meshnode.__all__
        for value in [getattr(meshnode, name)]
        for member in public_members(name, value)
    ]
    waiting += [(name, value) for name in meshnode.__all__ if is_struct(value := getattr(meshnode, name))]
    while waiting:
        where, value = waiting.pop()
        for hint in hints_of(value):
            for each in named_in(hint):
                if each.__name__ not in found:
                    found[each.__name__] = where
                    if is_struct(each):
                        waiting.append((f"{where}, {each.__name__}", each))
    return found


def test_every_class_in_a_public_signature_is_exported() -> None:
    hidden = {name: where for name, where in reached().items() if name not in meshnode.__all__}
    assert hidden == {}


def test_exports_are_sorted_and_visible_to_type_checkers() -> None:
    assert meshnode.__all__ == sorted(set(meshnode.__all__))
    assert sorted(re.findall(r"import (\w+) as \1\n", inspect.getsource(meshnode))) == meshnode.__all__


def test_dir_and_help_show_the_everyday_names() -> None:
    shown = {name for name in dir(meshnode) if not name.startswith("_")}
    assert {"BlockingNode", "Node", "MeshError"} <= shown < set(meshnode.__all__)
    assert len(shown) <= 20
    assert set(re.findall(r"(?m)^    class (\w+)", pydoc.plain(pydoc.render_doc(meshnode)))) == shown


def test_a_node_lists_its_everyday_members_and_its_class_lists_all(tmp_path) -> None:
    class Mine(meshnode.Node):
        def greet(self): ...

    def public(value):
        return {name for name in dir(value) if not name.startswith("_")}

    assert public(Mine(tmp_path)) == EVERYDAY - {"on_live"} | {"greet"}
    assert public(object.__new__(meshnode.BlockingNode)) == EVERYDAY
    assert "refuse_ended" in public(meshnode.BlockingNode) - EVERYDAY


def test_importing_the_package_loads_no_submodules() -> None:
    code = "import sys; before = set(sys.modules); import meshnode; print(*sorted(set(sys.modules) - before))"
    shown = subprocess.run([sys.executable, "-c", code], check=True, capture_output=True, text=True).stdout.split()
    assert [each for each in shown if each.startswith("meshnode")] == ["meshnode"]
    assert {"asyncio", "sqlite3", "msgspec", "cryptography"} & set(shown) == set()
