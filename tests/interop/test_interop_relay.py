"""Relayed watermarks and purging, checked by an independent peer (protocol §6, §9)."""

from pathlib import Path

from support.foreign_node import running


async def test_a_relays_watermark_applies_after_its_preceding_frames(tmp_path: Path) -> None:
    async with running(tmp_path) as here:
        relay, author = await here.member("relay"), await here.member("author")
        hlcs = [author.hlc(), author.hlc()]
        async with relay.greeted(here.port) as link:
            await link.took_until("records")
            link.open()
            sent = link.offer(events=[author.event({"id": str(hlc)}, {}, hlc) for hlc in hlcs])
            mark = [author.site.site, "main", "notes", *hlcs[1]]
            link.say({"t": "watermarks", "after": {"epoch": relay.epoch, "no": sent.no}, "entries": [mark]})
            await link.acked(sent)
            await link.answered(what="table", schema="none", table="none")
            while not any(mark in frame["entries"] for frame in link.log if frame["t"] == "watermarks"):
                await link.control("watermarks")  # times out unless the node passes the watermark on


async def test_revoked_events_are_purged(tmp_path: Path) -> None:
    async with running(tmp_path) as here:
        peer, author = await here.member(), await here.member("author")
        cutoff, late = author.hlc(), author.hlc()
        async with peer.greeted(here.port) as link:
            link.open()
            early = author.event({"id": "a"}, {"title": "early"}, cutoff)
            await link.offered(early, author.event({"id": "a"}, {"title": "late"}, late))
            assert await here.title("a") == "late"
            relayed = await link.answered(what="site", site=author.site.site)
            assert len(link.events_in(relayed)) == 2  # both events are relayed before one is purged
            record = here.recovery().retirement(peer.mesh, author.site, cutoff, author.hlc())
            await link.acked(link.offer("records", records=[record]))
            answer = await link.answered(what="site", site=author.site.site)
            assert [event for got in answer for event in got.frame.get("events", [])] == [early]
            assert await here.title("a") == "early"
