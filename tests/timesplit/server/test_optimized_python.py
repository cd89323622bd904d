"""A node under `python -OO`, which removes assertions and the docstrings from which routes take their summaries."""

from tests.support.server_process import NodeProcess


def test_a_node_starts_and_describes_its_routes_without_docstrings(tmp_path):
    node = NodeProcess(tmp_path / "data", environment={"PYTHONOPTIMIZE": "2"}).start()
    try:
        assert "200" in node.get_json("/openapi.json")["paths"]["/api/v1/topics"]["get"]["responses"]
    finally:
        assert node.stop() == 0
