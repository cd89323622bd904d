"""Serves the static files of the web console from memory.

The index page links to them under a content version, and browsers cache those URLs indefinitely. An upgrade changes the
version, so old and new files never run together. Unversioned URLs under /static/ are revalidated on every use.
"""

import re
from collections.abc import Mapping
from dataclasses import dataclass
from hashlib import blake2b
from pathlib import Path
from typing import Final

from starlette.exceptions import HTTPException
from starlette.requests import Request
from starlette.responses import Response
from starlette.types import Receive, Scope, Send

from .api_route import OPEN, ApiRoute

PRELOADED: Final = ("app.js", "stream.js")
"""The modules that the first chart needs. They and their imports are preloaded in parallel."""
_IMPORTED: Final = re.compile(rb'^import .*"\./([\w.]+)";', re.MULTILINE)
TYPES: Final = {".js": "text/javascript", ".css": "text/css", ".html": "text/html"}
CACHE_REVALIDATE: Final = "no-cache"
CACHE_IMMUTABLE: Final = "max-age=31536000, immutable"


@dataclass(frozen=True, slots=True)
class _FileSnapshot:
    state: tuple[tuple[str, int, int], ...]
    bodies: Mapping[str, bytes]
    version: str
    index: bytes


class ConsoleFiles:
    """Serves a directory of static files. Changes to the files take effect when the console is next reloaded."""

    def __init__(self, folder: Path) -> None:
        self._folder = folder
        self._cached: _FileSnapshot | None = None

    @ApiRoute("GET /", OPEN, media=("text/html",))
    async def index(self, _: Request) -> Response:
        """Open the web console."""
        return _file_response("index.html", self._load_files().index, CACHE_REVALIDATE)

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        """Serve a request for a file under /static/."""
        request = Request(scope)
        if request.method not in {"GET", "HEAD"}:
            raise HTTPException(405)
        await self._serve_file(request)(scope, receive, send)

    def _serve_file(self, request: Request) -> Response:
        """Return the requested file. A request for an older version gets the current content, not marked immutable."""
        version, _, name = request.url.path.partition("/static/")[2].rpartition("/")
        is_current_version = self._cached is not None and version == self._cached.version
        snapshot = self._cached if is_current_version and self._cached is not None else self._load_files()
        if "/" in version or (body := snapshot.bodies.get(name)) is None:
            raise HTTPException(404)
        tag = f'"{snapshot.version}"'
        if request.headers.get("if-none-match") == tag:
            return Response(status_code=304, headers={"etag": tag, "cache-control": CACHE_REVALIDATE})
        return _file_response(name, body, CACHE_IMMUTABLE if is_current_version else CACHE_REVALIDATE, etag=tag)

    def _load_files(self) -> _FileSnapshot:
        paths = sorted(path for path in self._folder.iterdir() if path.suffix in TYPES)
        state = tuple((path.name, (stat := path.stat()).st_mtime_ns, stat.st_size) for path in paths)
        if self._cached is None or self._cached.state != state:
            bodies = {path.name: path.read_bytes() for path in paths}
            digest = blake2b(digest_size=8)
            for name, body in bodies.items():
                digest.update(b"%s %d " % (name.encode(), len(body)) + body)
            version = digest.hexdigest()
            self._cached = _FileSnapshot(state, bodies, version, _render_index(bodies, version))
        return self._cached


def _render_index(bodies: Mapping[str, bytes], version: str) -> bytes:
    names = list(PRELOADED)
    for name in names:
        names += [one for found in _IMPORTED.findall(bodies[name]) if (one := found.decode()) not in names]
    loaded = "".join(f'<link rel="modulepreload" href="/static/{name}">\n' for name in names)
    text = bodies["index.html"].decode().replace("</head>", f"{loaded}</head>", 1)
    return text.replace('="/static/', f'="/static/{version}/').encode()


def _file_response(name: str, body: bytes, cache_control: str, **headers: str) -> Response:
    return Response(body, media_type=TYPES[Path(name).suffix], headers={"cache-control": cache_control, **headers})
