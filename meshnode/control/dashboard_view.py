"""The result of `open-dashboard` and the location of the login file."""

from __future__ import annotations

from pathlib import Path
from typing import Final

from meshnode.api.views.common import View

LOGIN_PAGE: Final = "dashboard.html"  # a file of mode 0600, because other users could see a URL in the browser's argv


class DashboardView(View, frozen=True, kw_only=True):
    """A single-use dashboard login URL and its expiry time in Unix milliseconds."""

    url: str
    expires_ms: int


def login_page_path(home: Path) -> Path:
    return home / LOGIN_PAGE
