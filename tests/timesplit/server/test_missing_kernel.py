"""A node that was installed without a C compiler."""

import os

import pytest

from tests.support.server_process import NodeProcess


@pytest.mark.real_exec
@pytest.mark.parametrize("is_intended", [False, True])
def test_a_node_warns_if_its_c_extension_is_missing_unless_it_was_switched_off(tmp_path, is_intended):
    (tmp_path / "sitecustomize.py").write_text("import sys\nsys.modules['store._kernel'] = None\n")
    path = os.pathsep.join([str(tmp_path), *filter(None, [os.environ.get("PYTHONPATH")])])
    node = NodeProcess(tmp_path / "data", environment={"PYTHONPATH": path, "TIMESPLIT_PURE": str(int(is_intended))})
    assert node.start().stop() == 0
    assert ("C extension" in node.log.read_text()) != is_intended
