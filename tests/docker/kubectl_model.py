"""A program that acts like kubectl on one StatefulSet, whose state is in `state.json`. Pods are numbered from 0.

As with `podManagementPolicy: Parallel`, a rollout replaces the pods from the last one down to the partition, and waits
only for those that it has passed. `rollout status` needs all pods to be ready.
"""

import json
import re
import sys
from pathlib import Path

if __name__ == "__main__":
    file, command, last = Path("state.json"), sys.argv[1], sys.argv[-1]
    state = {"partition": 0, "is_applied": False, "new": [], "down": [], **json.loads(file.read_text())}
    if command == "get":
        print(state["replicas"])
    elif command == "patch":
        spec = json.loads(last)["spec"]
        state |= {"replicas": spec.get("replicas", state["replicas"]), **spec["updateStrategy"]["rollingUpdate"]}
    elif command == "apply":
        (count,) = re.findall(r"^  replicas: (\d+)", Path(last, "statefulset.yaml").read_text(), re.MULTILINE)
        state |= {"replicas": int(count), "is_applied": True}
    for pod in reversed(range(state["partition"], state["replicas"])) if state["is_applied"] else ():
        if pod not in state["new"]:
            state["new"].append(pod)
            state["down"] += state.pop("down_with_first_new", [])
        if pod in state["down"]:
            break
    file.write_text(json.dumps(state))
    sys.exit(command == "rollout" and bool(state["down"]))
