#!/bin/sh
# Applies the manifests in this folder to a running cluster, and replaces one pod at a time, only while all are ready.
# The arguments go to kubectl, for example --namespace events.
#
# The pods start in parallel, so the controller does not wait for those with lower ordinals, and a rollout ignores the
# disruption budget. The partition holds it back: it replaces only the pods from that position, counted from 0.
set -eu
folder=$(dirname "$0")
count=$(kubectl "$@" get statefulset timesplit --output 'jsonpath={.spec.replicas}')
[ "$count" -gt 0 ] || { echo "The StatefulSet timesplit has no pods. Use kubectl apply." >&2; exit 1; }
sed -i.bak "s/^  replicas: .*/  replicas: $count/" "$folder/statefulset.yaml"

for partition in $(seq "$count" -1 0); do
    kubectl "$@" patch statefulset timesplit --patch "{\"spec\":{\"updateStrategy\":{\"rollingUpdate\":{\"partition\":$partition}}}}"
    [ "$partition" -lt "$count" ] || kubectl "$@" apply --filename "$folder"
    # This waits until the pods from the partition are new, and all pods are ready.
    kubectl "$@" rollout status statefulset timesplit --timeout=1h
done
