"""`meshnode doctor` with a running node, a stopped node and a damaged home."""

import json
from pathlib import Path

import pytest
from support.command import meshnode, meshnode_afresh
from support.memory_node import MemoryNode

from meshnode.errors import NotFoundError
from meshnode.home.directory import Home


async def test_running_node_is_asked_even_if_its_config_is_invalid(home: Home, node: MemoryNode) -> None:
    home.config_path.write_text("no TOML")
    shown = await meshnode("doctor", "disk", "links", home=home.path)
    assert (shown.code, shown.err, node.looked_at) == (3, "", [["disk", "links"]])
    assert [line.split()[:2] for line in shown.out.splitlines()[:2]] == [["pass", "disk"], ["warn", "links"]]
    assert shown.out.splitlines()[2].strip() == "is it on?"
    assert shown.out.splitlines()[3] == "2 checks: 1 pass, 1 warn, 0 fail"
    assert "\x1b" not in shown.out


async def test_json_and_jsonl_output(home: Home, node: MemoryNode) -> None:
    whole = await meshnode("doctor", "--output", "json", home=home.path)
    assert (whole.json["verdict"], whole.json["running"], len(whole.json["findings"])) == ("warn", True, 2)
    lines = await meshnode("doctor", "--output", "jsonl", home=home.path)
    *found, last = map(json.loads, lines.out.splitlines())
    assert [each["check"] for each in found] == ["disk", "links"]
    assert (last["line"], last["verdict"], last["software"]) == ("summary", "warn", node.software)


async def test_an_older_node_is_reported(home: Home, node: MemoryNode, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("meshnode.control.app.__version__", "0.5.9")
    shown = await meshnode("doctor", "node", home=home.path)
    assert (shown.code, "older than this program" in shown.out) == (1, True)


async def test_unresponsive_node_fails_and_other_checks_still_run(
    home: Home, node: MemoryNode, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def fail(checks: object) -> None:
        raise NotFoundError("the report is gone")

    monkeypatch.setattr(node, "doctor", fail)
    shown = await meshnode("doctor", "node", "disk", home=home.path)
    assert (shown.code, shown.err) == (1, "")
    assert "the report is gone" in shown.out
    assert "pass  disk" in shown.out


async def test_unknown_check_is_a_usage_error(home: Home) -> None:
    refused = await meshnode("doctor", "disc", home=home.path)
    assert (refused.code, refused.out, refused.err.count("\n")) == (2, "", 1)
    assert "did you mean 'disk'" in refused.err


async def test_help_names_the_checks_and_the_exit_codes() -> None:
    shown = await meshnode("doctor", "--help", home=Path("/nowhere"))
    words = " ".join(shown.out.split())
    assert all(each in words for each in ("exit codes: 0", "withheld,", "meshnode doctor database disk"))


@pytest.mark.slow
async def test_missing_healthy_and_damaged_homes(tmp_path: Path) -> None:
    """Each case has its own exit code and prints no traceback or secret."""
    path = tmp_path / "n"
    nothing = await meshnode("doctor", home=path)
    assert (nothing.code, nothing.err) == (1, "")
    assert "meshnode init" in nothing.out
    assert (await meshnode("init", "--name", "desk", home=path)).code == 0
    resting = await meshnode_afresh("doctor", home=path)
    assert (resting.code, resting.err) == (3, "")
    assert "node is not running" in resting.out
    (path / "recovery.key").unlink()
    assert (await meshnode("doctor", "database", "disk", "recovery", "key", home=path)).code == 0
    keys = (path / "site.key").read_bytes()
    (path / "config.toml").write_bytes(b"\xfd\xfe")
    (path / "meshnode.db").write_bytes(b"")
    (path / "site.key").write_bytes(keys[:40])
    broken = await meshnode("doctor", home=path)
    assert (broken.code, broken.err) == (1, "")
    failing = {line.split()[1] for line in broken.out.splitlines() if line.startswith("fail")}
    assert {"config", "key", "database"} <= failing
    assert keys[-32:].hex() not in nothing.out + resting.out + broken.out
    assert "Traceback" not in broken.out
