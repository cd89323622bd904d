"""A minimal Iceberg REST catalog, backed by pyiceberg's SQL catalog, that serves the requests of an export."""

import json
from collections.abc import Iterator
from contextlib import contextmanager
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from threading import Lock, Thread

from pyiceberg.catalog.rest import CreateTableRequest, TableResponse
from pyiceberg.catalog.sql import SqlCatalog
from pyiceberg.exceptions import CommitFailedException, NoSuchTableError
from pyiceberg.table import CommitTableRequest, Table


class RestCatalogServer(ThreadingHTTPServer):
    """The next `lost_responses` commits are applied but get a 502, so the client cannot know their outcome."""

    def __init__(self, folder: Path) -> None:
        super().__init__(("127.0.0.1", 0), _Handler)
        self.address = f"http://127.0.0.1:{self.server_port}"
        self.tables = SqlCatalog("rest", uri=f"sqlite:///{folder}/rest.db", warehouse=f"file://{folder}")
        self.staged: dict[tuple[str, ...], Table] = {}
        self.lost_responses = 0
        self.tokens: set[str | None] = set()
        self.lock = Lock()


@contextmanager
def rest_catalog(folder: Path) -> Iterator[RestCatalogServer]:
    with RestCatalogServer(folder) as server:
        thread = Thread(target=server.serve_forever, kwargs={"poll_interval": 0.05})
        thread.start()
        try:
            yield server
        finally:
            server.shutdown()
            thread.join()
            server.tables.close()


class _Handler(BaseHTTPRequestHandler):
    server: RestCatalogServer

    def do_HEAD(self) -> None:
        self._respond(204 if self.server.tables.namespace_exists(self._parts()[2]) else 404)

    def do_GET(self) -> None:
        self.server.tokens.add(self.headers["Authorization"])
        match self._parts():
            case ["v1", "config"]:
                self._respond(200, '{"defaults": {}, "overrides": {}}')
            case ["v1", "namespaces", namespace, "tables", name]:
                try:
                    self._respond(200, self._table_json(self.server.tables.load_table((namespace, name))))
                except NoSuchTableError as error:
                    self._respond_error(404, error)

    def do_POST(self) -> None:
        body = self.rfile.read(int(self.headers["Content-Length"]))
        with self.server.lock:
            match self._parts():
                case ["v1", "namespaces"]:
                    self.server.tables.create_namespace_if_not_exists(tuple(json.loads(body)["namespace"]))
                    self._respond(200, body.decode())
                case ["v1", "namespaces", namespace, "tables"]:
                    self._create(
                        (namespace,), CreateTableRequest.model_validate({"location": None, **json.loads(body)})
                    )
                case ["v1", "namespaces", namespace, "tables", name]:
                    self._commit((namespace, name), CommitTableRequest.model_validate_json(body))

    def _create(self, namespace: tuple[str, ...], request: CreateTableRequest) -> None:
        assert request.stage_create, "a table must be created together with its first files"
        name = (*namespace, request.name)
        changes = self.server.tables.create_table_transaction(name, request.table_schema, properties=request.properties)
        self.server.staged[name] = changes._table
        self._respond(200, self._table_json(changes._table))

    def _commit(self, name: tuple[str, ...], request: CommitTableRequest) -> None:
        try:
            table = self.server.tables.load_table(name)
        except NoSuchTableError:
            table = self.server.staged[name]
        try:
            done = self.server.tables.commit_table(table, request.requirements, request.updates)
        except CommitFailedException as error:
            self._respond_error(409, error)
            return
        if self.server.lost_responses:
            self.server.lost_responses -= 1
            self._respond_error(502, RuntimeError("the gateway has lost the answer"))
        else:
            self._respond(200, done.model_dump_json())

    def _parts(self) -> list[str]:
        return self.path.partition("?")[0].strip("/").split("/")

    def _table_json(self, table: Table) -> str:
        return TableResponse(metadata=table.metadata, metadata_location=table.metadata_location).model_dump_json()

    def _respond_error(self, status: int, error: Exception) -> None:
        self._respond(
            status, json.dumps({"error": {"message": str(error), "type": type(error).__name__, "code": status}})
        )

    def _respond(self, status: int, body: str = "") -> None:
        self.send_response(status)
        self.send_header("Content-Length", str(len(body.encode())))
        self.end_headers()
        self.wfile.write(body.encode())

    def log_message(self, *_: object) -> None:
        """Suppress request logging."""
