# What deserves a person's attention. Every alert has a section of its own in RUNBOOK.md.
#
# critical: clients feel it, or one more failure will make them. warning: look today.
groups:
  # The objective: 99.9 % of commands succeed. Ratios over several windows, as in the Site Reliability Workbook,
  # chapter 5: a long window so that a blip does not wake anyone, a short one so that the alert ends when the trouble does.
  - name: tercet-objective
    rules:
      - record: tercet:reply_errors:ratio_rate5m
        expr: |
          sum by (cluster, job) (rate(tercet_replies_total{result="failed"}[5m]))
            / sum by (cluster, job) (rate(tercet_replies_total[5m]))
      - record: tercet:reply_errors:ratio_rate30m
        expr: |
          sum by (cluster, job) (rate(tercet_replies_total{result="failed"}[30m]))
            / sum by (cluster, job) (rate(tercet_replies_total[30m]))
      - record: tercet:reply_errors:ratio_rate1h
        expr: |
          sum by (cluster, job) (rate(tercet_replies_total{result="failed"}[1h]))
            / sum by (cluster, job) (rate(tercet_replies_total[1h]))
      - record: tercet:reply_errors:ratio_rate6h
        expr: |
          sum by (cluster, job) (rate(tercet_replies_total{result="failed"}[6h]))
            / sum by (cluster, job) (rate(tercet_replies_total[6h]))

      # The same for operations on single keys. No alert uses these: an operation can carry many commands,
      # and a command can fail without one.
      - record: tercet:operation_errors:ratio_rate5m
        expr: |
          sum by (cluster, job) (rate(tercet_operations_total{outcome!="ok"}[5m]))
            / sum by (cluster, job) (rate(tercet_operations_total[5m]))
      - record: tercet:operation_errors:ratio_rate30m
        expr: |
          sum by (cluster, job) (rate(tercet_operations_total{outcome!="ok"}[30m]))
            / sum by (cluster, job) (rate(tercet_operations_total[30m]))
      - record: tercet:operation_errors:ratio_rate1h
        expr: |
          sum by (cluster, job) (rate(tercet_operations_total{outcome!="ok"}[1h]))
            / sum by (cluster, job) (rate(tercet_operations_total[1h]))
      - record: tercet:operation_errors:ratio_rate6h
        expr: |
          sum by (cluster, job) (rate(tercet_operations_total{outcome!="ok"}[6h]))
            / sum by (cluster, job) (rate(tercet_operations_total[6h]))

      - alert: HighErrorRatio
        # 14.4 times the budget's rate spends 2 % of a month's budget in an hour.
        expr: |
          tercet:reply_errors:ratio_rate1h > 14.4 * 0.001
            and tercet:reply_errors:ratio_rate5m > 14.4 * 0.001
        labels:
          severity: critical
        annotations:
          summary: "{{ $value | humanizePercentage }} of commands fail"
          description: "Measured over an hour and over five minutes; the objective allows 0.1 %."
          runbook: deploy/prometheus/RUNBOOK.md#higherrorratio
      - alert: HighErrorRatio
        # 6 times the budget's rate spends 5 % of it in six hours.
        expr: |
          tercet:reply_errors:ratio_rate6h > 6 * 0.001
            and tercet:reply_errors:ratio_rate30m > 6 * 0.001
        labels:
          severity: warning
        annotations:
          summary: "{{ $value | humanizePercentage }} of commands fail"
          description: "Measured over six hours and over half an hour; the objective allows 0.1 %."
          runbook: deploy/prometheus/RUNBOOK.md#higherrorratio
      - alert: SlowWrites
        expr: |
          histogram_quantile(0.99, sum by (cluster, job, le) (
            rate(tercet_operation_duration_seconds_bucket{kind=~"blind|update"}[5m])
          )) > 0.5
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "One write in a hundred takes {{ $value | humanizeDuration }} or longer"
          description: "A write needs two of three replicas to commit; above 0.5 s, one of the two is slow most of the time."
          runbook: deploy/prometheus/RUNBOOK.md#slowwrites

  # The conditions that `tercet status` shows. These rules judge nothing themselves: they only say how long a condition
  # may hold. All keep the labels `condition` and `part`, by which ConditionHolds knows what is left for it.
  - name: tercet-conditions
    rules:
      - alert: QuorumLost
        expr: max by (cluster, condition, part) (tercet_condition{condition="QuorumLost"})
        for: 15s
        labels:
          severity: critical
        annotations:
          summary: "Some partitions have no quorum"
          description: "Their keys can be neither read nor written."
          runbook: deploy/prometheus/RUNBOOK.md#quorumlost
      - alert: ShardStalled
        # The gauge only adds the label `slots`.
        expr: |
          max by (cluster, slots) (tercet_shard_stalled > 0) * on (cluster) group_left (condition, part)
              max by (cluster, condition, part) (tercet_condition{condition="ShardStalled",part="cluster"})
            or on (cluster, part) max by (cluster, condition, part) (tercet_condition{condition="ShardStalled"})
        labels:
          severity: critical
        annotations:
          summary: "No command succeeds on {{ with $labels.slots }}slots {{ . }}{{ else }}a shard{{ end }}"
          description: "Commands have waited for longer than `slow-timeout`. Look at the workers' disks first."
          runbook: deploy/prometheus/RUNBOOK.md#shardstalled
      - alert: MemberDown
        # It goes on when others have taken the worker's share, and the condition turns into WorkerGone.
        expr: max by (cluster, part) (tercet_condition{condition=~"MemberDown|WorkerGone"})
        for: 30s
        labels:
          severity: warning
          condition: MemberDown
          worker: "{{ $labels.part }}"
        annotations:
          summary: "Worker {{ $labels.part }} is down"
          description: "Its heartbeats do not arrive, or its PostgreSQL does not commit."
          runbook: deploy/prometheus/RUNBOOK.md#memberdown
      - alert: OneMoreFailureLosesQuorum
        expr: max by (cluster, condition, part) (tercet_condition{condition="UnderReplicated"})
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: "Some partitions stand on two replicas"
          description: "Clients feel nothing yet. The failure of one of these two replicas stops the partition."
          runbook: deploy/prometheus/RUNBOOK.md#onemorefailurelosesquorum
      - alert: UnderReplicated
        expr: max by (cluster, condition, part) (tercet_condition{condition="UnderReplicated"})
        for: 15m
        labels:
          severity: warning
        annotations:
          summary: "Some partitions have been short of a replica for 15 minutes"
          description: "Nothing has brought the third replica back, so nothing will without help."
          runbook: deploy/prometheus/RUNBOOK.md#underreplicated
      - alert: WorkerRefused
        expr: max by (cluster, condition, part) (tercet_condition{condition="WorkerRefused"})
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: "The running worker {{ $labels.part }} is kept out of the cluster"
          description: "It is a clone, belongs to another cluster, or uses an id that is taken. `tercet status` says which."
          runbook: deploy/prometheus/RUNBOOK.md#workerrefused
      - alert: ClockSkew
        expr: max by (cluster, condition, part) (tercet_condition{condition="ClockSkew"})
        for: 1m
        labels:
          severity: warning
          instance: "{{ $labels.part }}"
        annotations:
          summary: "The clock of {{ $labels.part }} differs from the workers' majority"
          description: "The majority's time counts. If most workers' clocks go wrong, keys can expire early."
          runbook: deploy/prometheus/RUNBOOK.md#clockskew
      - alert: OutboxBehind
        expr: max by (cluster, condition, part) (tercet_condition{condition="OutboxBehind"})
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: "Commands from SQL transactions are waiting"
          description: "None is lost. `tercet status` gives the cause."
          runbook: deploy/prometheus/RUNBOOK.md#outboxbehind
      - alert: OutboxFailures
        expr: max by (cluster, condition, part) (tercet_condition{condition="OutboxFailures"})
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: "Commands from SQL transactions have failed"
          description: "The table `tercet_outbox.failed` has them, with their replies."
          runbook: deploy/prometheus/RUNBOOK.md#outboxfailures
      - alert: DiskFilling
        # It goes on when the condition turns into DiskNearlyFull, which raises ConditionHolds too.
        expr: max by (cluster, part) (tercet_condition{condition=~"DiskFilling|DiskNearlyFull"})
        for: 10m
        labels:
          severity: warning
          condition: DiskFilling
          instance: "{{ $labels.part }}"
        annotations:
          summary: "{{ $labels.part }} has little disk left"
          description: "`tercet status` says how much."
          runbook: deploy/prometheus/RUNBOOK.md#diskfilling
      - alert: DamagedKeys
        expr: max by (cluster, condition, part) (tercet_condition{condition="DamagedKeys"})
        labels:
          severity: critical
        annotations:
          summary: "Some keys are damaged"
          description: "Their stored values cannot be read. Other keys are not affected. `tercet status` names them."
          runbook: deploy/prometheus/RUNBOOK.md#damagedkeys
      - alert: DamageFound
        expr: max by (cluster, condition, part) (tercet_condition{condition="DamageFound"})
        labels:
          severity: warning
          instance: "{{ $labels.part }}"
        annotations:
          summary: "{{ $labels.part }} has found damage in its storage"
          description: "The other replicas repair it. Check this worker's disk and memory."
          runbook: deploy/prometheus/RUNBOOK.md#damagefound
      - alert: DamageUnrepaired
        expr: max by (cluster, condition, part) (tercet_condition{condition="DamageUnrepaired"})
        for: 15m
        labels:
          severity: critical
          instance: "{{ $labels.part }}"
        annotations:
          summary: "{{ $labels.part }} has unrepaired damage"
          description: "Some keys cannot be read, or could not after one more failure."
          runbook: deploy/prometheus/RUNBOOK.md#damageunrepaired
      - alert: ArchiveBehind
        expr: max by (cluster, condition, part) (tercet_condition{condition="ArchiveBehind"})
        for: 2m
        labels:
          severity: warning
        annotations:
          summary: "The archive is failing or behind"
          description: "Clients are not affected, but their latest writes cannot be restored. `tercet status` says why."
          runbook: deploy/prometheus/RUNBOOK.md#archivebehind

      # These two come last, so that they see the alerts of the same evaluation. A new condition needs no rule.
      - alert: ConditionHolds
        expr: |
          max by (cluster, condition, part) (tercet_condition{severity="critical"})
            unless on (cluster, condition, part) ALERTS{alertname!="ConditionHolds"}
        for: 15s
        labels:
          severity: critical
        annotations:
          summary: "{{ $labels.condition }} holds for {{ $labels.part }}"
          description: "`tercet status` gives the cause and the remedy, and the runbook has a section {{ $labels.condition }}."
          runbook: deploy/prometheus/RUNBOOK.md#conditionholds
      - alert: ConditionHolds
        expr: |
          max by (cluster, condition, part) (tercet_condition{severity!="critical"})
            unless on (cluster, condition, part) ALERTS{alertname!="ConditionHolds"}
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.condition }} holds for {{ $labels.part }}"
          description: "`tercet status` gives the cause and the remedy, and the runbook has a section {{ $labels.condition }}."
          runbook: deploy/prometheus/RUNBOOK.md#conditionholds

  # The remaining alerts tell what no condition can: that a frontend is missing, or something in the metrics' history.
  - name: tercet-replicas
    rules:
      - alert: TargetDown
        expr: up{job=~"tercet-.*"} == 0
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: "{{ $labels.instance }} ({{ $labels.job }}) cannot be scraped"
          description: "Without the frontend's metrics the other alerts are blind."
          runbook: deploy/prometheus/RUNBOOK.md#targetdown
      - alert: NoActiveFrontend
        expr: max by (cluster) (tercet_frontend_active) == 0
        for: 30s
        labels:
          severity: critical
        annotations:
          summary: "No frontend is active"
          description: "Nobody can read or write, and the alerts about workers and partitions are blind."
          runbook: deploy/prometheus/RUNBOOK.md#noactivefrontend
      - alert: ClockConflict
        # Not increase(): the first conflict creates the series, and it must not go unseen.
        expr: sum by (cluster) (tercet_clock_conflicts_total) > 0
        labels:
          severity: critical
        annotations:
          summary: "{{ $value }} versions contradict the order of their ballots"
          description: "The invariant that no acknowledged write is lost may be broken. Stays until the frontend restarts."
          runbook: deploy/prometheus/RUNBOOK.md#clockconflict

      - alert: ArchiveGap
        # increase() misses a gap from before a process's first scrape, so in its first hour any gap counts.
        expr: |
          sum by (cluster) (
            increase(tercet_archive_gaps_total[1h]) > 0
              or tercet_archive_gaps_total and time() - process_start_time_seconds < 3600
          ) > 0
        labels:
          severity: warning
        annotations:
          summary: "The archive has missed writes"
          description: "The moments up to the end of its next base cannot be restored."
          runbook: deploy/prometheus/RUNBOOK.md#archivegap

      - alert: ArchiveStopped
        # The lag is above 0 only on an active frontend that has an archive. With shards, each active one must.
        expr: |
          max by (cluster) (max_over_time(tercet_archive_lag_seconds[1d])) > 0
            and max by (cluster) (tercet_frontend_active == 1 unless tercet_archive_lag_seconds > 0)
        for: 2m
        labels:
          severity: warning
        annotations:
          summary: "An active frontend does not archive"
          description: "The cluster had an archive within the last day. New writes cannot be restored."
          runbook: deploy/prometheus/RUNBOOK.md#archivestopped

      - alert: ShardUnserved
        # A shard without a frontend has no series of its own, so count what is missing.
        # The smallest shard has 256 slots.
        # `up` keeps the sum from being empty when no frontend can be scraped.
        expr: >-
          16384 - sum by (cluster) (tercet_slots_served or 0 * up{job="tercet-frontend"}) >= 256
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: "No frontend serves {{ $value }} of 16384 slots"
          description: "Their keys can be neither read nor written, unless their frontend is only not scraped."
          runbook: deploy/prometheus/RUNBOOK.md#shardunserved

  - name: tercet-workers
    rules:
      - alert: DiskFilling
        # This forecast warns before the condition of the same name holds.
        expr: |
          tercet_worker_disk_free_bytes < 100 * 2^30
            and predict_linear(tercet_worker_disk_free_bytes[3h], 24 * 3600) < 0
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} has {{ $value | humanize1024 }}B of disk left, and will have none in a day"
          description: "The last three hours' trend reaches zero within 24 hours."
          runbook: deploy/prometheus/RUNBOOK.md#diskfilling
      - alert: DiskUnwatched
        # Without it, a worker that cannot see the disk would only be silent: DiskFilling has nothing to go by.
        expr: tercet_postgres_connected == 1 unless on (cluster, job, instance) tercet_worker_disk_free_bytes
        for: 1h
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} does not see its database's disk"
          description: "DiskFilling cannot warn of it. Tell the worker where it is, or watch it by other means."
          runbook: deploy/prometheus/RUNBOOK.md#diskunwatched
      - alert: WorkerReadOnly
        expr: tercet_worker_read_only == 1
        labels:
          severity: critical
        annotations:
          summary: "{{ $labels.instance }} refuses writes because its disk is full or its commits are not durable"
          description: "Its partitions stand on two replicas for writes."
          runbook: deploy/prometheus/RUNBOOK.md#workerreadonly
      - alert: PoolExhausted
        expr: |
          histogram_quantile(0.95, sum by (cluster, job, instance, le) (
            rate(tercet_postgres_pool_wait_seconds_bucket[5m])
          )) > 0.1
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} waits {{ $value | humanizeDuration }} for a database connection"
          description: "The 95th percentile over five minutes. Requests queue behind too few connections, or behind slow ones."
          runbook: deploy/prometheus/RUNBOOK.md#poolexhausted
