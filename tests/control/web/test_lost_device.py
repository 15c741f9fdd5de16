"""Shutting out a lost first device from another one, in a real browser."""

import sqlite3
from contextlib import closing

from playwright.sync_api import expect
from support.adopted_homes import select
from support.dashboard import Served, overflows, violations, visiting
from support.nodes import free_port
from support.separate import invite, synced, titles, write
from support.waiting import wait_until

from meshnode import Node

ALBUMS = "SELECT title FROM albums ORDER BY 1"


def run(file, sql):
    with closing(sqlite3.connect(file, timeout=60)) as db:
        db.executescript(sql)


def test_two_devices_go_on_without_the_lost_first_one(browser, tmp_path):
    ports = {name: free_port() for name in ("desk", "lap", "phone")}
    files = {name: tmp_path / f"{name}.db" for name in ports}

    def device(name, **options):
        peers = [f"127.0.0.1:{port}" for other, port in ports.items() if other != name]
        settings = {"listen": "127.0.0.1", "port": ports[name], "mdns_enabled": False, "peers": peers}
        return Node.open(tmp_path / name, name=name, **settings, **options)

    def add(served, node, name, title):
        served.do(write(node, **{title: name}))
        run(files[name], f"INSERT INTO albums (title) VALUES ('{title}')")

    desk = device("desk")
    with Served(desk) as first:
        for name, file in files.items():
            run(file, "CREATE TABLE albums (id INTEGER PRIMARY KEY, title TEXT)")
            if name == "desk":
                first.do(desk.adopt_file(file, whole=False))
                add(first, desk, "desk", "early")
                continue
            node = device(name, invite=first.do(invite(desk)))
            with Served(node) as served:
                served.do(node.adopt_file(file, whole=False))
                served.do(node.wait_synced("desk"))
        lost_site = first.do(desk.status()).site

    lap, phone = device("lap"), device("phone")
    with Served(lap) as second, Served(phone) as third:
        wait_until(lambda: len(second.do(lap.members())) == 3)
        third.do(phone.set_online(False))
        add(second, lap, "lap", "unsent1")
        add(third, phone, "phone", "unsent2")

        with visiting(browser, second) as (page, _):
            page.goto(f"{second.origin}/members?device={lost_site}")
            page.get_by_text("Retire…").click()
            expect(page.locator(".confirm-body")).to_contain_text("You must then pair 'phone' again")
            assert (violations(page), overflows(page)) == ([], False)
            page.get_by_role("button", name="Retire desk and move to a new mesh").click()
            expect(page.locator("#said")).to_contain_text("moved to a new mesh without desk", timeout=30_000)
            guide = page.get_by_role("region", name="Pair your other devices again")
            expect(guide).to_contain_text("'phone' is still in the old mesh")
            page.get_by_role("button", name="Create invite").click()
            text = page.locator("#invite-text").inner_text()

            third.do(phone.set_online(True))
            with visiting(browser, third) as (other_page, _):
                other_page.goto(f"{third.origin}/members")
                other_page.get_by_role("link", name="join that mesh").click()
                card = other_page.get_by_role("region", name="Use an invite")
                card.get_by_label("Invite").fill(text)
                card.get_by_role("button", name="Join").click()
                card.get_by_label("Leave the other devices behind").check()
                card.get_by_role("button", name="Join").click()
                expect(other_page.get_by_text("has joined the mesh of lap")).to_be_visible(timeout=30_000)
            expect(guide).to_have_count(0)

        desk = device("desk")
        with Served(desk) as thief:
            recovery = str(desk.home.recovery_key_path)
            thief.do(desk.set_role("lap", "reader", recovery=recovery))
            add(thief, desk, "desk", "stolen")
            add(second, lap, "lap", "later1")
            add(third, phone, "phone", "later2")
            third.do(synced(phone))
            second.do(synced(lap))

            assert not thief.do(desk.wait(timeout_s=3)).complete
            assert not any(each.linked for each in thief.do(desk.peers()))
            assert sorted(thief.do(titles(desk))) == ["early", "stolen"]
            assert select(files["desk"], ALBUMS) == [("early",), ("stolen",)]
        kept = ["early", "later1", "later2", "unsent1", "unsent2"]
        for served, node, name in ((second, lap, "lap"), (third, phone, "phone")):
            served.do(synced(node))
            assert sorted(served.do(titles(node))) == kept
            assert select(files[name], ALBUMS) == [(each,) for each in kept]
            assert served.do(node.conflicts()) == []
