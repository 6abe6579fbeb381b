# promtool test rules deploy/prometheus/tests/tercet_test.yml
rule_files:
  - ../rules/tercet.yml

evaluation_interval: 15s

tests:
  - name: a healthy cluster is quiet
    interval: 15s
    input_series:
      - { series: 'up{cluster="t",job="tercet-frontend",instance="f"}', values: '1x400' }
      # It was drained, and then switched off.
      - { series: 'tercet_worker_health{cluster="t",worker="w4"}', values: '1x400' }
      - { series: 'tercet_replies_total{cluster="t",job="f",result="served"}', values: '0+10000x400' }
      - { series: 'tercet_replies_total{cluster="t",job="f",result="failed"}', values: '0+10x400' }
      - { series: 'tercet_operation_duration_seconds_bucket{cluster="t",job="f",kind="blind",le="0.1"}', values: '0+100x400' }
      - { series: 'tercet_operation_duration_seconds_bucket{cluster="t",job="f",kind="blind",le="+Inf"}', values: '0+100x400' }
      - { series: 'tercet_clock_conflicts_total{cluster="t"}', values: '0x400' }
      # Plenty left, falling slowly.
      - { series: 'tercet_worker_disk_free_bytes{cluster="t",instance="w1"}', values: '50000000000-1000x400' }
      - { series: 'tercet_worker_read_only{cluster="t",instance="w1"}', values: '0x400' }
      - { series: 'tercet_postgres_pool_wait_seconds_bucket{cluster="t",job="w",instance="w1",le="0.001"}', values: '0+100x400' }
      - { series: 'tercet_postgres_pool_wait_seconds_bucket{cluster="t",job="w",instance="w1",le="+Inf"}', values: '0+100x400' }
    alert_rule_test:
      - { eval_time: 1h30m, alertname: TargetDown }
      - { eval_time: 1h30m, alertname: MemberDown }
      - { eval_time: 1h30m, alertname: QuorumLost }
      - { eval_time: 1h30m, alertname: OneMoreFailureLosesQuorum }
      - { eval_time: 1h30m, alertname: UnderReplicated }
      - { eval_time: 1h30m, alertname: ClockConflict }
      - { eval_time: 1h30m, alertname: HighErrorRatio }
      - { eval_time: 1h30m, alertname: ConditionHolds }
      - { eval_time: 1h30m, alertname: SlowWrites }
      - { eval_time: 1h30m, alertname: DiskFilling }
      - { eval_time: 1h30m, alertname: DiskUnwatched }
      - { eval_time: 1h30m, alertname: WorkerReadOnly }
      - { eval_time: 1h30m, alertname: PoolExhausted }

  - name: a standby is quiet until no frontend is active
    interval: 15s
    input_series:
      - { series: 'tercet_frontend_active{cluster="t",instance="f1"}', values: '1x20 stale' }
      - { series: 'tercet_frontend_active{cluster="t",instance="f2"}', values: '0x40' }
    alert_rule_test:
      - { eval_time: 4m, alertname: NoActiveFrontend }
      - eval_time: 7m
        alertname: NoActiveFrontend
        exp_alerts:
          - exp_labels: { cluster: t, severity: critical }
            exp_annotations:
              summary: "No frontend is active"
              description: "Nobody can read or write, and the alerts about workers and partitions are blind."
              runbook: deploy/prometheus/RUNBOOK.md#noactivefrontend

  - name: a dead worker that is replaced within seconds
    interval: 15s
    input_series:
      - { series: 'tercet_condition{cluster="t",instance="f",condition="MemberDown",severity="problem",part="w2"}', values: '1 stale' }
      - { series: 'tercet_condition{cluster="t",instance="f",condition="WorkerGone",severity="warning",part="w2"}', values: '_ 1x8' }
    alert_rule_test:
      - eval_time: 1m
        alertname: MemberDown
        exp_alerts:
          - exp_labels: { severity: warning, cluster: t, condition: MemberDown, part: w2, worker: w2 }
            exp_annotations:
              summary: Worker w2 is down
              description: "Its heartbeats do not arrive, or its PostgreSQL does not commit."
              runbook: deploy/prometheus/RUNBOOK.md#memberdown

  - name: a dead worker
    interval: 15s
    input_series:
      - { series: 'tercet_condition{cluster="t",instance="f",condition="MemberDown",severity="problem",part="w2"}', values: '_x4 1x96' }
      - { series: 'tercet_condition{cluster="t",instance="f",condition="UnderReplicated",severity="warning",part="cluster"}', values: '_x4 1x96' }
    alert_rule_test:
      - { eval_time: 1m15s, alertname: MemberDown }
      - eval_time: 2m
        alertname: MemberDown
        exp_alerts:
          - exp_labels: { severity: warning, cluster: t, condition: MemberDown, part: w2, worker: w2 }
            exp_annotations:
              summary: Worker w2 is down
              description: "Its heartbeats do not arrive, or its PostgreSQL does not commit."
              runbook: deploy/prometheus/RUNBOOK.md#memberdown
      - eval_time: 3m
        alertname: OneMoreFailureLosesQuorum
        exp_alerts:
          - exp_labels: { severity: critical, cluster: t, condition: UnderReplicated, part: cluster }
            exp_annotations:
              summary: Some partitions stand on two replicas
              description: "Clients feel nothing yet. The failure of one of these two replicas stops the partition."
              runbook: deploy/prometheus/RUNBOOK.md#onemorefailurelosesquorum
      - { eval_time: 3m, alertname: QuorumLost }
      - { eval_time: 15m, alertname: UnderReplicated }
      - { eval_time: 15m, alertname: ConditionHolds }
      - eval_time: 20m
        alertname: UnderReplicated
        exp_alerts:
          - exp_labels: { severity: warning, cluster: t, condition: UnderReplicated, part: cluster }
            exp_annotations:
              summary: Some partitions have been short of a replica for 15 minutes
              description: "Nothing has brought the third replica back, so nothing will without help."
              runbook: deploy/prometheus/RUNBOOK.md#underreplicated

  - name: two dead workers
    interval: 15s
    input_series:
      - { series: 'tercet_condition{cluster="t",instance="f",condition="QuorumLost",severity="critical",part="cluster"}', values: '_ _ 1x20' }
    alert_rule_test:
      - eval_time: 1m
        alertname: QuorumLost
        exp_alerts:
          - exp_labels: { severity: critical, cluster: t, condition: QuorumLost, part: cluster }
            exp_annotations:
              summary: Some partitions have no quorum
              description: "Their keys can be neither read nor written."
              runbook: deploy/prometheus/RUNBOOK.md#quorumlost

  - name: a frontend that is gone
    interval: 15s
    input_series:
      - { series: 'up{cluster="t",job="tercet-frontend",instance="kv-controller:8080"}', values: '1 1 0x20' }
      - { series: 'up{job="prometheus",instance="localhost:9090"}', values: '0x20' }
    alert_rule_test:
      - { eval_time: 1m, alertname: TargetDown }
      - eval_time: 3m
        alertname: TargetDown
        exp_alerts:
          - exp_labels: { severity: critical, cluster: t, job: tercet-frontend, instance: 'kv-controller:8080' }
            exp_annotations:
              summary: kv-controller:8080 (tercet-frontend) cannot be scraped
              description: Without the frontend's metrics the other alerts are blind.
              runbook: deploy/prometheus/RUNBOOK.md#targetdown

  - name: one command in ten fails
    interval: 1m
    input_series:
      - { series: 'tercet_replies_total{cluster="t",job="f",result="served"}', values: '0+900x90' }
      - { series: 'tercet_replies_total{cluster="t",job="f",result="failed"}', values: '0+100x90' }
    alert_rule_test:
      - eval_time: 1h10m
        alertname: HighErrorRatio
        exp_alerts:
          - exp_labels: { severity: critical, cluster: t, job: f }
            exp_annotations:
              summary: 10% of commands fail
              description: Measured over an hour and over five minutes; the objective allows 0.1 %.
              runbook: deploy/prometheus/RUNBOOK.md#higherrorratio
          - exp_labels: { severity: warning, cluster: t, job: f }
            exp_annotations:
              summary: 10% of commands fail
              description: Measured over six hours and over half an hour; the objective allows 0.1 %.
              runbook: deploy/prometheus/RUNBOOK.md#higherrorratio

  - name: a blip that is over does not alert
    interval: 1m
    input_series:
      - { series: 'tercet_replies_total{cluster="t",job="f",result="served"}', values: '0+1000x400' }
      - { series: 'tercet_replies_total{cluster="t",job="f",result="failed"}', values: '0x59 0+600x2 1200x340' }
    alert_rule_test:
      # The long windows' ratios are above the thresholds, the short ones' are not.
      - { eval_time: 1h40m, alertname: HighErrorRatio }
    promql_expr_test:
      - expr: tercet:reply_errors:ratio_rate1h > bool 14.4 * 0.001
        eval_time: 1h40m
        exp_samples:
          - { labels: '{cluster="t",job="f"}', value: 1 }

  - name: slow writes
    interval: 15s
    input_series:
      - { series: 'tercet_operation_duration_seconds_bucket{cluster="t",job="f",kind="blind",le="0.5"}', values: '0+95x100' }
      - { series: 'tercet_operation_duration_seconds_bucket{cluster="t",job="f",kind="blind",le="1"}', values: '0+100x100' }
      - { series: 'tercet_operation_duration_seconds_bucket{cluster="t",job="f",kind="blind",le="+Inf"}', values: '0+100x100' }
      # Slow reads are another matter.
      - { series: 'tercet_operation_duration_seconds_bucket{cluster="t",job="g",kind="read",le="0.5"}', values: '0+0x100' }
      - { series: 'tercet_operation_duration_seconds_bucket{cluster="t",job="g",kind="read",le="+Inf"}', values: '0+100x100' }
    alert_rule_test:
      - { eval_time: 9m, alertname: SlowWrites }
      - eval_time: 15m
        alertname: SlowWrites
        exp_alerts:
          - exp_labels: { severity: warning, cluster: t, job: f }
            exp_annotations:
              summary: One write in a hundred takes 900ms or longer
              description: A write needs two of three replicas to commit; above 0.5 s, one of the two is slow most of the time.
              runbook: deploy/prometheus/RUNBOOK.md#slowwrites

  - name: a clock conflict whose series begins with it
    interval: 15s
    input_series:
      - { series: 'tercet_clock_conflicts_total{cluster="t"}', values: '_x3 1x20' }
    alert_rule_test:
      - { eval_time: 30s, alertname: ClockConflict }
      - eval_time: 2m
        alertname: ClockConflict
        exp_alerts:
          - exp_labels: { severity: critical, cluster: t }
            exp_annotations:
              summary: 1 versions contradict the order of their ballots
              description: The invariant that no acknowledged write is lost may be broken. Stays until the frontend restarts.
              runbook: deploy/prometheus/RUNBOOK.md#clockconflict

  - name: disks that fill
    interval: 1m
    input_series:
      # 10 GiB, 10 MiB a minute: empty in 17 hours.
      - { series: 'tercet_worker_disk_free_bytes{cluster="t",instance="trend"}', values: '10737418240-10485760x200' }
      - { series: 'tercet_condition{cluster="t",instance="f",condition="DiskNearlyFull",severity="problem",part="low"}', values: '1x200' }
      - { series: 'tercet_worker_read_only{cluster="t",instance="low"}', values: '0x99 1x100' }
    alert_rule_test:
      - eval_time: 2h
        alertname: DiskFilling
        exp_alerts:
          - exp_labels: { severity: warning, cluster: t, condition: DiskFilling, part: low, instance: low }
            exp_annotations:
              summary: low has little disk left
              description: "`tercet status` says how much."
              runbook: deploy/prometheus/RUNBOOK.md#diskfilling
          - exp_labels: { severity: warning, cluster: t, instance: trend }
            exp_annotations:
              summary: trend has 8.828GiB of disk left, and will have none in a day
              description: The last three hours' trend reaches zero within 24 hours.
              runbook: deploy/prometheus/RUNBOOK.md#diskfilling
      - { eval_time: 1h, alertname: WorkerReadOnly }
      - eval_time: 2h
        alertname: WorkerReadOnly
        exp_alerts:
          - exp_labels: { severity: critical, cluster: t, instance: low }
            exp_annotations:
              summary: low refuses writes because its disk is full or its commits are not durable
              description: Its partitions stand on two replicas for writes.
              runbook: deploy/prometheus/RUNBOOK.md#workerreadonly

  - name: an archive that fails until it has a gap
    interval: 1m
    input_series:
      - { series: 'tercet_condition{cluster="t",instance="f",condition="ArchiveBehind",severity="problem",part="archive"}', values: '_ 1 1 1 1 stale' }
      - { series: 'tercet_archive_gaps_total{cluster="t",instance="f1"}', values: '0 0 0 0 1 1' }
    alert_rule_test:
      - { eval_time: 2m, alertname: ArchiveBehind }
      - eval_time: 4m
        alertname: ArchiveBehind
        exp_alerts:
          - exp_labels: { severity: warning, cluster: t, condition: ArchiveBehind, part: archive }
            exp_annotations:
              summary: The archive is failing or behind
              description: Clients are not affected, but their latest writes cannot be restored. `tercet status` says why.
              runbook: deploy/prometheus/RUNBOOK.md#archivebehind
      - { eval_time: 2m, alertname: ArchiveGap }
      - eval_time: 4m
        alertname: ArchiveGap
        exp_alerts:
          - exp_labels: { severity: warning, cluster: t }
            exp_annotations:
              summary: The archive has missed writes
              description: The moments up to the end of its next base cannot be restored.
              runbook: deploy/prometheus/RUNBOOK.md#archivegap

  - name: a gap before the first scrape counts for an hour
    interval: 1m
    input_series:
      - { series: 'tercet_archive_gaps_total{cluster="t",instance="f1"}', values: '_ _ 1x70' }
      - { series: 'process_start_time_seconds{cluster="t",instance="f1"}', values: '_ _ 100x70' }
    alert_rule_test:
      - eval_time: 2m
        alertname: ArchiveGap
        exp_alerts:
          - exp_labels: { severity: warning, cluster: t }
            exp_annotations:
              summary: The archive has missed writes
              description: The moments up to the end of its next base cannot be restored.
              runbook: deploy/prometheus/RUNBOOK.md#archivegap
      - { eval_time: 65m, alertname: ArchiveGap }

  - name: a failover to a frontend without the archive, and back
    interval: 1m
    input_series:
      - { series: 'tercet_frontend_active{cluster="t",instance="f1"}', values: '1 1 stale _ _ _ 1 1' }
      - { series: 'tercet_archive_lag_seconds{cluster="t",instance="f1"}', values: '1 2 stale _ _ _ 1 2' }
      - { series: 'tercet_frontend_active{cluster="t",instance="f2"}', values: '0 0 1 1 1 1 0 0' }
      - { series: 'tercet_archive_lag_seconds{cluster="t",instance="f2"}', values: '0x7' }
      # These two stay quiet.
      - { series: 'tercet_frontend_active{cluster="never archived",instance="f"}', values: '1x7' }
      - { series: 'tercet_archive_lag_seconds{cluster="never archived",instance="f"}', values: '0x7' }
      - { series: 'tercet_frontend_active{cluster="none active",instance="f"}', values: '1 0x6' }
      - { series: 'tercet_archive_lag_seconds{cluster="none active",instance="f"}', values: '1 0x6' }
    alert_rule_test:
      - { eval_time: 3m, alertname: ArchiveStopped }
      - eval_time: 5m
        alertname: ArchiveStopped
        exp_alerts:
          - exp_labels: { severity: warning, cluster: t }
            exp_annotations:
              summary: An active frontend does not archive
              description: The cluster had an archive within the last day. New writes cannot be restored.
              runbook: deploy/prometheus/RUNBOOK.md#archivestopped
      - { eval_time: 6m, alertname: ArchiveStopped }

  - name: one of two active frontends lacks the archive
    interval: 1m
    input_series:
      - { series: 'tercet_frontend_active{cluster="t",instance="f1"}', values: '1x4' }
      - { series: 'tercet_archive_lag_seconds{cluster="t",instance="f1"}', values: '1x4' }
      - { series: 'tercet_frontend_active{cluster="t",instance="f2"}', values: '1x4' }
      - { series: 'tercet_archive_lag_seconds{cluster="t",instance="f2"}', values: '0x3 1' }
    alert_rule_test:
      - eval_time: 3m
        alertname: ArchiveStopped
        exp_alerts:
          - exp_labels: { severity: warning, cluster: t }
            exp_annotations:
              summary: An active frontend does not archive
              description: The cluster had an archive within the last day. New writes cannot be restored.
              runbook: deploy/prometheus/RUNBOOK.md#archivestopped
      - { eval_time: 4m, alertname: ArchiveStopped }

  - name: a shard moves, later loses its frontend, and is taken over after three minutes
    interval: 30s
    input_series:
      - { series: 'tercet_slots_served{cluster="t",instance="f1"}', values: '8192x11 16384x2' }
      - { series: 'tercet_slots_served{cluster="t",instance="f2"}', values: '8192 0 stale' }
      - { series: 'tercet_slots_served{cluster="t",instance="f3"}', values: '_ _ 0 8192 8192 8192 stale' }
      - { series: 'tercet_slots_served{cluster="other",instance="g1"}', values: '16384x14' }
    alert_rule_test:
      - { eval_time: 1m, alertname: ShardUnserved }
      - { eval_time: 2m, alertname: ShardUnserved }
      - eval_time: 4m
        alertname: ShardUnserved
        exp_alerts:
          - exp_labels: { severity: critical, cluster: t }
            exp_annotations:
              summary: No frontend serves 8192 of 16384 slots
              description: Their keys can be neither read nor written, unless their frontend is only not scraped.
              runbook: deploy/prometheus/RUNBOOK.md#shardunserved
      - { eval_time: 6m, alertname: ShardUnserved }

  - name: the smallest shard is missed, but idle partitions are not
    interval: 1m
    input_series:
      - { series: 'tercet_slots_served{cluster="t",instance="f1"}', values: '16128x2' }
      - { series: 'tercet_slots_served{cluster="idle",instance="g1"}', values: '16384x2' }
      - { series: 'tercet_partitions_owned{cluster="idle",instance="g1"}', values: '500x2' }
    alert_rule_test:
      - eval_time: 2m
        alertname: ShardUnserved
        exp_alerts:
          - exp_labels: { severity: critical, cluster: t }
            exp_annotations:
              summary: No frontend serves 256 of 16384 slots
              description: Their keys can be neither read nor written, unless their frontend is only not scraped.
              runbook: deploy/prometheus/RUNBOOK.md#shardunserved

  - name: one cluster loses all frontends, and another only a standby
    interval: 1m
    input_series:
      - { series: 'up{cluster="t",job="tercet-frontend",instance="f1"}', values: '0x2' }
      - { series: 'up{cluster="other",job="tercet-frontend",instance="g1"}', values: '1x2' }
      - { series: 'up{cluster="other",job="tercet-frontend",instance="g2"}', values: '0x2' }
      - { series: 'tercet_slots_served{cluster="other",job="tercet-frontend",instance="g1"}', values: '16384x2' }
    alert_rule_test:
      - eval_time: 2m
        alertname: ShardUnserved
        exp_alerts:
          - exp_labels: { severity: critical, cluster: t }
            exp_annotations:
              summary: No frontend serves 16384 of 16384 slots
              description: Their keys can be neither read nor written, unless their frontend is only not scraped.
              runbook: deploy/prometheus/RUNBOOK.md#shardunserved

  - name: one of two shards stalls
    interval: 1m
    input_series:
      - { series: 'tercet_condition{cluster="t",instance="f",condition="ShardStalled",severity="critical",part="cluster"}', values: '_ 1 1 stale' }
      - { series: 'tercet_shard_stalled{cluster="t",instance="f1",slots="0-8191"}', values: '0 1 1 0' }
      - { series: 'tercet_shard_stalled{cluster="t",instance="f2",slots="8192-16383"}', values: '0 0 0 0' }
    alert_rule_test:
      - eval_time: 2m
        alertname: ShardStalled
        exp_alerts:
          - exp_labels: { severity: critical, cluster: t, condition: ShardStalled, part: cluster, slots: 0-8191 }
            exp_annotations:
              summary: No command succeeds on slots 0-8191
              description: "Commands have waited for longer than `slow-timeout`. Look at the workers' disks first."
              runbook: deploy/prometheus/RUNBOOK.md#shardstalled
      - { eval_time: 3m, alertname: ShardStalled }

  - name: damaged keys until they are deleted
    interval: 1m
    input_series:
      - { series: 'tercet_condition{cluster="t",instance="f",condition="DamagedKeys",severity="critical",part="data"}', values: '_ 1 1 1 stale' }
    alert_rule_test:
      - eval_time: 2m
        alertname: DamagedKeys
        exp_alerts:
          - exp_labels: { severity: critical, cluster: t, condition: DamagedKeys, part: data }
            exp_annotations:
              summary: Some keys are damaged
              description: "Their stored values cannot be read. Other keys are not affected. `tercet status` names them."
              runbook: deploy/prometheus/RUNBOOK.md#damagedkeys
      - { eval_time: 5m, alertname: DamagedKeys }

  - name: a disk out of sight
    interval: 1m
    input_series:
      - { series: 'tercet_postgres_connected{cluster="t",instance="blind"}', values: '1x200' }
      - { series: 'tercet_postgres_connected{cluster="t",instance="sees"}', values: '1x200' }
      - { series: 'tercet_worker_disk_free_bytes{cluster="t",instance="sees"}', values: '10737418240x200' }
    alert_rule_test:
      - { eval_time: 30m, alertname: DiskUnwatched }
      - eval_time: 2h
        alertname: DiskUnwatched
        exp_alerts:
          - exp_labels: { severity: warning, cluster: t, instance: blind }
            exp_annotations:
              summary: blind does not see its database's disk
              description: DiskFilling cannot warn of it. Tell the worker where it is, or watch it by other means.
              runbook: deploy/prometheus/RUNBOOK.md#diskunwatched

  - name: a pool that is too small
    interval: 15s
    input_series:
      - { series: 'tercet_postgres_pool_wait_seconds_bucket{cluster="t",job="w",instance="w1",le="0.1"}', values: '0+50x100' }
      - { series: 'tercet_postgres_pool_wait_seconds_bucket{cluster="t",job="w",instance="w1",le="0.25"}', values: '0+100x100' }
      - { series: 'tercet_postgres_pool_wait_seconds_bucket{cluster="t",job="w",instance="w1",le="+Inf"}', values: '0+100x100' }
    alert_rule_test:
      - eval_time: 10m
        alertname: PoolExhausted
        exp_alerts:
          - exp_labels: { severity: warning, cluster: t, job: w, instance: w1 }
            exp_annotations:
              summary: w1 waits 235ms for a database connection
              description: The 95th percentile over five minutes. Requests queue behind too few connections, or behind slow ones.
              runbook: deploy/prometheus/RUNBOOK.md#poolexhausted

  - name: a worker with damaged copies
    interval: 1m
    input_series:
      - { series: 'tercet_condition{cluster="t",instance="f",condition="DamageFound",severity="warning",part="w1"}', values: '1x5' }
      - { series: 'tercet_condition{cluster="t",instance="f",condition="DamageUnrepaired",severity="problem",part="w2"}', values: '1x30' }
    alert_rule_test:
      - eval_time: 1m
        alertname: DamageFound
        exp_alerts:
          - exp_labels: { severity: warning, cluster: t, condition: DamageFound, part: w1, instance: w1 }
            exp_annotations:
              summary: w1 has found damage in its storage
              description: "The other replicas repair it. Check this worker's disk and memory."
              runbook: deploy/prometheus/RUNBOOK.md#damagefound
      - { eval_time: 10m, alertname: DamageUnrepaired }
      - eval_time: 20m
        alertname: DamageUnrepaired
        exp_alerts:
          - exp_labels: { severity: critical, cluster: t, condition: DamageUnrepaired, part: w2, instance: w2 }
            exp_annotations:
              summary: w2 has unrepaired damage
              description: "Some keys cannot be read, or could not after one more failure."
              runbook: deploy/prometheus/RUNBOOK.md#damageunrepaired

  - name: a clone that keeps calling
    interval: 1m
    input_series:
      - { series: 'tercet_condition{cluster="t",instance="f",condition="WorkerRefused",severity="problem",part="w1"}', values: '1 stale 1 1 1' }
    alert_rule_test:
      - { eval_time: 1m, alertname: WorkerRefused }
      - eval_time: 4m
        alertname: WorkerRefused
        exp_alerts:
          - exp_labels: { severity: warning, cluster: t, condition: WorkerRefused, part: w1 }
            exp_annotations:
              summary: The running worker w1 is kept out of the cluster
              description: "It is a clone, belongs to another cluster, or uses an id that is taken. `tercet status` says which."
              runbook: deploy/prometheus/RUNBOOK.md#workerrefused

  - name: the clock of a standby is wrong, and later that of a worker
    interval: 1m
    input_series:
      - { series: 'tercet_condition{cluster="t",instance="f",condition="ClockSkew",severity="problem",part="frontend f2"}', values: '_ _ 1 1 1 stale' }
      - { series: 'tercet_condition{cluster="t",instance="f",condition="ClockSkew",severity="problem",part="w2"}', values: '_x6 1x4' }
    alert_rule_test:
      - { eval_time: 1m, alertname: ClockSkew }
      - eval_time: 4m
        alertname: ClockSkew
        exp_alerts:
          - exp_labels: { severity: warning, cluster: t, condition: ClockSkew, part: frontend f2, instance: frontend f2 }
            exp_annotations:
              summary: The clock of frontend f2 differs from the workers' majority
              description: "The majority's time counts. If most workers' clocks go wrong, keys can expire early."
              runbook: deploy/prometheus/RUNBOOK.md#clockskew
      - eval_time: 8m
        alertname: ClockSkew
        exp_alerts:
          - exp_labels: { severity: warning, cluster: t, condition: ClockSkew, part: w2, instance: w2 }
            exp_annotations:
              summary: The clock of w2 differs from the workers' majority
              description: "The majority's time counts. If most workers' clocks go wrong, keys can expire early."
              runbook: deploy/prometheus/RUNBOOK.md#clockskew

  - name: operations that fail are recorded, and alert only if commands fail
    interval: 15s
    input_series:
      - { series: 'tercet_operations_total{cluster="t",job="f",kind="read",outcome="ok"}', values: '0+100x40' }
      - { series: 'tercet_operations_total{cluster="t",job="f",kind="read",outcome="busy"}', values: '0+100x40' }
    alert_rule_test:
      - { eval_time: 10m, alertname: HighErrorRatio }
    promql_expr_test:
      - expr: count({__name__=~"tercet:operation_errors:ratio_rate(5m|30m|1h|6h)"} == 0.5)
        eval_time: 10m
        exp_samples:
          - { labels: '{}', value: 4 }

  - name: a critical condition alerts quickly, and once for all frontends
    interval: 15s
    input_series:
      - { series: 'tercet_condition{cluster="t",instance="f1",condition="MaxmemoryReached",severity="critical",part="cluster"}', values: '1x30 stale' }
      - { series: 'tercet_condition{cluster="t",instance="f2",condition="MaxmemoryReached",severity="critical",part="cluster"}', values: '1x30 stale' }
    alert_rule_test:
      - { eval_time: 0s, alertname: ConditionHolds }
      - eval_time: 15s
        alertname: ConditionHolds
        exp_alerts:
          - exp_labels: { severity: critical, cluster: t, condition: MaxmemoryReached, part: cluster }
            exp_annotations:
              summary: MaxmemoryReached holds for cluster
              description: "`tercet status` gives the cause and the remedy, and the runbook has a section MaxmemoryReached."
              runbook: deploy/prometheus/RUNBOOK.md#conditionholds
      - eval_time: 7m
        alertname: ConditionHolds
        exp_alerts:
          - exp_labels: { severity: critical, cluster: t, condition: MaxmemoryReached, part: cluster }
            exp_annotations:
              summary: MaxmemoryReached holds for cluster
              description: "`tercet status` gives the cause and the remedy, and the runbook has a section MaxmemoryReached."
              runbook: deploy/prometheus/RUNBOOK.md#conditionholds
      - { eval_time: 8m, alertname: ConditionHolds }

  - name: other conditions warn if they last, even across a failover
    interval: 15s
    input_series:
      - { series: 'tercet_condition{cluster="t",instance="f1",condition="TableLocked",severity="problem",part="w2"}', values: '1x10 stale' }
      - { series: 'tercet_condition{cluster="t",instance="f2",condition="TableLocked",severity="problem",part="w2"}', values: '_x11 1x30' }
      - { series: 'tercet_condition{cluster="t",instance="f2",condition="CertificateExpiring",severity="warning",part="frontend f2"}', values: '1x40' }
      - { series: 'tercet_condition{cluster="t",instance="f2",condition="SlowCommits",severity="problem",part="w1"}', values: '1x8 stale' }
    alert_rule_test:
      - { eval_time: 4m, alertname: ConditionHolds }
      - eval_time: 6m
        alertname: ConditionHolds
        exp_alerts:
          - exp_labels: { severity: warning, cluster: t, condition: TableLocked, part: w2 }
            exp_annotations:
              summary: TableLocked holds for w2
              description: "`tercet status` gives the cause and the remedy, and the runbook has a section TableLocked."
              runbook: deploy/prometheus/RUNBOOK.md#conditionholds
          - exp_labels: { severity: warning, cluster: t, condition: CertificateExpiring, part: frontend f2 }
            exp_annotations:
              summary: CertificateExpiring holds for frontend f2
              description: "`tercet status` gives the cause and the remedy, and the runbook has a section CertificateExpiring."
              runbook: deploy/prometheus/RUNBOOK.md#conditionholds

  - name: a condition with an alert of its own does not alert twice
    interval: 15s
    input_series:
      - { series: 'tercet_condition{cluster="t",instance="f",condition="QuorumLost",severity="critical",part="cluster"}', values: '1x40' }
      - { series: 'tercet_condition{cluster="t",instance="f",condition="MemberDown",severity="problem",part="w2"}', values: '1x40' }
      - { series: 'tercet_condition{cluster="t",instance="f",condition="WriteQuorumLost",severity="critical",part="cluster"}', values: '1x40' }
    alert_rule_test:
      - eval_time: 6m
        alertname: ConditionHolds
        exp_alerts:
          - exp_labels: { severity: critical, cluster: t, condition: WriteQuorumLost, part: cluster }
            exp_annotations:
              summary: WriteQuorumLost holds for cluster
              description: "`tercet status` gives the cause and the remedy, and the runbook has a section WriteQuorumLost."
              runbook: deploy/prometheus/RUNBOOK.md#conditionholds

  - name: an outbox that is behind and has failures, until both are mended
    interval: 1m
    input_series:
      - series: 'tercet_condition{cluster="t",instance="f1",condition="OutboxBehind",part="cluster",severity="problem"}'
        values: '1x6 stale'
      - series: 'tercet_condition{cluster="t",instance="f1",condition="OutboxFailures",part="cluster",severity="problem"}'
        values: '1x6 stale'
    alert_rule_test:
      - eval_time: 2m
        alertname: OutboxBehind
        exp_alerts:
          - exp_labels: { severity: warning, cluster: t, condition: OutboxBehind, part: cluster }
            exp_annotations:
              summary: "Commands from SQL transactions are waiting"
              description: "None is lost. `tercet status` gives the cause."
              runbook: deploy/prometheus/RUNBOOK.md#outboxbehind
      - { eval_time: 8m, alertname: OutboxBehind }
      - eval_time: 2m
        alertname: OutboxFailures
        exp_alerts:
          - exp_labels: { severity: warning, cluster: t, condition: OutboxFailures, part: cluster }
            exp_annotations:
              summary: "Commands from SQL transactions have failed"
              description: "The table `tercet_outbox.failed` has them, with their replies."
              runbook: deploy/prometheus/RUNBOOK.md#outboxfailures
      - { eval_time: 8m, alertname: OutboxFailures }
      - { eval_time: 6m, alertname: ConditionHolds }

  - name: a second site that lags briefly, and then for long
    interval: 1m
    input_series:
      - series: 'tercet_condition{cluster="t",instance="f1",condition="FollowerBehind",part="cluster",severity="problem"}'
        values: '1 1 stale 1x6 stale'
    alert_rule_test:
      - { eval_time: 6m, alertname: ConditionHolds }
      - eval_time: 9m
        alertname: ConditionHolds
        exp_alerts:
          - exp_labels: { severity: warning, cluster: t, condition: FollowerBehind, part: cluster }
            exp_annotations:
              summary: FollowerBehind holds for cluster
              description: "`tercet status` gives the cause and the remedy, and the runbook has a section FollowerBehind."
              runbook: deploy/prometheus/RUNBOOK.md#conditionholds
      - { eval_time: 11m, alertname: ConditionHolds }
