"""Generates the endpoints of docs/reference/http-api.md, and their ACLs, from the node's OpenAPI document."""

import json
import re
from collections.abc import Iterator
from dataclasses import dataclass
from functools import cache
from typing import Any, Final

from gateway.http.openapi import JSON, build_document
from tests.support.openapi_validator import list_declared

from .markdown import (
    format_choices,
    format_paragraphs,
    format_range,
    format_table,
    format_text,
    join_alternatives,
    make_anchor,
)

Json = dict[str, Any]

INTERNAL: Final = "Endpoints for Timesplit's own clients"
# The page's sections in their order, each with a pattern for the start of its endpoints' paths without /api/v1.
SECTIONS: Final = {
    "Topics": r"/topics(/\{topic\}(/configs|/limits|/partitions|/unread|/proposal|/time-survey)?)?$",
    "Inserts and erasures": r"/topics/\{topic\}/(records|flush|leases|erasures|deletions)|/preview",
    "Events, aggregates and SQL": r"/topics/\{topic\}/(events|aggregate|latest|offsets)|/sql|/queries|/time$",
    "Splits and watermarks": r"/topics/\{topic\}/(splits|watermark|lateness|ticks)",
    "Consumer groups and apps": r"/groups|/topics/\{topic\}/groups|/apps",
    "Edge sync": r"(/topics/\{topic\})?/(sync|sources)",
    "Standby": r"/standby$",
    "Logins, users, ACLs and quotas": r"/(login|users|acls|quotas)",
    "Cluster": r"/cluster(?!.*/kafka$)",
    "Health, metrics and the console": r"/(health|metrics|openapi.json|$)",
    "Schema registry": r"/(schema-registry(/adopt)?$|subjects|compatibility|schemas|contexts|associations|config|mode)",
    "InfluxDB": r"/(ping|query$|write|api/v[23]/)",
    "Iceberg REST catalog": r"/iceberg/",
    INTERNAL: r"(/topics/\{topic\})?/(backup|restore|mirror)|/standby/|/body-parts|/heartbeats|.*/(kafka|imports)$"
    r"|/topics/\{topic\}/producers",
}


@dataclass(frozen=True)
class Endpoint:
    method: str
    path: str
    operation: Json

    @property
    def name(self) -> str:
        return f"{self.method} {self.path}"

    @property
    def required_acls(self) -> str:
        return self.operation["x-right"]

    @property
    def section(self) -> str:
        path = self.path.removeprefix("/api/v1")
        titles = [title for title, pattern in SECTIONS.items() if re.match(pattern, path)]
        assert len(titles) == 1, f"{self.name} must match one of the SECTIONS in {__name__}, but matches {titles}"
        return titles[0]


@cache
def load_document() -> Json:
    """Return /openapi.json as a client receives it."""
    return json.loads(json.dumps(build_document(list_declared())))


def list_endpoints() -> list[Endpoint]:
    return [
        Endpoint(method.upper(), path, operation)
        for path, operations in load_document()["paths"].items()
        for method, operation in operations.items()
    ]


def group_endpoints() -> dict[str, list[Endpoint]]:
    sections: dict[str, list[Endpoint]] = {title: [] for title in SECTIONS}
    for endpoint in list_endpoints():
        sections[endpoint.section].append(endpoint)
    return sections


def render_required_acls() -> Iterator[str]:
    """Yield a table of the required ACLs for each section of the HTTP reference."""
    for title, endpoints in group_endpoints().items():
        yield f"### {title}"
        rows = [(format_link(endpoint, "http-api.md"), endpoint.required_acls) for endpoint in endpoints]
        yield format_table(("Endpoint", "Required ACLs"), rows)


def render_endpoints() -> Iterator[str]:
    """Yield each section with its endpoints, and then the objects that their request bodies contain."""
    sections = group_endpoints()
    yield "\n".join(f"- [{title}]({make_anchor(title)})" for title in [*sections, "Objects in request bodies"])
    linked_objects: list[str] = []
    for title, endpoints in sections.items():
        yield f"## {title}"
        if title == INTERNAL:
            yield (
                "Backups, restores, mirrors, standbys and edges call these endpoints. Their nested objects are"
                " Timesplit's stored structures, which `/openapi.json` describes."
            )
        rows = [(format_link(endpoint), format_text(endpoint.operation["summary"])) for endpoint in endpoints]
        yield format_table(("Endpoint", "Purpose"), rows)
        for endpoint in endpoints:
            yield from render_endpoint(endpoint, None if title == INTERNAL else linked_objects)

    yield "## Objects in request bodies"
    # The list grows during the loop, because an object can contain further objects.
    for name in linked_objects:
        yield f"### {name}"
        yield from render_object(find_schema(name), linked_objects)


def format_link(endpoint: Endpoint, page: str = "") -> str:
    return f"[`{endpoint.name}`]({page}{make_anchor(endpoint.name)})"


def render_endpoint(endpoint: Endpoint, linked_objects: list[str] | None) -> Iterator[str]:
    operation = endpoint.operation
    assert operation["summary"], f"{endpoint.name} needs a docstring"
    yield f"### {endpoint.name}"
    yield f"{format_text(operation['summary'])}."
    yield f"**Required ACLs:** {endpoint.required_acls}."

    rows = [format_parameter(parameter) for parameter in operation["parameters"] if parameter["in"] != "path"]
    if rows:
        yield format_table(("Parameter", "Type", "Description"), rows)

    content = operation.get("requestBody", {}).get("content", {})
    if content:
        yield f"**Request body:** {format_choices(content)}."
    if "schema" in content.get(JSON, {}):
        yield from render_object(find_schema(content[JSON]["schema"]["$ref"]), linked_objects)
    yield format_response(operation)


def format_parameter(parameter: Json) -> tuple[str, str, str]:
    name = f"`{parameter['name']}`"
    if parameter["in"] == "header":
        name += " (header)"
    description = format_text(parameter["description"])
    if parameter.get("required"):
        description += " Required."
    return name, format_type(parameter["schema"], None), description


def format_response(operation: Json) -> str:
    """Describe the successful responses: their statuses, media types and top-level JSON fields."""
    responses = {status: response for status, response in operation["responses"].items() if status.startswith("2")}
    content = {media: body for response in responses.values() for media, body in response.get("content", {}).items()}
    text = f"**Response:** {join_alternatives(list(responses))}"
    text += f" with {format_choices(content)}." if content else "."
    if "schema" in content.get(JSON, {}):
        names = find_schema(content[JSON]["schema"]["$ref"]).get("properties", {})
        if names:
            text += f" JSON fields: {', '.join(f'`{name}`' for name in names)}."
    return text


def find_schema(reference: str) -> Json:
    return load_document()["components"]["schemas"][reference.rpartition("/")[2]]


def render_object(schema: Json, linked_objects: list[str] | None) -> Iterator[str]:
    # Under its endpoint, the sentence "Body of POST /topics." says nothing.
    description = re.sub(r"^Body of [A-Z]+ \S+\.", "", schema.get("description", ""))
    yield from format_paragraphs(description)
    rows = [
        (f"`{name}`", format_type(field, linked_objects), format_default(field, is_required=name in schema["required"]))
        for name, field in schema["properties"].items()
    ]
    yield format_table(("Field", "Type", "Default"), rows)


def format_default(field: Json, *, is_required: bool) -> str:
    if is_required:
        return "required"
    return f"`{json.dumps(field['default'])}`" if "default" in field else "optional"


def format_type(schema: Json, linked_objects: list[str] | None) -> str:
    """Describe a JSON schema in words. Unless `linked_objects` is None, link named objects and add them to it."""
    if "$ref" in schema:
        return format_reference(find_schema(schema["$ref"]), linked_objects)
    if "anyOf" in schema:
        return format_union(schema, linked_objects)
    if "enum" in schema:
        return format_choices(schema["enum"])
    if "items" in schema and schema["items"] is not False:
        return f"array of {format_element(schema['items'], linked_objects)}"
    if "additionalProperties" in schema:
        return f"map of {format_element(schema['additionalProperties'], linked_objects)}"
    return format_scalar(schema)


def format_union(schema: Json, linked_objects: list[str] | None) -> str:
    """Describe the alternatives in a fixed order, because their order in the schema depends on msgspec's version."""
    alternatives = {format_type(alternative, linked_objects) for alternative in schema["anyOf"]}
    if schema.get("default", "") is None:
        # The default already shows that the field accepts null.
        alternatives.discard("null")
    # Containers come last, because "array of string or string" could be misread.
    return join_alternatives(sorted(alternatives, key=lambda text: (" of " in text, text == "null", text)))


def format_reference(schema: Json, linked_objects: list[str] | None) -> str:
    if "enum" in schema:
        return format_choices(schema["enum"])
    if linked_objects is None or "properties" not in schema:
        return schema["type"]
    name = schema["title"]
    if name not in linked_objects:
        linked_objects.append(name)
    return f"[{name}]({make_anchor(name)})"


def format_element(schema: Json, linked_objects: list[str] | None) -> str:
    text = format_type(schema, linked_objects)
    return f"({text})" if " or " in text else text


def format_scalar(schema: Json) -> str:
    if schema.get("contentEncoding") == "base64":
        return "base64 string"
    kind = schema.get("type", "any value")
    bounds = format_range(schema.get("minimum"), schema.get("maximum"))
    return f"{kind} ({bounds})" if bounds else kind
