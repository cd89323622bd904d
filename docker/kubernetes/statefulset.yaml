# `make manifests` renders this file from docker/helm/timesplit/.
# Three nodes that bootstrap a cluster: kubectl apply --filename docker/kubernetes/
# They set TIMESPLIT_INSECURE, so every client that network.yaml admits may read and change all data without a login.
# Adapt the image (push yours to a registry that your cluster can reach), the storage and the resources.
# Change the pods of a running cluster with rollout.sh, because Kubernetes alone would replace a pod while another is
# down. Applying this file also sets the number of pods, which would be 1 without the line `replicas`.
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: timesplit
  labels: { app: timesplit }
spec:
  replicas: 3
  serviceName: timesplit-nodes
  selector:
    matchLabels: { app: timesplit }
  # A node becomes ready only when the others are running, so the pods must start in parallel.
  podManagementPolicy: Parallel
  # The chart's rollout Job waits this long after each pod. Older Kubernetes versions ignore it for parallel pods.
  minReadySeconds: 30
  ordinals:
    start: 1 # the node id is the pod's ordinal, starting at 1
  template:
    metadata:
      labels:
        app: timesplit
      annotations:
        prometheus.io/port: "8080"
        prometheus.io/scrape: "true"
    spec:
      # Longer than stop_deadline_ms (10 s), in which the node transfers leadership and saves checkpoints.
      terminationGracePeriodSeconds: 60
      automountServiceAccountToken: false
      enableServiceLinks: false # service links would define variables that begin with TIMESPLIT_
      securityContext:
        fsGroup: 10001
        fsGroupChangePolicy: OnRootMismatch
        runAsGroup: 10001
        runAsNonRoot: true
        runAsUser: 10001
        seccompProfile:
          type: RuntimeDefault
      affinity:
        podAntiAffinity:
          # Replication to a majority of disks protects nothing if they are all in one machine. To evaluate Timesplit
          # on a single machine, remove this rule.
          requiredDuringSchedulingIgnoredDuringExecution:
            - topologyKey: kubernetes.io/hostname
              labelSelector:
                matchLabels: { app: timesplit }
      # Only a preference, because a pod must follow its volume, and machines may have no zone.
      topologySpreadConstraints:
        - topologyKey: topology.kubernetes.io/zone
          maxSkew: 1
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels: { app: timesplit }
      containers:
        - name: timesplit
          image: timesplit:0.5.0
          # A pod that is not in TIMESPLIT_MEMBERS joins the others, so this template suits any number of pods.
          # A volume that `timesplit recover` has turned into a cluster has nobody to join.
          command:
            - sh
            - -c
            - |
              [ -z "$CLUSTER_EXISTS" ] || TIMESPLIT_MEMBERS=
              case ",$TIMESPLIT_MEMBERS" in
                *",$TIMESPLIT_NODE_ID@"*) ;;
                *) export TIMESPLIT_MEMBERS= TIMESPLIT_JOIN="${TIMESPLIT_JOIN:-$JOIN_ADDRESSES}" ;;
              esac
              [ ! -e "$TIMESPLIT_DATA/recovery.json" ] || unset TIMESPLIT_MEMBERS TIMESPLIT_JOIN
              exec timesplit "$@"
            - timesplit
          args: [serve]
          env:
            - name: TIMESPLIT_NODE_ID
              valueFrom: { fieldRef: { fieldPath: "metadata.labels['apps.kubernetes.io/pod-index']" } }
            - name: POD_NAME
              valueFrom: { fieldRef: { fieldPath: metadata.name } }
            - name: POD_NAMESPACE
              valueFrom: { fieldRef: { fieldPath: metadata.namespace } }
            - name: TIMESPLIT_HOST # replicas avoid sharing a machine
              valueFrom: { fieldRef: { fieldPath: spec.nodeName } }
            - name: TIMESPLIT_RACK # Kubernetes 1.35 and later copy this label from the machine; otherwise it is empty
              valueFrom: { fieldRef: { fieldPath: "metadata.labels['topology.kubernetes.io/zone']" } }
            - name: TIMESPLIT_PEER
              value: 0.0.0.0:9192
            # "true" allows clients without a login. "peer" allows only a peer port without certificates, which the
            # network policy must then guard.
            - { name: TIMESPLIT_INSECURE, value: "true" }
            # Uncomment this line to serve PostgreSQL clients on timesplit:8432.
            # - { name: TIMESPLIT_POSTGRES, value: "0.0.0.0:8432" }
            # Advertise the pod's DNS name, which stays the same when its address changes.
            - name: TIMESPLIT_ADVERTISE
              value: $(POD_NAME).timesplit-nodes.$(POD_NAMESPACE).svc
            # These pods bootstrap a cluster if all their volumes are empty. You can remove the list after that.
            - name: TIMESPLIT_MEMBERS
              value: 1@timesplit-1.timesplit-nodes:9192,2@timesplit-2.timesplit-nodes:9192,3@timesplit-3.timesplit-nodes:9192
            - name: CLUSTER_EXISTS # once this ConfigMap exists, the pods ignore the list
              valueFrom: { configMapKeyRef: { name: timesplit-cluster, key: exists, optional: true } }
            - name: JOIN_ADDRESSES
              value: timesplit-1.timesplit-nodes:9192,timesplit-2.timesplit-nodes:9192,timesplit-3.timesplit-nodes:9192
            - name: TIMESPLIT_LEADER_RETURN_MS
              value: "45000"
          ports:
            - { name: kafka, containerPort: 9092 }
            - { name: http, containerPort: 8080 }
            - { name: postgres, containerPort: 8432 }
            - { name: peer, containerPort: 9192 }
            - { name: signs, containerPort: 9192, protocol: UDP }
          # Unlike httpGet, the health check follows the TLS settings, and can present a client certificate.
          # A node counts as live while it waits for the others. It gets an hour to read its data.
          startupProbe:
            exec: { command: [python3, -m, timesplit.health_check, live] }
            periodSeconds: 5
            timeoutSeconds: 10
            failureThreshold: 720
          # A ready node stays ready when other nodes or the quorum are lost; the response body names them.
          readinessProbe:
            exec: { command: [python3, -m, timesplit.health_check] }
            periodSeconds: 5
            timeoutSeconds: 5
          # A busy node gets a minute to respond before it is restarted.
          livenessProbe:
            exec: { command: [python3, -m, timesplit.health_check, live] }
            periodSeconds: 10
            timeoutSeconds: 10
            failureThreshold: 6
          resources:
            limits:
              memory: 2Gi
            requests:
              cpu: "1"
              memory: 2Gi
          securityContext:
            allowPrivilegeEscalation: false
            capabilities:
              drop:
              - ALL
            readOnlyRootFilesystem: true
          volumeMounts:
            - { name: data, mountPath: /var/lib/timesplit }
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        # storageClassName: use your fastest class, because every acks=all write waits for the disk
        resources:
          requests: { storage: 100Gi }
