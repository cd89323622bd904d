"""The routes of remote storage over a fake node."""

import msgspec
import pytest

from tests.gateway.http.test_app import API
from tests.gateway.http.test_authorization import ADMIN, BOB
from tests.gateway.http.test_hidden_topics import make_monitoring_api


def send(api, method, path, user):
    return api.client().request(method, f"{API}/cluster/remote{path}", authorization=user)


async def test_a_hidden_topic_is_omitted_but_counts_in_the_totals():
    api = await make_monitoring_api()
    api.node.remote.topics[0].topic = "secret"
    api.node.remote.tables = [msgspec.structs.replace(api.node.remote.tables[0], topic="secret")]
    assert [one["topic"] for one in (await send(api, "GET", "", ADMIN)).json()["topics"]] == ["secret"]
    found = (await send(api, "GET", "", BOB)).json()
    assert (found["topics"], found["tables"], found["object_count"]) == ([], [], 3)


@pytest.mark.parametrize(("method", "path"), [("POST", "/check"), ("GET", "/adoption"), ("POST", "/adoption")])
async def test_requests_that_reach_the_bucket_need_alter_on_the_cluster(method, path):
    api = await make_monitoring_api()
    assert (await send(api, method, path, BOB)).status == 403
    assert api.node.remote.conflict
    assert (await send(api, method, path, ADMIN)).status in {200, 204}
