"""Liferea's articles as a whole file. At its start, it deletes those of the feeds that are not in its feed list."""

from support.applications import ISOLATED, Device, adopt_whole, assert_settled, sync, two_devices


class Liferea(Device):
    database = ".local/share/liferea/liferea.db"
    companions = (".config/liferea/feedlist.opml",)
    driver = "liferea_window.py"
    interpreter = (*ISOLATED, "/usr/bin/python3")


def write_feed(path, articles):
    items = "".join(f"<item><title>{path.stem} {n}</title><guid>{path.stem}{n}</guid></item>" for n in range(articles))
    path.write_text(f'<rss version="2.0"><channel><title>{path.stem}</title>{items}</channel></rss>')
    return str(path)


async def test_articles_survive_a_start_on_the_other_device(tmp_path):
    async with two_devices(tmp_path, Liferea) as (a, b):
        for device in (a, b):  # instead of the default feeds, which are on the internet
            (feeds := device.folder / device.companions[0]).parent.mkdir(parents=True)
            feeds.write_text('<opml version="1.0"><body/></opml>')
        assert await a.do(write_feed(tmp_path / "news.xml", 30)) == 30
        await adopt_whole(a, b)
        write_feed(tmp_path / "news.xml", 0)  # so that they cannot be fetched again
        assert await b.do(write_feed(tmp_path / "blog.xml", 5)) == 35
        await sync(b, a)
        assert await a.do() == 35
        await assert_settled(a, b)
