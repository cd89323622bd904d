"""The built-in schema registry of an in-process node, behind its HTTP routes."""

import json
from urllib.parse import unquote

from gateway.authentication.login_throttle import LoginThrottle
from gateway.authentication.request_auth import AuthServices
from gateway.http.app import build_app
from tests.support.asgi import AsgiResponse, Client
from tests.support.openapi_validator import OpenApiValidator
from timesplit.assembly.wiring import NodeAssembly


def record_schema(name: str = "R", **fields: object) -> str:
    """Return an Avro record in its canonical form. A field is a type, or a dictionary with its other members."""
    members = [{"name": key, **(one if isinstance(one, dict) else {"type": one})} for key, one in fields.items()]
    return json.dumps({"type": "record", "name": name, "fields": members}, separators=(",", ":"))


class RegistryClient:
    """Sends requests to one node. A target is a percent-encoded path with its query."""

    def __init__(self, assembly: NodeAssembly, *, tokens=None) -> None:
        self.node = node = assembly.node
        self.service = assembly.registry
        app = build_app(
            node,
            is_ready=lambda: True,
            render_metrics=lambda _: (b"", "text/plain"),
            now_ms=node.now_ms,
            logins=AuthServices(throttle=LoginThrottle(first_delay_ms=0), tokens=tokens),
            registry=self.service,
        )
        self._app = OpenApiValidator(app)

    async def send(self, method: str, target: str, body: object = None, **headers: str) -> AsgiResponse:
        path, _, query = target.partition("?")
        content = None if body is None else [json.dumps(body).encode()]
        return await Client(self._app).request(method, unquote(path), content, query=query, raw_path=path, **headers)

    async def call(self, method: str, target: str, body: object = None, **headers: str):
        """Return the JSON body of a successful response."""
        response = await self.send(method, target, body, **headers)
        assert response.status == 200, response.body
        return response.json()

    async def get(self, target: str, **headers: str):
        return await self.call("GET", target, **headers)

    async def fail(self, method: str, target: str, body: object = None, **headers: str) -> int:
        """Return the error code of a response, which must start with its status."""
        response = await self.send(method, target, body, **headers)
        assert response.status != 200, response.body
        assert response.json()["error_code"] // 100 == response.status
        assert response.json()["message"]
        return response.json()["error_code"]

    async def register(self, subject: str, schema: str, **members: object) -> int:
        return (await self.call("POST", f"/subjects/{subject}/versions", {"schema": schema, **members}))["id"]

    async def purge(self, target: str) -> None:
        await self.call("DELETE", target)
        await self.call("DELETE", f"{target}?permanent=true")
