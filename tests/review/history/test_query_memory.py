"""A query is refused before it takes too much memory, and large values below the limit are still exact."""

import pytest
from support.command import meshnode

pytestmark = pytest.mark.slow


@pytest.mark.parametrize("flags", [(), ("--encrypt",)])
async def test_a_query_has_a_memory_limit(tmp_path, flags):
    home = tmp_path / "home"
    await meshnode("init", *flags, home=home)
    wide = ", ".join(f"zeroblob(60000000) || '' AS c{n}" for n in range(8))
    assert "256 MiB of memory" in (await meshnode("query", f"SELECT {wide}", home=home)).err
    for value in ("hex(zeroblob(500000))", "PRINTF('%1000000d', 1)"):
        result = await meshnode("query", f"SELECT length({value}) AS n", "--output", "jsonl", home=home)
        assert result.json == {"n": 1_000_000}


@pytest.mark.parametrize(("flags", "when"), [((), ()), (("--encrypt",), ("--at", "now"))])
async def test_a_condition_has_a_memory_limit(tmp_path, flags, when):
    home = tmp_path / "home"
    await meshnode("init", *flags, home=home)
    await meshnode("import", "t", "-", "--create", "--key", "id", home=home, stdin=b"id,v\n1,a\n2,b\n")
    rows = ("rows", "t", *when, "--output", "jsonl", "--where")
    assert "256 MiB of memory" in (await meshnode(*rows, "length(zeroblob(300000000) || v)", home=home)).err
    assert (await meshnode(*rows, "hex(v) = '62'", home=home)).json == {"id": 2, "v": "b"}
    assert "invalid condition" in (await meshnode(*rows, "zeroblob(3000000000)", home=home)).err
