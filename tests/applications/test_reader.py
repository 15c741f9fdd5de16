"""The `reader` library gets sync from `node.database`, and is used on three devices through an upgrade."""

import json
import subprocess
import sys
from contextlib import contextmanager
from pathlib import Path

import pytest
from support.applications import APPS_PYTHON, DRIVERS
from support.command import TIMEOUT_S, environment
from support.nodes import free_port

pytestmark = pytest.mark.full("applications")

OLD, NEW = "3.23", "3.26"  # the migration between them turns each author's name into JSON


class Device:
    """A process that runs a release of reader, and usually a node."""

    def __init__(self, folder, port, peers):
        self.folder, self.process = folder, None
        self.settings = {"name": folder.name, "listen": "127.0.0.1", "port": port, "mdns_enabled": False}
        self.settings["peers"] = [f"127.0.0.1:{peer}" for peer in peers]
        folder.mkdir()

    def start(self, release, *, synced=True):
        self.stop()
        self.process = subprocess.Popen(
            [sys.executable, DRIVERS / "synced_reader.py", *[json.dumps(self.settings)] * synced],
            cwd=self.folder,
            env=environment({"PYTHONPATH": str(Path(APPS_PYTHON).parents[1] / f"reader-{release}")}),
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            encoding="utf-8",
        )

    def stop(self):
        if self.process:
            self.process.communicate(timeout=TIMEOUT_S)
            self.process = None

    def do(self, *expressions):
        """Evaluate expressions in the driver, and return the value of the last."""
        for expression in expressions:
            print(expression, file=self.process.stdin, flush=True)
            answer = self.process.stdout.readline()
            assert answer, f"{self.folder.name} ended at {expression}"
        return json.loads(answer)


@pytest.fixture
def devices(tmp_path):
    ports = {name: free_port() for name in ("desk", "lap", "phone")}
    devices = [Device(tmp_path / name, port, {*ports.values()} - {port}) for name, port in ports.items()]
    yield devices
    for device in devices:
        device.stop()


@pytest.fixture
def publish(tmp_path):
    def write_feed(file, title, **entries):
        items = "".join(
            f"<item><guid isPermaLink='false'>{key}</guid><title>{text}</title><author>Ann</author></item>"
            for key, text in entries.items()
        )
        feed = f"<rss version='2.0'><channel><title>{title}</title>{items}</channel></rss>"
        (tmp_path / "feeds" / file).write_text(feed, encoding="utf-8")

    (tmp_path / "feeds").mkdir()
    return write_feed


def sync(devices):
    for device in devices * 2:  # a device may answer what it has received with a merge
        device.do("node.wait_synced()")


@contextmanager
def apart(devices):
    for device in devices:
        device.do("node.set_online(False)")
    yield
    for device in devices:
        device.do("node.set_online(True)")
    sync(devices)


def assert_shown(device, entries):
    """Assert that a device shows exactly these entries, and finds each by its present title and feed."""
    assert device.do("view()") == entries
    assert device.do("broken_invariants()") == {}
    for key, (feed, title, *_) in entries.items():
        assert device.do(f"search('feed: {feed} AND title: {title}')") == [key]


def assert_settled(devices, entries):
    for device in devices:
        assert_shown(device, entries)
        assert device.do("needs_attention()") == []
        assert device.do("node.check().count") == 0


def test_three_devices_through_an_upgrade(devices, publish):
    desk, lap, phone = devices

    # Two devices have their own data before the first release with sync. The third is a new installation.
    publish("garden", "Garden", plum="Plums", pear="Pears")
    publish("news", "News", rain="Rain")
    publish("code", "Code", sql="Joins")
    for device in desk, lap:
        device.start(OLD, synced=False)
    desk.do("subscribe('garden', 'news')", "app.mark_entry_as_read(('garden', 'plum'))", "app.update_search()")
    lap.do("subscribe('garden', 'code')", "app.mark_entry_as_important(('garden', 'pear'))", "app.update_search()")
    for device in devices:
        device.start(OLD)
    for device in lap, phone:
        device.do(f"node.join({desk.do('node.invite().invite')!r})")
    sync(devices)
    entries = {
        "plum": ["Garden", "Plums", "Ann", "read"],
        "pear": ["Garden", "Pears", "Ann", "important"],
        "rain": ["News", "Rain", "Ann"],
        "sql": ["Code", "Joins", "Ann"],
    }
    assert_settled(devices, entries)

    # Two devices fetch the same new and changed entries. A feed is renamed, one moves, and one is deleted.
    publish("garden", "Garden", plum="Damsons", pear="Pears", fig="Figs")
    publish("moved", "Code", sql="Joins")
    with apart(devices):
        desk.do("app.update_feed('garden')", "app.mark_entry_as_read(('garden', 'fig'))", "app.delete_feed('news')")
        lap.do("app.update_feed('garden')", "app.set_tag(('code', 'sql'), 'later')")
        lap.do("app.change_feed_url('code', 'moved')", "app.update_feed('moved')")
        phone.do("app.set_feed_user_title('garden', 'Orchard')", "app.set_tag(('garden', 'plum'), 'jam')")
    entries = {
        "plum": ["Orchard", "Damsons", "Ann", "read", "jam"],
        "pear": ["Orchard", "Pears", "Ann", "important"],
        "fig": ["Orchard", "Figs", "Ann", "read"],
        "sql": ["Code", "Joins", "Ann", "later"],
    }
    assert_settled(devices, entries)

    # While the releases differ, neither is shown an author that it cannot read.
    desk.start(NEW)
    publish("music", "Music", lute="Lutes")
    publish("moved", "Code", sql="Joins", wal="Journals")
    desk.do("subscribe('music')", "app.mark_entry_as_unread(('garden', 'plum'))")
    lap.do("app.update_feed('moved')", "app.mark_entry_as_read(('moved', 'sql'))")
    sync(devices)
    from_new = {"lute": ["Music", "Lutes", "Ann"], "plum": ["Orchard", "Damsons", "Ann", "jam"]}
    from_old = {"wal": ["Code", "Journals", "Ann"], "sql": ["Code", "Joins", "Ann", "read", "later"]}
    assert_shown(desk, entries | from_new)
    for device in lap, phone:
        assert_shown(device, entries | from_old)
        assert device.do("needs_attention()") == ["versions-differ"]

    # The other two upgrade without having seen each other's migration.
    with apart(devices):
        for device in phone, lap:
            device.start(NEW)
            device.do("node.set_online(False)")
    assert_settled(devices, entries | from_new | from_old)
