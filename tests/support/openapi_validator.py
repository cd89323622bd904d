"""ASGI middleware that checks responses against the OpenAPI document: status, headers, media type and JSON fields."""

import json
import re
from copy import deepcopy
from functools import cache

from jsonschema import Draft202012Validator
from starlette.types import ASGIApp, Message, Receive, Scope, Send

from gateway.http.app import build_app
from gateway.http.openapi import build_document
from tests.support.fake_stream import FakeStreamNode


@cache
def list_declared() -> list:
    """Return the prefix and the declaration of every route."""
    return build_app(FakeStreamNode(), is_ready=bool, render_metrics=bytes, now_ms=int).app.state.declared


@cache
def index_routes() -> dict:
    """Return the declarations by their method and path, without prefix and convertors."""
    return {re.sub(r":\w+", "", route.name): route for _, route in list_declared()}


@cache
def strict_document() -> dict:
    """Return the OpenAPI document, changed so that objects allow no undocumented properties."""
    found = deepcopy(build_document(list_declared()))
    for schema in found["components"]["schemas"].values():
        if "properties" in schema and schema["title"] != "Problem":
            schema["additionalProperties"] = False
    return json.loads(json.dumps(found))


@cache
def templates() -> list[tuple[re.Pattern[str], str]]:
    """Return the path patterns in matching order: literal paths first, and paths with `{group}` last.

    A group name may contain slashes, so longer paths come before shorter ones.
    """
    paths = sorted(strict_document()["paths"], key=lambda path: ("{group}" in path, "{" in path, -path.count("/")))
    return [
        (
            re.compile(
                re.sub(r"\\\{(\w+)\\\}", lambda one: ".+" if one[1] in {"group", "user"} else "[^/]+", re.escape(path))
            ),
            path,
        )
        for path in paths
    ]


@cache
def validator(name: str) -> Draft202012Validator:
    return Draft202012Validator({"$ref": f"#/components/schemas/{name}", "components": strict_document()["components"]})


def is_required(header: str) -> bool:
    return strict_document()["components"]["headers"][header]["required"]


def find_operation(method: str, path: str) -> dict | None:
    found = next((template for form, template in templates() if form.fullmatch(path)), None)
    if found is None:
        return None
    return strict_document()["paths"][found].get("get" if method == "HEAD" else method.lower())


class OpenApiValidator:
    def __init__(self, app: ASGIApp) -> None:
        self.app = app

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        operation = find_operation(scope["method"], scope["path"])
        status, media, body, headers = 0, "", b"", set[str]()

        async def record_and_send(message: Message) -> None:
            nonlocal status, media, body, headers
            if message["type"] == "http.response.start":
                status = message["status"]
                headers = {name.decode().lower() for name, _ in message["headers"]}
                media = dict(message["headers"]).get(b"content-type", b"").decode().partition(";")[0]
            else:
                body += message.get("body", b"")
            await send(message)

        await self.app(scope, receive, record_and_send)
        if operation is None:
            return
        assert str(status) in operation["responses"], f"{scope['method']} {scope['path']}: {status} is not documented"
        content = operation["responses"][str(status)].get("content", {})
        required_headers = {
            name for name in operation["responses"][str(status)].get("headers", {}) if is_required(name)
        }
        assert {name.lower() for name in required_headers} <= headers, (
            f"{scope['method']} {scope['path']}: {status} lacks headers"
        )
        if body:
            assert media in content, f"{scope['method']} {scope['path']}: {status} as {media!r} is not documented"
        schema = content.get(media, {}).get("schema", {})
        if body and "$ref" in schema:
            validator(schema["$ref"].rpartition("/")[2]).validate(json.loads(body))
