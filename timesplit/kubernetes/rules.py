"""The rules that keep a quorum while a StatefulSet changes, and that prevent a second cluster. This module does no I/O.

A pod's ordinal is its node id. The nodes in `FOUNDERS` bootstrap the cluster, which they do only if all their volumes
are empty.
"""

from collections.abc import Collection, Mapping, Sequence
from dataclasses import dataclass
from typing import Final

import msgspec

FOUNDERS: Final = frozenset({1, 2, 3})
DRAINED_ANNOTATION: Final = "timesplit/drained"
PEER_TLS_MODES: Final = ("off", "allowed", "required")
"""Nodes can connect only if their modes are equal or adjacent."""


class HealthReason(msgspec.Struct, frozen=True):
    """One of the `reasons` of a node's /health/ready."""

    kind: str
    what: str
    id: int | None = None


@dataclass(frozen=True, slots=True, kw_only=True)
class Pod:
    """A pod of the StatefulSet. `version` changes with every change of the pod, including its status."""

    name: str
    node_id: int
    uid: str
    version: str
    revision: str
    address: str
    is_running: bool
    is_ready: bool
    is_terminating: bool
    is_drained: bool
    has_https: bool
    peer_tls_mode: str


@dataclass(frozen=True, slots=True, kw_only=True)
class StatefulSet:
    """A StatefulSet with its pods by node id.

    `revision` identifies its pod template, and is empty until the controller has seen the last change.
    `available_count` counts the pods that have been ready for `minReadySeconds`.
    """

    name: str
    replicas: int
    revision: str
    available_count: int
    pods: Mapping[int, Pod]

    @property
    def has_ready_pod(self) -> bool:
        return any(pod.is_ready for pod in self.pods.values())


@dataclass(frozen=True, slots=True, kw_only=True)
class Claim:
    """The volume claim of a node. It is bound once it has a volume, and stays so until it is deleted."""

    is_bound: bool
    is_terminating: bool
    is_drained: bool


@dataclass(frozen=True, slots=True)
class Wait:
    reason: str


@dataclass(frozen=True, slots=True)
class Replace:
    pod: Pod


@dataclass(frozen=True, slots=True)
class Finish:
    """All pods have the current template, and are ready."""


def choose_step(
    state: StatefulSet, health: Mapping[int, Sequence[HealthReason]], *, had_cluster: bool = True
) -> Wait | Replace | Finish:
    """Decide the next step of a rollout. `health` has the reasons of each node that has responded.

    A running pod may be voting even if it is not ready, so it is replaced only while all other pods are healthy.
    The exception is a first installation that has not succeeded, which has no quorum to lose.
    """
    if not state.revision:
        return Wait("Kubernetes has not processed the change of the StatefulSet yet.")
    node_ids = range(1, state.replicas + 1)
    pods = [state.pods[node_id] for node_id in reversed(node_ids) if node_id in state.pods]
    outdated = [pod for pod in pods if pod.revision != state.revision and not pod.is_terminating]
    stopped = [pod for pod in outdated if not pod.is_running]
    # A pod that only restarts must keep a template that works, instead of getting one that may not.
    has_unready_new_pod = any(pod.revision == state.revision and not pod.is_ready for pod in pods)
    # A template that a quota or a policy rejects leaves its pod missing.
    has_missing_pod = len(pods) < state.replicas
    is_template_suspect = (has_unready_new_pod or has_missing_pod) and any(pod.is_ready for pod in outdated)
    if stopped and not is_template_suspect:
        return Replace(stopped[0])
    # The anti-affinity or the resources of an outdated pod can keep the scheduler from placing the new ones.
    running_count = sum(pod.is_running for pod in pods)
    is_install_stuck = not had_cluster and not state.has_ready_pod and running_count < state.replicas
    if outdated and is_install_stuck:
        return Replace(outdated[0])

    faults = {node_id: _find_pod_fault(state, node_id, health) for node_id in node_ids}
    faulty_ids = [node_id for node_id in node_ids if faults[node_id]]
    candidates = [pod for pod in outdated if faulty_ids in ([], [pod.node_id])]
    if faulty_ids and not candidates:
        return Wait(" ".join(faults[node_id] for node_id in faulty_ids))
    if state.available_count < state.replicas - len(faulty_ids):
        return Wait("A pod has not been ready for minReadySeconds yet.")
    if not candidates:
        return Finish()

    objections = {pod.node_id: _find_objection(state, pod, health) for pod in candidates}
    for pod in candidates:
        if not objections[pod.node_id]:
            return Replace(pod)
    return Wait(objections[candidates[0].node_id])


def _find_pod_fault(state: StatefulSet, node_id: int, health: Mapping[int, Sequence[HealthReason]]) -> str:
    pod = state.pods.get(node_id)
    if pod is None:
        return f"Pod {state.name}-{node_id} does not exist yet. `kubectl describe statefulset {state.name}` shows why."
    if pod.is_terminating:
        return f"Pod {pod.name} is stopping."
    if not pod.is_ready:
        details = "".join(f" {reason.what}" for reason in health.get(node_id, ()))
        return f"Pod {pod.name} is not ready.{details}"
    if node_id not in health:
        return f"Pod {pod.name} does not respond to health checks."
    return ""


def _find_objection(state: StatefulSet, candidate: Pod, health: Mapping[int, Sequence[HealthReason]]) -> str:
    """Return why the other nodes could not keep a quorum without the candidate, or an empty string.

    Readiness is not enough, because a node stays ready when it is cut off from the others.
    """
    remaining_ids = [node_id for node_id in range(1, state.replicas + 1) if node_id != candidate.node_id]
    for node_id in remaining_ids:
        for reason in health[node_id]:
            is_link_down = reason.kind == "node" and reason.id in remaining_ids
            if is_link_down or reason.kind in {"quorum", "shard", "disk", "stop"}:
                return f"Pod {state.pods[node_id].name} reports: {reason.what}"
    return ""


def has_cluster(state: StatefulSet) -> bool:
    """Return whether all founders have recorded the cluster, so that none of them needs `members` again."""
    return all(node_id in state.pods and state.pods[node_id].is_ready for node_id in FOUNDERS)


def _is_removable(pod: Pod | None, claim: Claim | None) -> bool:
    """Return whether a node is known to have no replicas, because it is marked as drained or has no volume."""
    if pod is not None and pod.is_drained:
        return True
    # A pod that runs may have got its volume after the claims were read.
    if pod is not None and pod.is_running:
        return False
    if claim is None or not claim.is_bound:
        return True
    # A claim outlives its pod, so its mark could be left from an earlier removal of the same node.
    return pod is None and claim.is_drained


def _describe_marking(state: StatefulSet, node_ids: Sequence[int]) -> str:
    """Return the command that marks these nodes as drained. A node without a pod gets the mark on its claim."""
    resources = [
        f"pod/{state.name}-{node_id}" if node_id in state.pods else f"pvc/data-{state.name}-{node_id}"
        for node_id in node_ids
    ]
    return f"kubectl annotate {' '.join(resources)} {DRAINED_ANNOTATION}=true"


def find_change_error(state: StatefulSet, claims: Mapping[int, Claim], replicas: int, peer_tls_mode: str) -> str | None:
    """Return why the StatefulSet must not change to these values, or None if it may. `claims` are by node id."""
    removed_ids = range(replicas + 1, state.replicas + 1)
    needed_ids = [node_id for node_id in removed_ids if not _is_removable(state.pods.get(node_id), claims.get(node_id))]
    if needed_ids:
        ids = " ".join(map(str, needed_ids))
        return (
            f"This change lowers replicas from {state.replicas} to {replicas}, which could remove the quorum of a"
            f" shard. Either set replicas={state.replicas}, or run `timesplit cluster drain {ids} --wait` and then"
            f" `{_describe_marking(state, needed_ids)}`, and repeat the change. Leave out of the drain any node that"
            " `timesplit cluster` does not list, because it has never joined and needs only the mark."
        )
    for pod in state.pods.values():
        if abs(PEER_TLS_MODES.index(pod.peer_tls_mode) - PEER_TLS_MODES.index(peer_tls_mode)) > 1:
            return (
                f"TLS between nodes is {pod.peer_tls_mode} in pod {pod.name}, and would be {peer_tls_mode} in new pods,"
                " so they could not connect. First complete an upgrade with peerTls.secretPrefix and"
                " peerTls.mode=allowed."
            )
    return None


def find_install_error(
    name: str, claim_ids: Collection[int], *, replicas: int, bootstrap: bool, had_cluster: bool
) -> str | None:
    """Return why a StatefulSet must not be created, or None if it may. `claim_ids` are the nodes that have a claim."""
    if not claim_ids and had_cluster:
        return (
            f"The cluster {name} has existed in this namespace, but its volume claims are gone. Restore the claims"
            f" data-{name}-N. To start an empty cluster instead, run `kubectl delete configmap {name}-cluster`, and"
            " install with bootstrap=true."
        )
    if not claim_ids and not bootstrap:
        return (
            f"This namespace has no volume claims data-{name}-N, so there is no cluster to start again. Check the"
            " namespace and the release name, or set bootstrap=true to create a cluster."
        )
    if claim_ids and FOUNDERS.isdisjoint(claim_ids) and bootstrap and not had_cluster:
        return (
            f"The volume claim data-{name}-{min(claim_ids)} belongs to an earlier cluster, and nodes 1 to 3 would"
            " bootstrap a second one. Restore their claims, or delete all claims to start an empty cluster."
        )
    if (last_id := max(claim_ids, default=0)) > replicas:
        return (
            f"The volume claim data-{name}-{last_id} exists, but only {replicas} nodes would start, so shards could"
            f" lack a quorum. Set replicas={last_id}, or delete the claims of the nodes that you have drained."
        )
    return None
