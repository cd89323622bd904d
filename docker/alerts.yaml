# Alerts on Timesplit's metrics. Each says what to do; `manual` is the section that has the rest.
groups:
  - name: timesplit
    rules:
      - alert: TimesplitNodeDown
        # A container that has ended has no name any more: nobody is left to be down.
        expr: up{job="timesplit"} == 0 or absent(up{job="timesplit"})
        for: 2m
        labels: { severity: critical }
        annotations:
          summary: "{{ if $labels.instance }}{{ $labels.instance }} does not answer{{ else }}no node answers{{ end }}"
          description: See whether its process runs, and what its log says last. Start it again; it needs nothing else.
          manual: docs/operations.md#a-node-that-does-not-serve
      - alert: TimesplitNodeNotReady
        expr: timesplit_ready == 0
        for: 5m
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.instance }} runs and serves nobody"
          description: Ask it for /health/ready, which says what it waits for.
          manual: docs/operations.md#a-node-that-does-not-serve
      - alert: TimesplitShardWithoutLeader
        expr: max by (job) (timesplit_shards_without_leader) > 0
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "{{ $value }} shards have no leader: their partitions take no records"
          description: A majority of their replicas is away. `timesplit cluster` names them; start those nodes again.
          manual: docs/operations.md#shards-that-lack-replicas
      - alert: TimesplitShardUnderreplicated
        expr: sum by (job) (timesplit_shards_underreplicated) > 0
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "{{ $value }} shards lack a replica"
          description: Start the node that is away. If it is gone for good, let another one join.
          manual: docs/operations.md#shards-that-lack-replicas
      - alert: TimesplitDiskFull
        expr: timesplit_disk_state == 2
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.instance }} refuses records: its disk is full"
          description: "`timesplit cluster disk` says what holds it. Lower a topic's retention, or give it more space."
          manual: docs/operations.md#a-disk-that-fills
      - alert: TimesplitDiskFillsSoon
        expr: >-
          timesplit_disk_state == 1
          or predict_linear(timesplit_disk_free_bytes[6h], 86400) < timesplit_disk_reserve_bytes
        for: 1h
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} will refuse records within a day"
          description: "`timesplit cluster disk` says what holds the disk. Lower a topic's retention, or give it more space."
          manual: docs/operations.md#a-disk-that-fills
      - alert: TimesplitMemoryFull
        expr: timesplit_memory_state >= 3
        for: 2m
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.instance }} refuses records: its memory is used up"
          description: It goes on by itself when splits are sealed. If that happens often, give it more memory.
          manual: docs/operations.md#memory
      - alert: TimesplitDamagedFiles
        expr: timesplit_damaged_files > 0
        for: 1h
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.instance }}: the disk has changed a {{ $labels.kind }}, and nobody has a whole copy"
          description: "`timesplit cluster` says what is damaged. Restore it from a backup, and replace the disk."
          manual: docs/operations.md#what-the-disk-changes
      - alert: TimesplitBufferedRecordsLost
        expr: increase(timesplit_buffer_lost_records_total[1h]) > 0 or timesplit_buffer_cut_short > 0
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} has lost records that it acknowledged with ack=buffer, or may have"
          description: Its log names the topics and the cause. Insert the records of that time again from their source.
          manual: docs/operations.md#buffered-inserts
      - alert: TimesplitFault
        expr: >-
          increase(timesplit_kafka_errors_total{code="UNKNOWN_SERVER_ERROR"}[10m]) > 0
          or increase(timesplit_kafka_closed_total{reason="a fault of ours"}[10m]) > 0
          or increase(timesplit_http_requests_total{status="500"}[10m]) > 0
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} has answered with a fault of its own"
          description: Its log has the whole of it. Report it with that.
          manual: docs/operations.md#what-to-watch
      - alert: TimesplitSlowProduce
        expr: >-
          histogram_quantile(0.99, sum by (instance, le)
          (rate(timesplit_kafka_request_duration_seconds_bucket{api="produce"}[5m]))) > 1
        for: 15m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} takes {{ $value | humanizeDuration }} for one in a hundred produce requests"
          description: Compare with its commits, its processor and the delays of its event loop.
          manual: docs/operations.md#slow-answers
      - alert: TimesplitIndexBehind
        expr: timesplit_live_lag_records > 10000
        for: 15m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} indexes {{ $labels.topic }} more slowly than it grows"
          description: Queries wait for it. Give the node more processor, or the topic less load.
          manual: docs/operations.md#slow-answers
      - alert: TimesplitSealingFails
        expr: timesplit_sealing_failures > 2
        for: 15m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} cannot seal a split of {{ $labels.topic }}"
          description: Its log says why. Until it is done, the events stay in memory.
          manual: docs/operations.md#what-to-watch
      - alert: TimesplitTransactionHangs
        expr: timesplit_transaction_oldest_seconds > 900
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }}: a transaction is open for {{ $value | humanizeDuration }}"
          description: Consumers and streams wait for it. `kafka-transactions.sh list` names it, and `abort` ends it.
          manual: docs/operations.md#what-to-watch
      - alert: TimesplitCertificateEnds
        expr: timesplit_certificate_remaining_seconds < 1209600 or timesplit_peer_certificate_remaining_seconds < 1209600
        for: 1h
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }}: a certificate ends in {{ $value | humanizeDuration }}"
          description: Renew it in place; the node reads it again by itself.
          manual: docs/operations.md#what-to-watch
