"""HTTP client for a Confluent-compatible schema registry.

Nodes and `cep` apps use it. The URL may contain a user and a password, which never appear in messages. Redirects are
not followed, so that only the operator decides which hosts are contacted.
"""

from base64 import b64encode
from collections.abc import Generator, Sequence
from contextlib import contextmanager, suppress
from hashlib import sha256
from http import HTTPStatus
from http.client import HTTPConnection, HTTPException, HTTPSConnection, IncompleteRead
from pathlib import Path
from socket import SHUT_RDWR
from threading import Timer
from typing import Annotated, Final
from urllib.parse import SplitResult, quote, unquote, urlsplit
from uuid import UUID

import msgspec

from oscompat.resolver import RESOLVER
from oscompat.tls import make_client_context

from ..errors import InvalidRegistryUrlError, RegistryAwayError, SchemaFetchError, UnreadableSchemaError
from .schema_bundles import COPIED_PREFIX, AssignedId, SchemaBundle, build_bundle
from .schema_cache import REFERENCES_MAX, SchemaId, SchemaKind, SchemaText

TIMEOUT_S: Final = 3.0
RESPONSE_BYTES_MAX: Final = 1 << 20

_MEDIA_TYPES: Final = "application/vnd.schemaregistry.v1+json, application/json"
# Confluent's SchemasResource.getSchema returns these for a single schema that it cannot parse or format.
_STATUSES_OF_ONE_SCHEMA: Final = frozenset({400, 422, 500})
_REJECTIONS: Final = frozenset({400, 401, 403, 404, 405, 409, 413, 422, 501})
# Confluent's error codes for a subject, a version and a schema that do not exist.
_NOT_FOUND_CODES: Final = frozenset({40401, 40402, 40403})


class _Reference(msgspec.Struct, frozen=True):
    subject: str
    version: int
    name: str = ""


class _VersionResponse(msgspec.Struct, frozen=True):
    subject: str
    version: int
    id: Annotated[int, msgspec.Meta(gt=0, lt=1 << 31)]
    guid: UUID | None = None


class _SchemaResponse(msgspec.Struct, frozen=True, rename="camel"):
    """A schema as the registry returns it. A missing type means Avro."""

    schema: str
    schema_type: str = "AVRO"
    references: Sequence[_Reference] = ()


class _ErrorResponse(msgspec.Struct, frozen=True):
    error_code: int


class HttpSchemaRegistry:
    """Fetches schemas by id. `public_url` is the registry's URL without the user and password."""

    def __init__(self, url: str, setting: str = "schema_registry_url", *, is_denial_final: bool = False) -> None:
        """Create a client. Messages call the URL `setting`. Raises InvalidRegistryUrlError.

        With `is_denial_final`, a 404 counts only with a registry's error code, because a wrong URL also gives a 404.
        """
        self._is_denial_final = is_denial_final
        parts = _parse_url(url, setting)
        self._setting = setting
        self._host, self._port, self._is_https = parts.hostname or "", parts.port, parts.scheme == "https"
        self._path = parts.path.rstrip("/")
        self._authority = parts.netloc.rpartition("@")[2]
        self.public_url = f"{parts.scheme}://{self._authority}{self._path}"
        self._headers = {"Accept": _MEDIA_TYPES}
        if parts.username is not None:
            user = f"{unquote(parts.username)}:{unquote(parts.password or '')}"
            self._headers["Authorization"] = f"Basic {b64encode(user.encode()).decode()}"

    def folder(self, schemas: Path) -> Path:
        """Return this registry's cache folder under `schemas`. Schema ids are only unique within one registry."""
        return schemas / sha256(f"{self._authority}{self._path}".encode()).hexdigest()[:16]

    def fetch(self, schema_id: SchemaId) -> tuple[SchemaKind, SchemaText]:
        """Fetch a schema with all schemas that it references. Raises: RegistryAwayError, UnreadableSchemaError."""
        path = _make_schema_path(schema_id)
        found = self._request_schema(path)
        try:
            kind = SchemaKind(found.schema_type.lower())
        except ValueError:
            raise UnreadableSchemaError(f"the schema type {found.schema_type[:40]!r} is not supported") from None
        if kind is SchemaKind.JSON:
            # Only proposals read a JSON Schema, and they do not follow its references.
            return kind, SchemaText(found.schema)
        format_query = "?format=serialized" if kind is SchemaKind.PROTOBUF else ""
        if format_query:
            found = self._request_schema(path + format_query)
        references: dict[_Reference, str] = {}
        self._add_references(found, format_query, references, [])
        return kind, SchemaText(found.schema, [*references.values()])

    def find_bundle(self, schema_id: SchemaId) -> SchemaBundle | None:
        """Return a schema as registered, or None if it is denied. Raises: RegistryAwayError, SchemaFetchError."""

        def get_version(subject: str, version: int) -> _SchemaResponse:
            return self._request_schema(f"{_make_subject_path(subject)}/versions/{version}?deleted=true")

        try:
            return tuple(build_bundle(self._request_schema(_make_schema_path(schema_id)), get_version))
        except RegistryAwayError, SchemaFetchError:
            raise
        except UnreadableSchemaError:
            return None

    def list_subjects(self, schema_id: SchemaId) -> list[str]:
        """Return the subjects that have a schema, or none if the registry does not say. Raises: RegistryAwayError."""
        status, body = self._request(f"{_make_schema_path(schema_id)}/subjects")
        if status >= HTTPStatus.INTERNAL_SERVER_ERROR:
            raise RegistryAwayError(f"the schema registry at {self._authority} returned HTTP {status}")
        try:
            return msgspec.json.decode(body, type=list[str])
        except msgspec.DecodeError:
            return []

    def register_bundle(self, subject: str, bundle: SchemaBundle) -> AssignedId:
        """Find a schema in `subject`, or else register it. Raises: RegistryAwayError, UnreadableSchemaError.

        Each schema gets a subject of its own, so that it neither changes a latest version nor has to be compatible.
        """
        versions: list[_VersionResponse] = []
        for part in bundle:
            references = [_Reference(versions[at].subject, versions[at].version, name) for name, at in part.references]
            body = msgspec.json.encode(_SchemaResponse(part.text, part.schema_type, references))
            own = f"{COPIED_PREFIX}{subject}.{sha256(body).hexdigest()[:16]}"
            if (found := self._look_up(own, body) or self._look_up(subject, body)) is None:
                status, _ = self._request(f"{_make_subject_path(own)}/versions", body)
                if (found := self._look_up(own, body)) is None:
                    failure = UnreadableSchemaError if status in _REJECTIONS else RegistryAwayError
                    raise failure(
                        f"the schema registry at {self._authority} did not register {own!r} (HTTP {status});"
                        f" allow that for the user in {self._setting}, or register the schema under {subject!r}"
                    )
            versions.append(found)
        return AssignedId(versions[-1].id, None if versions[-1].guid is None else str(versions[-1].guid))

    def _look_up(self, subject: str, body: bytes) -> _VersionResponse | None:
        try:
            return msgspec.json.decode(self._request(_make_subject_path(subject), body)[1], type=_VersionResponse)
        except msgspec.DecodeError:
            return None

    def _add_references(
        self, found: _SchemaResponse, format_query: str, known: dict[_Reference, str], ancestors: Sequence[_Reference]
    ) -> None:
        """Fetch the references of a schema into `known`, each after its own dependencies.

        Raises: RegistryAwayError, UnreadableSchemaError.
        """
        for one in (_Reference(named.subject, named.version) for named in found.references):
            if one in known or one in ancestors:
                continue
            if len(known) + len(ancestors) >= REFERENCES_MAX:
                raise UnreadableSchemaError(f"the schema references more than {REFERENCES_MAX} other schemas")
            # A schema stays valid when a version that it refers to is soft-deleted.
            query = f"{format_query}&deleted=true" if format_query else "?deleted=true"
            response = self._request_schema(f"{_make_subject_path(one.subject)}/versions/{one.version}{query}")
            self._add_references(response, format_query, known, [*ancestors, one])
            known[one] = response.schema

    def _request_schema(self, path: str) -> _SchemaResponse:
        """Request one schema and decode the response. Raises: RegistryAwayError, UnreadableSchemaError."""
        registry_label = f"the schema registry at {self._authority}"
        status, body = self._request(path)
        if status == HTTPStatus.NOT_FOUND:
            if self._is_denial_final and _read_error_code(body) not in _NOT_FOUND_CODES:
                raise RegistryAwayError(f"{self.public_url} returned HTTP {status}, but not as a schema registry does")
            raise UnreadableSchemaError(f"{registry_label} does not have the schema")
        if status == HTTPStatus.FORBIDDEN:
            raise SchemaFetchError(
                f"{registry_label} returned HTTP {status}: allow the user in {self._setting} to read the schema"
            )
        if status in _STATUSES_OF_ONE_SCHEMA:
            raise SchemaFetchError(f"{registry_label} returned HTTP {status}")
        if status == HTTPStatus.UNAUTHORIZED:
            raise RegistryAwayError(
                f"{registry_label} returned HTTP {status}: put a valid user and password in {self._setting}"
            )
        if status != HTTPStatus.OK:
            raise RegistryAwayError(f"{registry_label} returned HTTP {status}")
        if len(body) > RESPONSE_BYTES_MAX:
            raise UnreadableSchemaError(f"the schema is larger than {RESPONSE_BYTES_MAX} bytes")
        try:
            return msgspec.json.decode(body, type=_SchemaResponse)
        except msgspec.DecodeError as error:
            raise RegistryAwayError(f"{registry_label} did not return a schema: check {self._setting}") from error

    def _request(self, path: str, content: bytes | None = None) -> tuple[int, bytes]:
        """Send a GET, or a POST with `content`, and return the status and the body. Raises: RegistryAwayError."""
        try:
            return self._send(self._path + path, content)
        except (OSError, HTTPException) as error:
            cause = str(error) or type(error).__name__
            raise RegistryAwayError(f"the schema registry at {self._authority} does not respond ({cause})") from error

    def _send(self, target: str, content: bytes | None) -> tuple[int, bytes]:
        if self._is_https:
            context = make_client_context()
            connection = HTTPSConnection(self._host, self._port, timeout=TIMEOUT_S, context=context)
        else:
            connection = HTTPConnection(self._host, self._port, timeout=TIMEOUT_S)
        connection._create_connection = RESOLVER.create_connection  # noqa: SLF001  # pyright: ignore[reportAttributeAccessIssue] - the stubs omit this hook
        with _connect_with_deadline(connection):
            headers = self._headers if content is None else {**self._headers, "Content-Type": "application/json"}
            connection.request("GET" if content is None else "POST", target, content, headers)
            response = connection.getresponse()
            body = response.read(RESPONSE_BYTES_MAX + 1)
            if response.length and len(body) <= RESPONSE_BYTES_MAX:
                raise IncompleteRead(body, response.length)
            return response.status, body


def _make_schema_path(schema_id: SchemaId) -> str:
    return f"/schemas/{'ids' if isinstance(schema_id, int) else 'guids'}/{schema_id}"


def _make_subject_path(subject: str) -> str:
    return f"/subjects/{quote(subject, safe='')}"


def _read_error_code(body: bytes) -> int | None:
    try:
        return msgspec.json.decode(body, type=_ErrorResponse).error_code
    except msgspec.DecodeError:
        return None


def _parse_url(url: str, setting: str) -> SplitResult:
    """Parse the registry URL. Raises InvalidRegistryUrlError, which omits the URL because it may contain a password."""
    with suppress(ValueError):  # an invalid port
        parts = urlsplit(url)
        is_single = parts.hostname and parts.port != 0 and not {",", "@"}.intersection(parts.hostname + parts.path)
        if is_single and parts.scheme in {"http", "https"} and not (parts.query or parts.fragment):
            return parts
    raise InvalidRegistryUrlError(
        f"{setting} must be a single URL such as http://127.0.0.1:8081. In a password, write / as %2F and @ as %40."
    )


@contextmanager
def _connect_with_deadline(connection: HTTPConnection) -> Generator[None]:
    """Connect, and shut the socket down at a deadline, even if the response trickles in. Raises: OSError."""
    try:
        connection.connect()
        socket = connection.sock

        def end() -> None:
            with suppress(OSError):
                socket.shutdown(SHUT_RDWR)

        timer = Timer(TIMEOUT_S, end)
        timer.daemon = True
        timer.start()
        try:
            yield
        finally:
            timer.cancel()
    finally:
        connection.close()
