"""The responses and errors of every operation on a real node match the OpenAPI document."""

import asyncio
import json
import sqlite3
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, closing
from pathlib import Path
from typing import Any

import pytest
from support.api import Api, ResponseValidator
from support.memory_node import MemoryNode
from support.nodes import PATIENCE_S, TABLE, free_port, linked, loopback, pair_of_homes
from support.separate import invite, separate

from meshnode import Node
from meshnode.api.views.pairing import InvitedView
from meshnode.control.app import document_bytes
from meshnode.control.routes import ROUTES
from meshnode.control.server import ControlServer
from meshnode.home.config import Config
from meshnode.home.directory import Home

pytestmark = pytest.mark.slow

KEY = "7a" * 32  # a public key with no known private key


class Asker:
    """Calls operations by POST, and by GET where supported, and records which were called."""

    def __init__(self, api: Api) -> None:
        self.judge = ResponseValidator(json.loads(document_bytes()))
        self.asked: set[str] = set()
        self._api = api

    async def __call__(self, name: str, /, *, lines: int = 0, **arguments: Any) -> Any:
        """Call an operation that must succeed and return its result."""
        operation = ROUTES[f"/v1/{name}"]
        answer = await self._api.post(name, arguments, lines=lines)
        assert answer.status == 200, (name, answer)
        self.judge.check("POST", operation.path, answer)
        self.asked.add(name)
        if operation.reads:
            read = await self._api.get(name, arguments, lines=lines)
            assert read.status == 200, (name, read)
            self.judge.check("GET", operation.path, read)
        found = answer.lines if operation.streams else answer.json
        assert "error" not in (found[-1] if lines else {}), found
        return found

    async def fails(self, name: str, /, **arguments: Any) -> tuple[int, str]:
        """Call an operation that must fail and return the status and error name."""
        answer = await self._api.post(name, arguments)
        self.judge.check("POST", f"/v1/{name}", answer)
        failure = answer.lines[-1]
        assert "error" in failure, (name, failure)
        assert "internal error" not in failure["message"], (name, arguments)
        return answer.status, failure["error"]


@asynccontextmanager
async def two_nodes(folder: Path) -> AsyncIterator[tuple[Node, Node, Asker]]:
    """Run two connected nodes. The first serves its control socket."""
    ports = free_port(), free_port()
    homes = await pair_of_homes(folder, ports)
    async with (
        Node(homes[0], config=loopback(ports[1], port=ports[0], name="a")) as a,
        Node(homes[1], config=loopback(ports[0], port=ports[1], name="b")) as b,
        ControlServer(a, home := Home(homes[0], Config()), stop=asyncio.Event()),
    ):
        await linked(a, b)
        yield a, b, Asker(Api(home.socket_path))


async def test_every_operation_answers_as_documented(tmp_path: Path) -> None:
    async with two_nodes(tmp_path) as (_, b, ask):
        for name in (
            "ping",
            "open-dashboard",
            "status",
            "metrics",
            "peers",
            "members",
            "tables",
            "policy",
            "config",
            "frontier",
            "join-status",
            "stop",
        ):
            await ask(name)
        await ask("doctor", checks=["disk", "clock"])
        await ask("follow-status", lines=1)
        await ask("discover", seconds=0)
        await ask("sync-state", peer="b")
        await _rows(ask)
        await _history(ask)
        await _attachments(ask, tmp_path)
        await _conflicts(b, ask)
        await _log(b, ask, tmp_path)
        await _settings(ask)
        await _pairing(ask)
        await _adoption(ask, tmp_path / "app.db")
        await _members(ask)
        missing = {each.name for each in ROUTES.values()} - ask.asked
    # These need another device or a copy; see below.
    assert missing == {"decide", "nearby-answer", "resume", "join", "pair", "pair-answer", "move-to-new-mesh"}


async def _rows(ask: Asker) -> None:
    table = "s.extra"
    await ask("add-table", table=table, key={"id": "BLOB"}, columns={"n": "REAL", "raw": "BLOB"}, table_class="raw")
    await ask("classify", table=table, table_class="shared")
    key = {"id": {"$bytes": "00ff"}}
    await ask("put", table=table, key=key, columns={"n": 1.5, "raw": {"$bytes": "01"}})
    assert (await ask("get", table=table, key=key))["columns"]["raw"] == {"$bytes": "01"}
    assert await ask("get", table=table, key={"id": {"$bytes": ""}}) is None
    await ask("explain", table=table, key=key)
    rows = [{"key": {"id": {"$bytes": f"{number:02x}"}}, "columns": {"n": None}} for number in range(3)]
    await ask("import-rows", table=table, rows=rows)
    assert len(await ask("rows", table=table, limit=2, after={"id": {"$bytes": ""}})) == 2
    await ask("digest", table=table)
    await ask("unsynced", table=table)
    await ask("follow-unsynced", table=table, lines=1)
    await ask("set-indexes", table=table, indexes=[["n"]])
    await ask("follow-query", sql="SELECT 1", lines=1)
    await ask("remove", table=table, key=rows[0]["key"])
    await ask("changes", since=0, table=table, lines=3)
    (first,) = await ask("project", schema="s", lines=1)
    assert first["rows"] == "all"
    assert [each["name"] for each in first["tables"]] == ["extra"]
    write = {"table": "extra", "intent": "upsert", "columns": {"id": {"$bytes": "0f"}, "n": 1.5}}
    assert (await ask("write-schema", schema="s", writes=[write]))["receipt"]["table"] == table
    (page,) = await ask("project", schema="s", epoch=first["epoch"], since=first["seq"], lines=1)
    assert [each["row"]["columns"]["n"] for each in page["changes"]] == [1.5]
    await ask("forget", table=table, key=rows[1]["key"])
    await ask("compact", table=table)
    assert (await ask("check"))["differences"] == []
    await ask("evict", table=table, before_ms=1)
    await ask("rehydrate", table=table)
    await ask("alter-table", table=table, add_columns={"unit": "TEXT"}, rename_columns={"n": "amount"})
    assert (await ask("show-table", table=table))["definition"]["columns"][0]["former_names"] == ["n"]
    assert (await ask("remove-table", table=table))["table"] == table


async def _history(ask: Asker) -> None:
    key = {"id": "h"}
    at_ms = (await ask("put", table=TABLE, key=key, columns={"title": {"$bytes": "01"}}))["hlc"][0]
    (entry,) = (await ask("history", table=TABLE, key=key))["entries"]
    assert entry["changes"] == [{"column": "title", "old": None, "new": {"$bytes": "01"}}]
    (page,) = await ask("find-rows", table=TABLE, where="id = ?", params=["h"], order_by=["-id"], at_ms=at_ms)
    assert [row["key"] for row in page["rows"]] == [key]
    assert (await ask("run-query", sql="SELECT ? AS n", params=[1]))["rows"] == [{"n": 1}]
    assert (await ask("activity", limit=1))["transactions"][0]["rows"][0]["key"] == key
    preview = await ask("preview-revert", table=TABLE, key=key, to_ms=at_ms - 1, by="a")
    assert await ask("revert", table=TABLE, key=key, to_ms=at_ms - 1, previewed=preview["position"]) == preview


async def _attachments(ask: Asker, folder: Path) -> None:
    (folder / "photo").write_bytes(b"\xff")
    file = (await ask("import-attachment", file=str(folder / "photo"), lines=100))[-1]["attachment"]
    assert (await ask("fetch-attachment", attachment=file, lines=100))[-1]["attachment"] == file
    assert await ask("read-attachment", attachment=file, lines=100) == [{"$bytes": "ff"}]
    await ask("export-attachment", attachment=file, file=str(folder / "copy"), lines=100)
    assert (folder / "copy").read_bytes() == b"\xff"


async def _conflicts(b: Node, ask: Asker) -> None:
    for number in (1, 2):
        await ask("set-online", online=False)
        await ask("put", table=TABLE, key={"id": f"n{number}"}, columns={"title": "here"})
        await b.put(TABLE, {"id": f"n{number}"}, {"title": "there"})
        await ask("set-online", online=True)
    async with asyncio.timeout(PATIENCE_S):
        while not (await ask("wait", timeout_s=5))["complete"]:
            pass  # on a busy machine one call may time out
    found = await ask("conflict-changes", since=0, lines=2)
    assert {each["table"] for each in found} == {TABLE}
    first, second = await ask("conflicts", table=TABLE)
    await ask("resolve-conflict", id=first["id"], prefer="a")
    await ask("acknowledge-conflict", id=second["id"])
    (card,) = await ask("explain-conflicts", conflict_ids=[second["id"]])
    (receipt,) = await ask("settle-conflicts", conflict_ids=card["conflicts"], choice=card["choices"][0]["name"])
    assert receipt["settled"]
    origin = (await ask("status"))["site"]
    await ask("add-table", table="owned", key={"id": "TEXT", "meshnode_origin": "TEXT"}, columns={"title": "TEXT"})
    await ask("put", table="owned", key={"id": "n1", "meshnode_origin": origin}, columns={"title": "mine"})
    assert [each["origin"] for each in await ask("versions", table="owned", key={"id": "n1"})] == [origin]
    await ask("request-sync", peer="b", table=TABLE)
    assert (await ask("verify", peer="b", lines=100))[-1]["report"]["fault"] is False


async def _log(b: Node, ask: Asker, folder: Path) -> None:
    page = await ask("events", query={"table": TABLE, "bytes": True, "verify": True}, limit=2)
    assert page["more"]
    assert (await ask("export-events", file=str(folder / "to-b"), peer="b", lines=100))[-1]["done"]
    async for _ in b.export_events(folder / "to-a", peer="a"):
        pass
    assert (await ask("import-events", file=str(folder / "to-a"), lines=100))[-1]["done"]
    assert (await ask("export-table", table=TABLE, file=str(folder / "rows.csv"), lines=100))[-1]["done"]
    assert (await ask("import-table", table=TABLE, file=str(folder / "rows.csv"), lines=100))[-1]["done"]
    assert (await ask("export-text", table=TABLE, lines=100))[-1]["done"]
    assert await ask("notices")
    await ask("follow-notices", everything=True, lines=1)
    await ask("acknowledge")


async def _settings(ask: Asker) -> None:
    await ask("set-policy", setting="replay_budget_days", value=9)
    await ask("set-config", values={"replay_budget_days": 0})
    await ask("apply-config", text="replay_budget_days = 1\n")
    await ask("reload")


async def _pairing(ask: Asker) -> None:
    invite = await ask("invite", ttl_ms=60_000, confirm=True)
    assert (await ask("invited", id=invite["id"]))["state"] == "open"
    assert [each["id"] for each in await ask("invites")] == [invite["id"]]
    await ask("withdraw-invite", id=invite["id"])
    assert (await ask("invited", id=invite["id"]))["state"] == "withdrawn"
    await ask("nearby-open", ttl_ms=60_000)
    assert (await ask("nearby"))["state"] == "open"
    await ask("nearby-close")


async def _adoption(ask: Asker, file: Path) -> None:
    with closing(sqlite3.connect(file)) as db:
        db.executescript("CREATE TABLE songs (id INTEGER PRIMARY KEY, title); INSERT INTO songs VALUES (1, 'a')")
    assert 'tables = ["songs"]' in await ask("draft-profile", file=str(file))
    await ask("adopt-file", file=str(file), whole=False)
    await ask("adopted-files")
    await ask("release-file", file=str(file))
    await ask("adopt-file", file=str(file), whole=True, schema="whole")
    (adopted,) = await ask("adopted-files")
    assert (await ask("explain-version", version=adopted["version"]))["since"] == ""
    assert await ask("save-version", version=adopted["version"], file=f"{file}.saved") == [f"{file}.saved"]
    assert (await ask("forget-versions", file=str(file)))["events"] == 0
    await ask("release-file", file=str(file))


async def _members(ask: Asker) -> None:
    await ask("vouch", subject=KEY, name="c")
    await ask("set-role", subject="c", role="reader")
    await ask("clock")
    await ask("repair-clock")
    await ask("preview-retirement", subject="c")
    await ask("retire", subject="c")
    await ask("set-role", subject="b", role="authority")
    await ask("leave", timeout_s=0)


async def test_operations_involving_another_device_answer_as_documented(tmp_path: Path) -> None:
    node, home = MemoryNode(), Home(tmp_path / "n", Config())
    home.prepare()
    node.becomes = [InvitedView(state="asks", who=node.guest)]
    async with ControlServer(node, home):
        ask = Asker(Api(home.socket_path))
        await ask("decide", named="lap", approve=True)
        await ask("nearby-open", ttl_ms=5)
        await ask("nearby", seen="open")
        assert (await ask("nearby-answer", code="012345", yes=True))["state"] == "joined"
        await ask("resume")


async def test_joining_operations_answer_as_documented(tmp_path: Path) -> None:
    async with (
        separate(tmp_path / "a") as a,
        separate(tmp_path / "b") as b,
        separate(tmp_path / "c") as c,
        ControlServer(a, a.home),
    ):
        ask = Asker(Api(a.home.socket_path))
        assert await ask.fails("join", invite="typo") == (400, "InviteError")
        assert await ask.fails("pair", device="") == (400, "UsageError")
        assert await ask.fails("pair-answer", code="000000", yes=True) == (404, "NotFoundError")
        assert (await ask("join", invite=await invite(b)))["inviter_name"] == "b"
        pairing = asyncio.create_task(ask("pair", device=(await c.nearby_open()).addresses[0], leave_members=True))
        code = (await c.nearby(seen="open", timeout_s=PATIENCE_S)).code
        async with asyncio.timeout(PATIENCE_S):
            while (await ask("join-status"))["code"] != code:
                pass
        await ask("pair-answer", code=code, yes=True)
        await c.nearby_answer(code, yes=True)
        assert (await pairing)["inviter_name"] == "c"
        assert await ask.fails("move-to-new-mesh", without="nobody") == (404, "NotFoundError")
        assert (await ask("move-to-new-mesh", without="c"))["without"] == "c"


async def test_every_operation_fails_as_documented(tmp_path: Path) -> None:
    nowhere: dict[str, Any] = {"table": "nowhere"}
    row = nowhere | {"key": {"id": "n1"}}
    absent = {
        "get": row, "explain": row, "versions": row, "remove": row, "forget": row, "put": row | {"columns": {}},
        "import-rows": nowhere | {"rows": [{"key": {"id": "n1"}, "columns": {}}]},
        "rows": nowhere, "digest": nowhere, "evict": nowhere | {"before_ms": 1}, "rehydrate": nowhere,
        "compact": nowhere, "classify": nowhere | {"table_class": "raw"}, "conflicts": nowhere,
        "events": {"query": nowhere}, "sync-state": {"peer": "nobody"},
        "frontier": {"peer": "nobody"}, "resolve-conflict": {"id": "00" * 16, "prefer": "a"},
        "explain-conflicts": {"conflict_ids": ["00" * 16]},
        "settle-conflicts": {"conflict_ids": ["00" * 16], "choice": "keep"},
        "acknowledge-conflict": {"id": "00" * 16}, "acknowledge": {"ids": [99]},
        "decide": {"named": "nobody", "approve": True}, "nearby-answer": {"code": "000000", "yes": True},
        "set-role": {"subject": "nobody", "role": "reader"}, "retire": {"subject": "nobody"},
        "preview-retirement": {"subject": "nobody"},
        "vouch": {"subject": "nobody"}, "withdraw-invite": {"id": "00" * 8},
    }  # fmt: skip
    wrong = {
        "add-table": {"table": "sqlite_x", "key": {"id": "TEXT"}, "columns": {}},
        "doctor": {"checks": ["nothing"]}, "set-policy": {"setting": "no", "value": 1},
        "set-config": {"values": {"no": 1}}, "apply-config": {"text": "["},
        "get": {"table": "a.b.c", "key": {}}, "put": {"table": TABLE, "key": {"id": 2**70}, "columns": {}},
        "changes": {"since": 2**70}, "import-events": {"file": "relative"}, "rows": {"table": "", "limit": 2**70},
        "set-online": {"online": 1}, "rehydrate": {"table": 7},
        "request-sync": {"table": "x" * 129},
    }  # fmt: skip
    async with two_nodes(tmp_path) as (_, _, ask):
        assert {name: await ask.fails(name, **said) for name, said in absent.items()} == dict.fromkeys(
            absent, (404, "NotFoundError")
        )
        found = {name: await ask.fails(name, **said) for name, said in wrong.items()}
        assert {status for status, _ in found.values()} == {400}, found
        for operation in ROUTES.values():
            assert await ask.fails(operation.name, unheard=1) == (400, "UsageError")
        assert await ask.fails("changes", table="nowhere") == (200, "NotFoundError")  # the stream had already started
        assert await ask.fails("verify", peer="nobody") == (200, "NotFoundError")
        assert await ask.fails("import-events", file=str(tmp_path / "none")) == (200, "NotFoundError")
