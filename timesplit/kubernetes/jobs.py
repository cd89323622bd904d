"""The two Jobs of the Helm chart: the check before a change, and the rollout after it.

The StatefulSet has the update strategy OnDelete, so only the rollout replaces pods. It keeps no state, and each step
follows from the live StatefulSet. It can therefore be interrupted and repeated, and the template may change meanwhile.
"""

import http.client
import logging
import time
from collections.abc import Sequence
from contextlib import closing
from typing import Final

import msgspec

from ..config.advertised_addresses import format_address
from ..errors import TimesplitError
from ..health_check import make_connection
from .api import KubernetesClient, KubernetesError
from .rules import (
    Finish,
    HealthReason,
    Pod,
    Replace,
    Wait,
    choose_step,
    find_change_error,
    find_install_error,
    has_cluster,
)

HTTP_PORT: Final = 8080
POLL_S: Final = 1.0
STALL_S: Final = 3_600.0
"""A rollout fails if it cannot replace a pod for this long. The startup probe gives a node the same time."""

log = logging.getLogger("timesplit.kubernetes")


class _Health(msgspec.Struct):
    reasons: tuple[HealthReason, ...] = ()


def check_change(client: KubernetesClient, *, replicas: int, peer_tls_mode: str, bootstrap: bool) -> None:
    """Raise TimesplitError if the release must not be installed with these values, or changed to them."""
    claims = client.fetch_claims()
    state = client.fetch_stateful_set()
    if state is None:
        error = find_install_error(
            client.name,
            [node_id for node_id, claim in claims.items() if not claim.is_terminating],
            replicas=replicas,
            bootstrap=bootstrap,
            had_cluster=client.has_cluster_record(),
        )
        helm_advice = "Repeat the installation with `helm upgrade --install`, because the release's name is now in use."
    else:
        error = find_change_error(state, claims, replicas, peer_tls_mode)
        helm_advice = (
            "If Helm then reports another operation in progress, first roll back to the revision that"
            f" `helm history {client.name}` shows as deployed."
        )
    if error is not None:
        raise TimesplitError(f"{error} Nothing was changed. {helm_advice}")
    log.info("The change may proceed.")


def roll_out(client: KubernetesClient) -> None:
    """Replace the outdated pods one at a time, and return when all pods are ready. Raises TimesplitError."""
    deadline_s = time.monotonic() + STALL_S
    last_reason = ""
    while True:
        try:
            step = _run_step(client)
        except KubernetesError as error:
            if not error.is_retriable:
                raise
            step = Wait(str(error))
        match step:
            case Finish():
                log.info("All pods are up to date and ready.")
                return
            case Replace(pod):
                log.info("Replacing pod %s.", pod.name)
                deadline_s = time.monotonic() + STALL_S
            case Wait(reason):
                if time.monotonic() > deadline_s:
                    raise TimesplitError(
                        f"The rollout has stopped after waiting for {STALL_S:.0f} seconds. {reason} Correct the cause,"
                        ' and repeat the upgrade. See "An upgrade does not finish" in the manual.'
                    )
                if reason != last_reason:
                    log.info("Waiting: %s", reason)
                last_reason = reason
        time.sleep(POLL_S)


def _run_step(client: KubernetesClient) -> Wait | Replace | Finish:
    state = client.fetch_stateful_set()
    if state is None:
        raise TimesplitError(f"The StatefulSet {client.name} does not exist. Install the chart again.")
    had_cluster = client.has_cluster_record()
    if has_cluster(state) and not had_cluster:
        client.create_cluster_record()
        log.info("Created the ConfigMap %s-cluster, so that the pods never bootstrap another cluster.", client.name)
    responses = {node_id: fetch_health(pod) for node_id, pod in state.pods.items() if pod.is_running and pod.address}
    health = {node_id: reasons for node_id, reasons in responses.items() if reasons is not None}
    step = choose_step(state, health, had_cluster=had_cluster)
    if isinstance(step, Replace):
        if step.pod.is_running and state.has_ready_pod:
            client.evict_pod(step.pod)
        else:
            # The disruption budget would protect even a pod without clients while another one is down.
            client.delete_pod(step.pod)
    return step


def fetch_health(pod: Pod) -> Sequence[HealthReason] | None:
    """Return why the pod's node is not ready or is degraded, or None if it does not respond."""
    settings = {"TIMESPLIT_HTTP": format_address(pod.address, HTTP_PORT), "TIMESPLIT_HTTP_TLS": str(pod.has_https)}
    try:
        with closing(make_connection(settings)) as connection:
            connection.request("GET", "/health/ready")
            return msgspec.json.decode(connection.getresponse().read(), type=_Health).reasons
    except OSError, http.client.HTTPException, msgspec.DecodeError:
        return None
