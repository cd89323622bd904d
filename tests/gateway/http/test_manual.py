"""The manual that a node serves at /manual/."""

import re
from html import unescape
from pathlib import Path
from urllib.parse import unquote, urldefrag, urljoin

import pytest
from starlette.applications import Starlette
from starlette.routing import Mount

from gateway.http.manual import Manual
from tests.gateway.http.test_app import API, get
from tests.gateway.http.test_authorization import make_secured_api
from tests.support.asgi import Client

PAGE = """<!-- generated -->
# `a < b`, again

<script>alert(1)</script> [example](../examples/app.py) [overview](../README.md#top)

## `a < b`, again

| count |
|---:|
| 1 |
"""


def serve(manual):
    return Client(Starlette(routes=[Mount("/manual", manual)]))


@pytest.fixture
def client(tmp_path: Path):
    (tmp_path / "docs").mkdir()
    (tmp_path / "docs" / "index.md").write_text(PAGE)
    for name in ("README.md", "private.md", "docs/conf.py"):
        (tmp_path / name).write_text("# Top")
    return serve(Manual(tmp_path))


async def test_a_page_has_anchors_and_no_markup_that_the_security_policy_forbids(client):
    html = (await client.get("/manual/docs/index.md")).body.decode()
    assert "<title>a &lt; b, again</title>" in html
    assert re.findall(r'<h\d id="(.*?)"', html) == ["a--b-again", "a--b-again-1"]
    assert '<td class="right">' in html
    assert not re.search("<script|style=|generated", html)


async def test_a_link_to_a_file_outside_the_manual_only_names_that_file(client):
    html = (await client.get("/manual/docs/index.md")).body.decode()
    assert '<a href="../README.md#top">overview' in html
    assert re.search(r'<a title="examples/app\.py [^"]*">example', html)


@pytest.mark.parametrize("path", ["private.md", "docs/conf.py", "docs", "docs/../private.md", "docs/none.md"])
async def test_nothing_else_is_served(client, path):
    assert (await client.get(f"/manual/{path}")).status == 404


def test_the_manual_opens_with_its_contents():
    assert get("/manual/").headers["location"] == "/manual/docs/index.md"


def test_only_a_diagram_may_have_inline_styles():
    diagram, page = (get(f"/manual/docs/{name}") for name in ("images/splits.svg", "index.md"))
    assert diagram.headers["content-security-policy"].startswith("default-src 'none'; style-src 'unsafe-inline';")
    assert "unsafe-inline" not in page.headers["content-security-policy"]


async def test_the_manual_needs_no_login():
    client = (await make_secured_api()).client()
    assert (await client.get(f"{API}/topics")).status == 401
    assert (await client.get("/manual/docs/guides/console.md")).status == 200


async def test_every_link_of_the_real_manual_leads_to_a_page_or_an_image_and_to_its_anchor():
    client = serve(Manual())
    bodies, links, pending = {}, set(), {"/manual/docs/index.md"}
    while pending:
        path = pending.pop()
        response = await client.get(path)
        assert response.status == 200, path
        bodies[path] = response.body.decode().partition("<main>")[2] if path.endswith(".md") else ""
        for target in re.findall(r'<(?:a href|img src)="(?!\w+:)(.+?)"', bodies[path]):
            page, anchor = urldefrag(urljoin(path, unescape(target)))
            links.add((path, page, unquote(anchor)))
            if page not in bodies:
                pending.add(page)
    assert "/manual/docs/images/console.png" in bodies
    assert [link for link in links if link[2] and f' id="{link[2]}"' not in bodies[link[1]]] == []
