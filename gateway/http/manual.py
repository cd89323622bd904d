"""Serves the manual of this release under /manual/, so that the console's link needs no other host.

A page's URL is its path in the repository, such as /manual/docs/index.md, so relative links need no rewriting. The
wheel has the files at the same place relative to this module (see setup.py).
"""

from functools import cached_property
from pathlib import Path
from typing import Final

import anyio
import anyio.to_thread
from starlette.exceptions import HTTPException
from starlette.requests import Request
from starlette.responses import RedirectResponse, Response
from starlette.types import Receive, Scope, Send

ROOT: Final = Path(__file__).parents[2]
MANUAL_PATH: Final = "/manual"
HOME: Final = "docs/index.md"
TOP_PAGES: Final = ("README.md", "CHANGELOG.md", "ARCHITECTURE.md", "CONTRIBUTING.md")
TYPES: Final = {".md": "text/html", ".png": "image/png", ".svg": "image/svg+xml"}
# The diagrams have inline styles, which the node's usual policy forbids.
DIAGRAM_HEADERS: Final = {
    "content-security-policy": "default-src 'none'; style-src 'unsafe-inline'; frame-ancestors 'none'"
}


class Manual:
    """Serves the manual's pages as HTML, and its images. Each file is loaded once, when it is first requested."""

    def __init__(self, root: Path = ROOT) -> None:
        self._root = root
        self._bodies: dict[str, bytes] = {}
        # Clients need no login, so they may occupy only one thread.
        self._limiter = anyio.CapacityLimiter(1)

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        request = Request(scope)
        if request.method not in {"GET", "HEAD"}:
            raise HTTPException(405)
        name = scope["path"].removeprefix(f"{MANUAL_PATH}/")
        if name:
            body = await anyio.to_thread.run_sync(self._load, name, limiter=self._limiter)
            response = Response(
                body, headers=DIAGRAM_HEADERS if name.endswith(".svg") else None, media_type=TYPES[Path(name).suffix]
            )
        else:
            response = RedirectResponse(f"{MANUAL_PATH}/{HOME}")
        await response(scope, receive, send)

    @cached_property
    def _names(self) -> frozenset[str]:
        """The files that may be served. A request's path is only looked up here, so it cannot reach any other file."""
        paths = [*(self._root / name for name in TOP_PAGES), *(self._root / "docs").rglob("*")]
        files = [path for path in paths if path.suffix in TYPES and path.is_file()]
        return frozenset(path.relative_to(self._root).as_posix() for path in files)

    def _load(self, name: str) -> bytes:
        if name not in self._names:
            raise HTTPException(404)
        if name not in self._bodies:
            body = (self._root / name).read_bytes()
            if name.endswith(".md"):
                from .manual_page import render_page  # imported lazily to keep startup fast

                body = render_page(name, body.decode(), self._names).encode()
            self._bodies[name] = body
        return self._bodies[name]
