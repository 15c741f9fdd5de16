"""A browser's sign-in to the dashboard, as another server on the same host sees it."""

import threading
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

import pytest
from playwright.sync_api import expect
from support.dashboard import MeshInMemory, Served, peer, visiting


@pytest.fixture
def neighbour():
    """Yield the address of a server on another port, and the headers of the requests that it has received."""
    received = []

    class Handler(BaseHTTPRequestHandler):
        def do_GET(self):
            received.append(self.headers)
            self.send_response(200)
            self.send_header("Content-Type", "text/html")
            self.end_headers()
            self.wfile.write(b"<h1>Neighbour</h1>")

    with ThreadingHTTPServer(("127.0.0.1", 0), Handler) as server:
        threading.Thread(target=server.serve_forever).start()
        yield f"http://127.0.0.1:{server.server_port}", received
        server.shutdown()


def test_a_server_on_another_port_gets_no_part_of_the_sign_in(browser, neighbour):
    address, received = neighbour
    with Served(MeshInMemory([peer(0)])) as served, visiting(browser, served) as (page, watch):
        (cookie,) = page.context.cookies()
        watch.at(address)
        page.evaluate("address => { location.href = address }", address)  # as a link would, with a referrer
        expect(page.locator("h1")).to_have_text("Neighbour")
        for path in ("/members", "/enter", "/static/app.css", "/~/"):
            page.goto(address + path)
        readable = page.evaluate("document.cookie + JSON.stringify(localStorage)")
    learned = readable + "".join(map(str, received))
    assert len(received) >= 5
    assert cookie["value"] not in learned
    assert served.root not in learned


def test_a_bookmark_works_only_in_the_browser_that_is_signed_in(browser):
    with Served(MeshInMemory([peer(0)])) as served, visiting(browser, served) as (page, watch):
        watch.expects_loss = True  # the first answer is a refusal
        for bookmark in (f"http://127.0.0.1:{served.port}", f"http://127.0.0.1:{served.port}/~earlier"):
            page.goto(f"{bookmark}/conflicts?show=all", wait_until="commit")
            expect(page).to_have_url(f"{served.origin}/conflicts?show=all")
        with browser.new_context() as other:
            assert other.new_page().goto(served.origin + "/").status == 403
