{{- $name := .Release.Name }}
{{- $protocol := include "timesplit.protocol" . }}
{{- $secrets := "/var/run/timesplit" }}
{{- $annotations := dict "prometheus.io/scrape" "true" "prometheus.io/port" "8080" }}
{{- if .Values.tls.secret }}
  {{- $_ := set $annotations "prometheus.io/scheme" "https" }}
{{- end }}
{{- $annotations = mergeOverwrite $annotations (.Values.podAnnotations | default dict) -}}
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ $name }}
  labels: { app: {{ $name }} }
spec:
  replicas: {{ int .Values.replicas }}
  # Kubernetes alone would replace a pod while another is down, so the rollout Job replaces the pods.
  updateStrategy: { type: OnDelete }
  serviceName: {{ $name }}-nodes
  selector:
    matchLabels: { app: {{ $name }} }
  # A node becomes ready only when the others are running, so the pods must start in parallel.
  podManagementPolicy: Parallel
  # The chart's rollout Job waits this long after each pod. Older Kubernetes versions ignore it for parallel pods.
  minReadySeconds: 30
  ordinals:
    start: 1 # the node id is the pod's ordinal, starting at 1
  template:
    metadata:
      {{- include "timesplit.podMetadata" (dict "root" . "app" $name "annotations" $annotations) | nindent 6 }}
    spec:
      # Longer than stop_deadline_ms (10 s), in which the node transfers leadership and saves checkpoints.
      terminationGracePeriodSeconds: 60
      automountServiceAccountToken: false
      {{- with .Values.serviceAccountName }}
      serviceAccountName: {{ quote . }}
      {{- end }}
      {{- include "timesplit.pod" . | nindent 6 }}
      {{- if .Values.onePodPerMachine }}
      affinity:
        podAntiAffinity:
          # Replication to a majority of disks protects nothing if they are all in one machine. To evaluate Timesplit
          # on a single machine, remove this rule.
          requiredDuringSchedulingIgnoredDuringExecution:
            - topologyKey: kubernetes.io/hostname
              labelSelector:
                matchLabels: { app: {{ $name }} }
      {{- end }}
      # Only a preference, because a pod must follow its volume, and machines may have no zone.
      topologySpreadConstraints:
        - topologyKey: topology.kubernetes.io/zone
          maxSkew: 1
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels: { app: {{ $name }} }
      containers:
        - name: timesplit
          {{- include "timesplit.image" . | nindent 10 }}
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
              {{- if .Values.external.addresses }}
              address=$(echo "$EXTERNAL_ADDRESSES" | cut -d , -f "$TIMESPLIT_NODE_ID")
              export TIMESPLIT_ADVERTISED_LISTENERS="EXTERNAL://$address"
              {{- end }}
              exec timesplit "$@"
            - timesplit
          args: [serve]
          {{- with .Values.environmentSecret }}
          envFrom:
            - secretRef: { name: {{ quote . }} }
          {{- end }}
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
            - { name: TIMESPLIT_INSECURE, value: {{ include "timesplit.insecure" . | quote }} }
            {{- if .Values.postgres.enabled }}
            - { name: TIMESPLIT_POSTGRES, value: "0.0.0.0:8432" }
            - { name: TIMESPLIT_POSTGRES_DIALECT, value: {{ .Values.postgres.dialect }} }
            {{- else }}
            # Uncomment this line to serve PostgreSQL clients on {{ $name }}:8432.
            # - { name: TIMESPLIT_POSTGRES, value: "0.0.0.0:8432" }
            {{- end }}
            # Advertise the pod's DNS name, which stays the same when its address changes.
            - name: TIMESPLIT_ADVERTISE
              value: $(POD_NAME).{{ $name }}-nodes.$(POD_NAMESPACE).svc
            {{- if .Values.bootstrap }}
            # These pods bootstrap a cluster if all their volumes are empty. You can remove the list after that.
            - name: TIMESPLIT_MEMBERS
              value: 1@{{ $name }}-1.{{ $name }}-nodes:9192,2@{{ $name }}-2.{{ $name }}-nodes:9192,3@{{ $name }}-3.{{ $name }}-nodes:9192
            - name: CLUSTER_EXISTS # once this ConfigMap exists, the pods ignore the list
              valueFrom: { configMapKeyRef: { name: {{ $name }}-cluster, key: exists, optional: true } }
            {{- end }}
            - name: JOIN_ADDRESSES
              value: {{ $name }}-1.{{ $name }}-nodes:9192,{{ $name }}-2.{{ $name }}-nodes:9192,{{ $name }}-3.{{ $name }}-nodes:9192
            {{- if .Values.external.addresses }}
            - { name: TIMESPLIT_LISTENERS, value: "{{ $protocol }}://0.0.0.0:9092,EXTERNAL://0.0.0.0:9094" }
            - { name: TIMESPLIT_LISTENER_SECURITY_PROTOCOL_MAP, value: "EXTERNAL:{{ $protocol }}" }
            - { name: EXTERNAL_ADDRESSES, value: {{ include "timesplit.externalAddresses" . | quote }} }
            {{- else if ne $protocol "PLAINTEXT" }}
            - { name: TIMESPLIT_LISTENERS, value: "{{ $protocol }}://0.0.0.0:9092" }
            {{- end }}
            {{- if .Values.tls.secret }}
            - { name: TIMESPLIT_TLS_CERTIFICATE, value: {{ $secrets }}/tls/tls.crt }
            - { name: TIMESPLIT_TLS_KEY, value: {{ $secrets }}/tls/tls.key }
            - { name: TIMESPLIT_CA_FILE, value: {{ $secrets }}/tls/ca.crt } # for commands under `kubectl exec`
            - { name: TIMESPLIT_HTTP_TLS, value: "true" }
            - { name: TIMESPLIT_POSTGRES_TLS, value: "true" }
            {{- end }}
            {{- if .Values.peerTls.secretPrefix }}
            - { name: TIMESPLIT_PEER_TLS, value: "{{ $secrets }}/peers/$(TIMESPLIT_NODE_ID)" }
            - { name: TIMESPLIT_PEER_TLS_MODE, value: {{ .Values.peerTls.mode }} }
            {{- end }}
            {{- with .Values.admin.secret }}
            - name: TIMESPLIT_ADMIN_USER
              valueFrom: { secretKeyRef: { name: {{ quote . }}, key: username } }
            - { name: TIMESPLIT_ADMIN_PASSWORD_FILE, value: {{ $secrets }}/admin/password }
            {{- end }}
            {{- range $setting, $value := .Values.settings }}
            {{- /* Only toJson writes a large number without an exponent. The kubelet reads $$ as $. */}}
            - name: TIMESPLIT_{{ upper $setting }}
              value: {{ ternary $value (toJson $value) (kindIs "string" $value) | replace "$" "$$" | quote }}
            {{- end }}
          ports:
            - { name: kafka, containerPort: 9092 }
            - { name: http, containerPort: 8080 }
            - { name: postgres, containerPort: 8432 }
            - { name: peer, containerPort: 9192 }
            - { name: signs, containerPort: 9192, protocol: UDP }
            {{- if .Values.external.addresses }}
            - { name: external, containerPort: 9094 }
            {{- end }}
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
          resources: {{- toYaml .Values.resources | nindent 12 }}
          {{- include "timesplit.containerSecurity" . | nindent 10 }}
          volumeMounts:
            - { name: data, mountPath: /var/lib/timesplit }
            {{- if .Values.tls.secret }}
            - { name: tls, mountPath: {{ $secrets }}/tls, readOnly: true }
            {{- end }}
            {{- if .Values.peerTls.secretPrefix }}
            - { name: peers, mountPath: {{ $secrets }}/peers, readOnly: true }
            {{- end }}
            {{- if .Values.admin.secret }}
            - { name: admin, mountPath: {{ $secrets }}/admin, readOnly: true }
            {{- end }}
      {{- if or .Values.tls.secret .Values.peerTls.secretPrefix .Values.admin.secret }}
      volumes:
        {{- with .Values.tls.secret }}
        - name: tls
          secret: { secretName: {{ quote . }}, defaultMode: 0440 }
        {{- end }}
        {{- with .Values.peerTls.secretPrefix }}
        # All pods have the same template, so each mounts the certificates of all nodes.
        - name: peers
          projected:
            defaultMode: 0440
            sources:
              {{- range $index := until (int $.Values.replicas) }}
              {{- $id := add1 $index }}
              - secret:
                  name: "{{ $.Values.peerTls.secretPrefix }}{{ $id }}"
                  items:
                    - { key: tls.crt, path: {{ $id }}/tls.crt }
                    - { key: tls.key, path: {{ $id }}/tls.key }
                    - { key: ca.crt, path: {{ $id }}/ca.crt }
              {{- end }}
        {{- end }}
        {{- with .Values.admin.secret }}
        - name: admin
          secret: { secretName: {{ quote . }}, defaultMode: 0440, items: [{ key: password, path: password }] }
        {{- end }}
      {{- end }}
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        {{- with .Values.storage.className }}
        storageClassName: {{ quote . }}
        {{- else }}
        # storageClassName: use your fastest class, because every acks=all write waits for the disk
        {{- end }}
        resources:
          requests: { storage: {{ .Values.storage.size }} }
