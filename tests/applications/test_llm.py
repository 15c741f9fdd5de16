"""The log of llm as a whole file. It has a search index, and keeps ids inside JSON."""

import json

from support.applications import APPS_PYTHON, DRIVERS, ISOLATED, Device, adopt_whole, assert_settled, sync, two_devices


class Llm(Device):
    database = ".config/io.datasette.llm/logs.db"

    async def llm(self, *words):
        return await self.run(*ISOLATED, APPS_PYTHON, DRIVERS / "llm_with_echo.py", *words)

    async def logs(self, *options):
        return json.loads(await self.llm("logs", "--json", "--count", "0", *options))


async def test_a_conversation_continues_on_each_device_in_turn(tmp_path):
    async with two_devices(tmp_path, Llm) as (a, b):
        await a.llm("--model", "echo", "apples")
        await b.llm("--model", "echo", "a trial")
        await adopt_whole(a, b)
        for device, other, prompt in ((b, a, "pears"), (a, b, "plums")):
            await device.llm("--continue", prompt)
            await sync(device, other)
        versions = await a.node.activity()

        logs = await b.logs()
        assert [each["response"] for each in logs] == ["echo apples", "echo pears", "echo plums"]
        assert len({each["conversation_id"] for each in logs}) == 1
        assert await a.logs() == logs
        assert [each["prompt"] for each in await a.logs("--query", "pears")] == ["pears"]
        await assert_settled(a, b)
        assert await a.node.activity() == versions  # looking is not a change
