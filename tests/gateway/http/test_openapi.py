"""The OpenAPI document is valid and covers every route. `openapi_validator` checks responses."""

import json

import pytest
from openapi_spec_validator import OpenAPIV31SpecValidator
from starlette.applications import Starlette
from starlette.datastructures import Headers, QueryParams

from gateway.files.reader import FileFormat
from gateway.http.app import build_app
from gateway.http.middleware import RequestMiddleware
from gateway.http.openapi import API, build_document
from gateway.http.record_bodies import FILE_MEDIA_TYPES, parse_body_spec
from tests.gateway.http.test_app import ApiHarness, assert_problem, get, run
from tests.manual.test_http import list_endpoints
from tests.support.fake_stream import FakeStreamNode
from tests.support.openapi_validator import index_routes, list_declared
from tests.support.tiers import sampled
from timesplit.observability.prometheus import Exposition


def operations() -> dict[str, dict]:
    paths = json.loads(get("/openapi.json").body)["paths"]
    return {f"{method.upper()} {path}": one for path, methods in paths.items() for method, one in methods.items()}


@pytest.mark.system
@pytest.mark.parametrize("stride", sampled([10, 1], quick_count=1))
def test_the_document_is_valid_openapi(stride: int) -> None:
    """One function renders all paths, and the validator is slow, so CI checks a sample of them, with all components."""
    document = json.loads(json.dumps(build_document(list_declared())))
    document["paths"] = dict([*document["paths"].items()][::stride])
    OpenAPIV31SpecValidator(document).validate()


def test_the_document_lists_every_route_with_its_required_permission() -> None:
    api = build_app(FakeStreamNode(), is_ready=lambda: True, render_metrics=Exposition().render, now_ms=lambda: 0)
    assert isinstance(api, RequestMiddleware)
    assert isinstance(api.app, Starlette)
    found = operations()
    assert all(one["summary"] for one in found.values())
    assert found.keys() == set(list_endpoints(api.app.routes))
    needed = {name: str(index_routes()[name.replace(API, "", 1)].permission) or "nothing" for name in found}
    assert {name: one["x-right"] for name, one in found.items()} == needed


def test_each_parameter_is_listed_once_and_has_a_description() -> None:
    for operation in operations().values():
        names = [one["name"] for one in operation["parameters"]]
        assert len(names) == len(set(names))
        assert all(one.get("description") for one in operation["parameters"] if one["in"] == "query")


def test_documented_requests_are_accepted() -> None:
    found = operations()
    assert set(FILE_MEDIA_TYPES) <= set(found[f"POST {API}/topics/{{topic}}/records"]["requestBody"]["content"])
    for media in FILE_MEDIA_TYPES:
        assert parse_body_spec(Headers({"content-type": media}), QueryParams(), None, 1).form in {
            *FileFormat,
            "",
            "lines",
        }
    for name, operation in found.items():
        if API not in name:
            continue
        method, path = name.replace("{topic}", "t").split()
        needed = [one["name"] for one in operation["parameters"] if one["in"] == "query" and one.get("required")]
        # The fake node does not support SQL.
        for missing in set(needed) - {"q"}:
            given = {"from": "0", "every": "1h", "by": "x", "partition": "0", "offset": "0", "end": "1"}
            given |= {"producer": "{}", "number": "0", "to": "1"}
            query = "&".join(f"{one}={given[one]}" for one in needed if one != missing)
            assert_problem(
                get(path, query)
                if method == "GET"
                else run(
                    lambda client, path=path, query=query: client.request("POST", path, query=query), ApiHarness()
                ),
                400,
                missing,
            )


def test_an_undocumented_parameter_is_rejected() -> None:
    get_paths = {path for name, one in operations().items() if (path := name.removeprefix("GET ")) != name and one}
    for path in sorted(
        get_paths & {f"{API}/topics/{{topic}}/{word}" for word in ("events", "aggregate", "latest", "ticks")}
    ):
        assert get(path.replace("{topic}", "t"), "nonsense=1").status == 400
