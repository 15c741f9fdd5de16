"""newsboat on two devices that fetch one feed from a file."""

import shlex

import pytest
from support.applications import IN_DEBIAN, Device, adopt, apart, assert_settled, new_and_used, sync, two_devices


class Newsboat(Device):
    database = "cache.db"

    async def newsboat(self, *arguments):
        return await self.run(*IN_DEBIAN, "newsboat", "--url-file=urls", f"--cache-file={self.file}", *arguments)

    async def fetch(self, *articles):
        items = "".join(
            f'<item><title>{each}</title><guid isPermaLink="false">{each}</guid></item>' for each in articles
        )
        (self.folder.parent / "feed.xml").write_text(f'<rss version="2.0"><channel>{items}</channel></rss>')
        await self.newsboat("-x", "reload")

    async def mark_read(self, *articles):
        (self.folder / "list").write_text("".join(f"{each}\n" for each in articles))
        await self.newsboat("--import-from-file=list")

    async def view(self):
        """Return the read articles, and the number of the others."""
        await self.newsboat("--export-to-file=list")
        unread = await self.newsboat("-x", "print-unread")
        return sorted((self.folder / "list").read_text().split()), int(unread.split()[0])


@pytest.fixture
async def devices(tmp_path):
    async with two_devices(tmp_path, Newsboat) as pair:
        for device in pair:
            (device.folder / "urls").write_text(f"{(tmp_path / 'feed.xml').as_uri()}\n")
        yield pair


@new_and_used
async def test_article_that_both_fetch_appears_once_and_stays_read(devices, used):
    a, b = devices
    await a.fetch("mon", "tue")
    await (b.fetch("sun", "mon") if used else b.view())
    await adopt(a, b, used=used)
    assert await b.view() == ([], 2 + used)

    async with apart(a, b):
        await a.fetch("wed", "thu", "fri")
        await a.mark_read("mon", "wed")
        await b.fetch("wed", "thu", "fri")
        await b.mark_read("mon", "thu")
    assert await a.view() == await b.view() == (["mon", "thu", "wed"], 2 + used)

    async with apart(a, b):
        await a.newsboat("--vacuum")
        await b.mark_read("fri")
    assert await a.view() == await b.view() == (["fri", "mon", "thu", "wed"], 1 + used)
    await assert_settled(a, b)


class UsualNewsboat(Device):
    database = ".newsboat/cache.db"

    async def subscribe(self, feed):
        (self.folder / ".newsboat").mkdir(exist_ok=True)
        feed.write_text(f'<rss version="2.0"><channel><item><guid>{feed.stem}</guid></item></channel></rss>')
        with self.file.with_name("urls").open("a") as urls:
            print(feed.as_uri(), file=urls)
        await self.run(*IN_DEBIAN, "newsboat", "-x", "reload")

    async def unread_after_quitting(self):
        """Start newsboat in a terminal, quit it, and count the articles that are left."""
        command = shlex.join(["env", "TERM=xterm", *map(str, IN_DEBIAN), "newsboat"])
        await self.run("script", "--quiet", "--return", "--command", command, "/dev/null", stdin="Q")
        return int((await self.run(*IN_DEBIAN, "newsboat", "-x", "print-unread")).split()[0])


async def test_articles_of_a_new_feed_survive_on_the_other_device(tmp_path):
    async with two_devices(tmp_path, UsualNewsboat) as (a, b):
        for device in (a, b):
            await device.subscribe(tmp_path / "news.xml")
        await a.node.adopt_file(a.file)
        await b.node.adopt_file(b.file, existing="replace")
        await sync(a, b)
        await a.subscribe(tmp_path / "blog.xml")
        await sync(a, b)
        assert await b.unread_after_quitting() == 2
        await sync(b, a)
        assert await a.unread_after_quitting() == 2
