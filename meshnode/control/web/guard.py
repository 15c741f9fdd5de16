"""Login sessions, access checks and security headers for every dashboard request.

Listening on loopback is not enough: pages of other origins can send requests there, and DNS rebinding can point other
host names at it. A cookie alone is not enough either, because browsers send it to every port of the host. So the pages
are under a secret path, the *root*, and the cookie is limited to that path, which no other server knows.
"""

import hmac
import secrets
from collections.abc import Callable, Mapping
from dataclasses import dataclass
from functools import partial
from typing import Final

from starlette.datastructures import Headers, MutableHeaders
from starlette.requests import Request
from starlette.responses import HTMLResponse
from starlette.types import ASGIApp, Message, Receive, Scope, Send

from meshnode.codec.digest import blake3_256
from meshnode.control.web.rendering import STATIC, Assets

TICKET_S: Final = 60.0  # ticket lifetime
TICKETS: Final = 8  # most open tickets; the oldest is evicted
SESSION_IDLE_S: Final = 12 * 3600.0  # idle timeout
SESSIONS: Final = 16  # most sessions; the least recently used is evicted

ENTER: Final = "/enter"
SAFE: Final = ("GET", "HEAD")
UNSAFE: Final = ("POST",)
COOKIE: Final = "meshnode-session"
COOKIE_BYTES: Final = 16 * 1024  # most Cookie header bytes read; equal to the limit on a request head
COOKIES: Final = 4  # most session cookies tried; another program may set one with the same name
CSP: Final = (
    "default-src 'none'; script-src 'self'; style-src 'self'; connect-src 'self'; img-src 'self' data:; "
    "form-action 'self'; base-uri 'none'; frame-ancestors 'none'"
)
HEADERS: Final[Mapping[str, str]] = {
    "Content-Security-Policy": CSP,
    "X-Content-Type-Options": "nosniff",
    "Referrer-Policy": "same-origin",
    "Cross-Origin-Opener-Policy": "same-origin",
    "Cross-Origin-Resource-Policy": "same-origin",
}
ALIVE: Final = "meshnode.session"  # scope key of a callable that checks and renews the session
_HOW: Final = "open meshnode from the application menu, or run <code>meshnode dashboard</code>"
ENDED: Final = f"This session has ended: {_HOW} again."
_SIGN_IN: Final = f"To sign in, {_HOW} on this machine."


class SessionStore:
    """Single-use login tickets and the browser sessions that they are exchanged for.

    Both are stored as digests, so that memory holds no usable secret, and are compared in constant time.
    """

    def __init__(self, now: Callable[[], float], secret: Callable[[], str]) -> None:
        self.root = f"/~{secret()}"  # session.js recognizes it by the tilde
        self._now = now
        self._secret = secret
        self._tickets: dict[bytes, float] = {}  # digest to expiry time, oldest first
        self._sessions: dict[bytes, float] = {}  # digest to idle deadline, oldest first

    def ticket(self) -> str:
        text = self._secret()
        _store(self._tickets, _digest(text), self._now() + TICKET_S, TICKETS)
        return text

    def redeem(self, ticket: str) -> str | None:
        """Consume a ticket and return a new session, or None if the ticket is invalid."""
        if not self._take(self._tickets, ticket):
            return None
        session = self._secret()
        _store(self._sessions, _digest(session), self._now() + SESSION_IDLE_S, SESSIONS)
        return session

    def renew(self, session: str) -> bool:
        if not self._take(self._sessions, session):
            return False
        # Storing it again makes it the most recently used.
        _store(self._sessions, _digest(session), self._now() + SESSION_IDLE_S, SESSIONS)
        return True

    def _take(self, expiries: dict[bytes, float], text: str) -> bool:
        """Remove the expired entries and that of this secret. Return whether it had a valid one."""
        now = self._now()
        for digest in [digest for digest, ends in expiries.items() if ends <= now]:
            del expiries[digest]
        given = _digest(text)
        # There is no early exit, so that timing reveals nothing.
        matches = [digest for digest in expiries if hmac.compare_digest(digest, given)]
        if matches:
            del expiries[given]
        return bool(matches)


def _store(expiries: dict[bytes, float], digest: bytes, ends: float, most: int) -> None:
    expiries[digest] = ends
    while len(expiries) > most:
        del expiries[next(iter(expiries))]


def _digest(text: str) -> bytes:
    return blake3_256(text.encode("utf-8", "replace"))


@dataclass(frozen=True, slots=True)
class Refusal:
    status: int
    reason: str


_NOT_SIGNED_IN: Final = Refusal(403, _SIGN_IN)


@dataclass(frozen=True, slots=True)
class RequestFacts:
    method: str
    path: str
    host: str
    origin: str | None
    fetch_site: str | None  # Sec-Fetch-Site, which no script can set
    known: bool  # is under the root, and has a valid session cookie


def refusal_of(request: RequestFacts, port: int) -> Refusal | None:
    hosts = (f"127.0.0.1:{port}", f"localhost:{port}")
    if request.host not in hosts:
        return Refusal(403, "The Host header must name this machine.")
    if request.method not in SAFE + UNSAFE:
        return Refusal(405, "Method not allowed.")
    if request.method in UNSAFE and request.origin != f"http://{request.host}":
        return Refusal(403, "Cross-origin requests are not allowed.")
    if request.path == ENTER:  # the ticket alone authorizes this; HEAD must not consume it
        return None if request.method == "GET" else Refusal(405, "A login link must be opened with GET.")
    # Sec-Fetch-Site is "none" for a typed address or bookmark, and absent if the client does not send it.
    if request.fetch_site not in (None, "same-origin", "none"):
        return Refusal(403, "Cross-origin requests are not allowed.")
    if request.path.startswith(STATIC) and request.method in SAFE:  # the sign-in message needs the stylesheet
        return None
    return None if request.known else _NOT_SIGNED_IN


def sessions_in(headers: Headers) -> list[str]:
    """Return up to COOKIES session values.

    Other local programs can set malformed or identically named cookies, which must not hide ours. The header is
    therefore split only at semicolons (RFC 6265 §5.4).
    """
    text = "; ".join(headers.getlist("cookie"))[:COOKIE_BYTES]
    pairs = (each.strip().partition("=") for each in text.split(";"))
    return [value for name, _, value in pairs if name == COOKIE][:COOKIES]


class Guard:
    """Answers every request without a session itself, because the pages of `app` reveal the secret root."""

    def __init__(self, app: ASGIApp, sessions: SessionStore, port: int, assets: Assets) -> None:
        self._app = app
        self._sessions = sessions
        self._port = port
        self._assets = assets
        self._style = assets.url("app.css")

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        if scope["type"] == "http":
            responder = self._responder(Request(scope))
            await responder(scope, receive, _with_headers(send))

    def _responder(self, request: Request) -> ASGIApp:
        headers, path = request.headers, request.scope["path"]
        session = self._session_of(path, headers)
        facts = RequestFacts(
            method=request.method,
            path=path,
            host=headers.get("host", ""),
            origin=headers.get("origin"),
            fetch_site=headers.get("sec-fetch-site"),
            known=session is not None,
        )
        if refusal := refusal_of(facts, self._port):
            return self._refusal_page(refusal, headers)
        if path == ENTER:
            return login_response(self._sessions, request.query_params.get("token", ""), self._style)
        if session is None:
            return self._assets.response(path)
        request.scope["root_path"] = self._sessions.root
        request.scope[ALIVE] = partial(self._sessions.renew, session)
        return self._app

    def _session_of(self, path: str, headers: Headers) -> str | None:
        """Renew and return the request's session. It counts only under the secret root."""
        root = f"{self._sessions.root}/"
        if not hmac.compare_digest(_digest(path[: len(root)]), _digest(root)):
            return None
        return next((each for each in sessions_in(headers) if self._sessions.renew(each)), None)

    def _refusal_page(self, refusal: Refusal, headers: Headers) -> HTMLResponse:
        if refusal != _NOT_SIGNED_IN:
            return plain_page(refusal.reason, refusal.status, self._style)
        if headers.get("hx-request") == "true":  # an open page shows one line in place
            return ended_line()
        script = f'<script src="{self._assets.url("session.js")}" defer></script>'  # follows a bookmark if signed in
        return plain_page(refusal.reason, refusal.status, self._style, head=script)


def plain_page(text: str, status: int, style: str, *, head: str = "", title: str = "Access denied") -> HTMLResponse:
    """Return a minimal page without node data. The arguments are not escaped and must be trusted."""
    page = (
        '<!doctype html><html lang="en"><head><meta charset="utf-8">'
        '<meta name="viewport" content="width=device-width, initial-scale=1">'
        f'<meta name="color-scheme" content="light dark"><title>meshnode</title><link rel="icon" href="data:,">'
        f'<link rel="stylesheet" href="{style}">{head}</head>'
        f'<body><main class="alone"><h1>{title}</h1><p class="card">{text}</p></main></body></html>'
    )
    return HTMLResponse(page, status)


def ended_line() -> HTMLResponse:
    return HTMLResponse(f'<p class="note note-bad">{ENDED}</p>', 403)


def login_response(sessions: SessionStore, ticket: str, style: str) -> HTMLResponse:
    """Exchange a ticket for a session cookie and forward to the dashboard.

    This uses a meta refresh, because an HTTP redirect would count as cross-site and omit the SameSite=Strict cookie.
    """
    session = sessions.redeem(ticket)
    if session is None:
        return plain_page(f"This login link was already used or has expired. {_SIGN_IN}", 403, style)
    start = f"{sessions.root}/"
    refresh_tag = f'<meta http-equiv="refresh" content="0;url={start}">'
    page = plain_page(f'Opening <a href="{start}">the dashboard</a>.', 200, style, head=refresh_tag, title="meshnode")
    page.set_cookie(COOKIE, session, httponly=True, samesite="strict", path=start)
    return page


def new_secret() -> str:
    return secrets.token_urlsafe(32)


def _with_headers(send: Send) -> Send:
    async def sending(message: Message) -> None:
        if message["type"] == "http.response.start":
            headers = MutableHeaders(scope=message)
            headers.update(HEADERS)
            headers.setdefault("Cache-Control", "no-store")
        await send(message)

    return sending
