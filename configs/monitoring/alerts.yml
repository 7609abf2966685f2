# Prometheus's alert rules for holdfast. docs/operations/monitoring.md says how to install them.
#
# The rules expect one Prometheus job per cluster. The job's name must begin with "holdfast", and it must be scraped every 10 s or more often.
# Each fault raises one alert: a rule for a consequence stays silent while the alert for its cause is pending or firing ("unless ... ALERTS").
# The rules for causes therefore come first. "warning" means that the cluster is serving, but has less in reserve. "critical" means that
# clients are affected, or that data are in danger.
groups:
  - name: holdfast
    interval: 5s
    rules:
      - alert: HoldfastAllNodesDown
        expr: max by (job) (up{job=~"holdfast.*"}) == 0
        for: 30s
        labels: {severity: critical}
        annotations:
          summary: "No node of {{ $labels.job }} answers"
          runbook_url: file:///usr/share/doc/holdfast/operations/runbook/alerts.md#holdfastallnodesdown
      - alert: HoldfastNodeDown
        expr: |
          up{job=~"holdfast.*"} == 0
          unless on (job) ALERTS{alertname="HoldfastAllNodesDown"}
        for: 30s
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} does not answer"
          runbook_url: file:///usr/share/doc/holdfast/operations/runbook/alerts.md#holdfastnodedown
      - alert: HoldfastMajorityLost
        expr: |
          count by (job) (holdfast_cluster_down{reason="no_majority_of_voters_heard"} == 1)
          unless on (job) holdfast_serves == 1
        for: 30s
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.job }} serves nothing: most voters are gone, or cannot reach each other"
          runbook_url: file:///usr/share/doc/holdfast/operations/runbook/alerts.md#holdfastmajoritylost
      - alert: HoldfastSlotsNotServed
        expr: |
          (
            max by (job) (holdfast_serves) == 0
            or count by (job) (redis_cluster_slots_assigned - redis_cluster_slots_fail < 16384 and holdfast_serves == 1)
            or count by (job) (
              (holdfast_master == 1 and on (job, instance) holdfast_hangs == 1)
              unless on (job, shard) (holdfast_master == 1 and on (job, instance) holdfast_hangs == 0)
            )
          )
          unless on (job) ALERTS{alertname="HoldfastMajorityLost"}
        for: 30s
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.job }} does not serve all slots"
          runbook_url: file:///usr/share/doc/holdfast/operations/runbook/alerts.md#holdfastslotsnotserved
      - alert: HoldfastSecretsDiffer
        expr: |
          holdfast_cluster_refused_nodes > 0 and holdfast_serves == 0
        for: 30s
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} and the other nodes refuse each other"
          runbook_url: file:///usr/share/doc/holdfast/operations/runbook/alerts.md#holdfastsecretsdiffer
      - alert: HoldfastNodeHangs
        expr: |
          holdfast_hangs == 1
          or (min_over_time(redis_aof_pending_bio_fsync[20s]) == 1 and changes(holdfast_log_durable_bytes_total[20s]) == 0)
          unless on (job, instance) holdfast_log_health{state="good"} == 0
        for: 20s
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} or its disk hangs"
          runbook_url: file:///usr/share/doc/holdfast/operations/runbook/alerts.md#holdfastnodehangs
      - alert: HoldfastDiskFull
        expr: holdfast_log_health{state="disk_full"} == 1
        for: 15s
        labels: {severity: critical}
        annotations:
          summary: "The disk of {{ $labels.instance }} is full"
          runbook_url: file:///usr/share/doc/holdfast/operations/runbook/alerts.md#holdfastdiskfull
      - alert: HoldfastDiskFailed
        expr: holdfast_log_health{state=~"disk_failed|files_deleted"} == 1
        labels: {severity: critical}
        annotations:
          summary: "The disk of {{ $labels.instance }} has failed"
          runbook_url: file:///usr/share/doc/holdfast/operations/runbook/alerts.md#holdfastdiskfailed
      - alert: HoldfastNodeDoesNotServe
        expr: |
          (holdfast_serves == 0 and on (job) holdfast_serves == 1)
          unless on (job, instance) ALERTS{alertname=~"Holdfast(SecretsDiffer|NodeHangs|DiskFull|DiskFailed)"}
        for: 30s
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} serves nothing, while other nodes do"
          runbook_url: file:///usr/share/doc/holdfast/operations/runbook/alerts.md#holdfastnodedoesnotserve
      - alert: HoldfastDiskNearlyFull
        expr: |
          holdfast_disk_free_bytes < holdfast_checkpoint_needs_bytes
          unless on (job, instance) ALERTS{alertname="HoldfastDiskFull"}
        for: 30s
        labels: {severity: warning}
        annotations:
          summary: "The disk of {{ $labels.instance }} may be too small for the next checkpoint"
          runbook_url: file:///usr/share/doc/holdfast/operations/runbook/alerts.md#holdfastdisknearlyfull
      - alert: HoldfastDiskSlow
        expr: |
          quantile_over_time(0.5, holdfast_log_last_fsync_seconds[1m]) > 0.1
          and increase(holdfast_log_fsyncs_total[1m]) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "Fsyncs of {{ $labels.instance }} take {{ $value | humanizeDuration }}"
          runbook_url: file:///usr/share/doc/holdfast/operations/runbook/alerts.md#holdfastdiskslow
      - alert: HoldfastCheckpointsFail
        expr: |
          holdfast_failed_checkpoints > 0
          unless on (job, instance) ALERTS{alertname=~"Holdfast(DiskFull|DiskFailed|DiskNearlyFull)"}
        for: 30s
        labels: {severity: warning}
        annotations:
          summary: "Checkpoints of {{ $labels.instance }} fail"
          runbook_url: file:///usr/share/doc/holdfast/operations/runbook/alerts.md#holdfastcheckpointsfail
      - alert: HoldfastDamageNotRepaired
        expr: holdfast_damage_unrepaired > 0
        for: 30s
        labels: {severity: critical}
        annotations:
          summary: "Files of {{ $labels.instance }} are damaged, and no other node could repair them"
          runbook_url: file:///usr/share/doc/holdfast/operations/runbook/alerts.md#holdfastdamagenotrepaired
      - alert: HoldfastMemoryNearlyFull
        expr: |
          ((holdfast_data_fixed_bytes and holdfast_data_max_bytes > 0) or redis_memory_used_bytes)
          / (redis_memory_max_bytes > 0) > 0.9
          and holdfast_memory_evicts == 0
        for: 30s
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} uses {{ $value | humanizePercentage }} of maxmemory"
          runbook_url: file:///usr/share/doc/holdfast/operations/runbook/alerts.md#holdfastmemorynearlyfull
      - alert: HoldfastDataNearlyFull
        expr: |
          holdfast_data_used_bytes / (holdfast_data_max_bytes > 0) > 0.8
          and holdfast_memory_evicts == 0
        for: 30s
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} uses {{ $value | humanizePercentage }} of maxdata"
          runbook_url: file:///usr/share/doc/holdfast/operations/runbook/alerts.md#holdfastdatanearlyfull
      - alert: HoldfastColdWritesFail
        expr: |
          holdfast_cold_writes_failing == 1
          unless on (job, instance) ALERTS{alertname=~"Holdfast(DiskFull|DiskFailed)"}
        for: 30s
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} cannot move data to its disk, so its memory is filling up"
          runbook_url: file:///usr/share/doc/holdfast/operations/runbook/alerts.md#holdfastcoldwritesfail
      - alert: HoldfastMemoryLimitTooLow
        expr: holdfast_memory_limit_too_low == 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} has no maxmemory, or one that is too close to its memory limit"
          runbook_url: file:///usr/share/doc/holdfast/operations/runbook/alerts.md#holdfastmemorylimittoolow
      - alert: HoldfastTooManyClients
        expr: |
          redis_connected_clients / redis_max_clients > 0.9
          and on (job, instance) holdfast_build_info
        for: 30s
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} has {{ $value | humanizePercentage }} of maxclients"
          runbook_url: file:///usr/share/doc/holdfast/operations/runbook/alerts.md#holdfasttoomanyclients
      - alert: HoldfastTooFewReplicas
        expr: holdfast_min_replicas_missing > 0 and on (job, instance) holdfast_master == 1
        for: 30s
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} takes no writes: it has fewer replicas than min-replicas-to-write"
          runbook_url: file:///usr/share/doc/holdfast/operations/runbook/alerts.md#holdfasttoofewreplicas
      - alert: HoldfastCannotVote
        expr: |
          holdfast_metadata_can_vote == 0
          unless on (job, instance) ALERTS{alertname=~"Holdfast(DiskFull|DiskFailed|NodeHangs)"}
        for: 30s
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} cannot vote"
          runbook_url: file:///usr/share/doc/holdfast/operations/runbook/alerts.md#holdfastcannotvote
      # With one replica, every restart leaves the master alone. HoldfastNodeDown or HoldfastReplicaOutOfSync fires if that lasts.
      - alert: HoldfastMasterAlone
        expr: |
          count by (job, instance) (holdfast_replica_in_sync) > 1
          and on (job, instance) holdfast_serves == 1
          and on (job, instance) holdfast_write_waits_for{what="own_disk"} == 1
          unless on (job, instance) holdfast_replica_in_sync == 1
        for: 10s
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} has no replica in sync: new writes have only one copy"
          runbook_url: file:///usr/share/doc/holdfast/operations/runbook/alerts.md#holdfastmasteralone
      - alert: HoldfastMasterSlow
        expr: holdfast_slow_writes_ratio{cause=~"own_process|own_link|new_connections"} > 0
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "Writes of {{ $labels.instance }} are slow, and the cause is on its own machine: {{ $labels.cause }}"
          runbook_url: file:///usr/share/doc/holdfast/operations/runbook/alerts.md#holdfastmasterslow
      # Writes also wait for a healthy replica in a distant zone, so this alert also requires that some waits are long.
      - alert: HoldfastWritesWait
        expr: |
          (rate(holdfast_waited_for_replica_seconds_total[1m]) > 0.25 or rate(holdfast_waited_for_disk_seconds_total[1m]) > 0.25)
          and on (job, instance) (
            increase(holdfast_commit_wait_seconds_count[1m]) - ignoring (le) increase(holdfast_commit_wait_seconds_bucket{le="0.135266"}[1m]) > 3
          )
          unless on (job, instance) ALERTS{alertname=~"Holdfast(NodeHangs|DiskFull|DiskFailed|DiskSlow|MasterSlow)"}
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: 'Writes of {{ $labels.instance }} wait for {{ or $labels.address "its own disk" }}'
          runbook_url: file:///usr/share/doc/holdfast/operations/runbook/alerts.md#holdfastwriteswait
      - alert: HoldfastReplicaOutOfSync
        expr: |
          (
            holdfast_replica_in_sync == 0
            unless holdfast_replica_absent_seconds < 10
            unless on (job, id) (max_over_time(holdfast_node_info[6h]) and on (job, instance) ALERTS{alertname=~"Holdfast(NodeDown|SecretsDiffer|NodeDoesNotServe|NodeHangs|DiskFull|DiskFailed)"})
            unless on (job, instance) holdfast_serves == 0
            unless on (job, instance) ALERTS{alertname=~"Holdfast(NodeHangs|DiskFull|DiskFailed)"}
          )
        for: 30s
        labels: {severity: warning}
        annotations:
          summary: "Replica {{ or $labels.address $labels.instance }} is out of sync"
          runbook_url: file:///usr/share/doc/holdfast/operations/runbook/alerts.md#holdfastreplicaoutofsync
      - alert: HoldfastNoMetadataLeader
        expr: |
          max by (job) (holdfast_metadata_has_leader and redis_cluster_known_nodes > 1) == 0
          unless on (job) ALERTS{alertname=~"Holdfast(MajorityLost|SlotsNotServed)"}
        for: 30s
        labels: {severity: critical}
        annotations:
          summary: "The voters of {{ $labels.job }} have no leader"
          runbook_url: file:///usr/share/doc/holdfast/operations/runbook/alerts.md#holdfastnometadataleader
      - alert: HoldfastNoMachineMayFail
        expr: |
          max by (job) (holdfast_machines_that_may_fail and redis_cluster_known_nodes > 1) == 0
          unless on (job) ALERTS{alertname=~"Holdfast(NodeDown|MajorityLost|SlotsNotServed|SecretsDiffer|NodeDoesNotServe|NodeHangs|DiskFull|DiskFailed|CannotVote|ReplicaOutOfSync)"}
        for: 40s
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.job }} would not survive the loss of one machine"
          runbook_url: file:///usr/share/doc/holdfast/operations/runbook/alerts.md#holdfastnomachinemayfail
      - alert: HoldfastUncleanFailover
        expr: |
          max by (job, shard) (holdfast_last_unclean_failover_epoch)
          > min by (job, shard) (min_over_time(holdfast_last_unclean_failover_epoch[1h]))
        labels: {severity: critical}
        annotations:
          summary: "Shard {{ $labels.shard }} of {{ $labels.job }} may have lost acknowledged writes"
          runbook_url: file:///usr/share/doc/holdfast/operations/runbook/alerts.md#holdfastuncleanfailover
      - alert: HoldfastHistoryForked
        expr: holdfast_log_forked == 1
        labels: {severity: critical}
        annotations:
          summary: "The history of {{ $labels.job }} has forked: acknowledged writes may be only in the quarantine of {{ $labels.instance }}"
          runbook_url: file:///usr/share/doc/holdfast/operations/runbook/alerts.md#holdfasthistoryforked
      - alert: HoldfastRelatedCluster
        expr: holdfast_related_nodes > 0
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} has met another cluster with the data of {{ $labels.job }}: both may take writes"
          runbook_url: file:///usr/share/doc/holdfast/operations/runbook/alerts.md#holdfastrelatedcluster
      - alert: HoldfastWritesQuarantined
        expr: |
          (
            holdfast_log_quarantined_files > min_over_time(holdfast_log_quarantined_files[1h])
            or holdfast_log_quarantined_files > last_over_time(holdfast_log_quarantined_files[1d] offset 1h)
          )
          and holdfast_write_ack_local == 1
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} has quarantined writes that may have been acknowledged"
          runbook_url: file:///usr/share/doc/holdfast/operations/runbook/alerts.md#holdfastwritesquarantined
      - alert: HoldfastStartsSlowly
        expr: redis_loading_dump_file == 1 and on (job, instance) holdfast_build_info
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} has been loading its data for ten minutes"
          runbook_url: file:///usr/share/doc/holdfast/operations/runbook/alerts.md#holdfaststartsslowly
      - alert: HoldfastRestartsOften
        expr: changes(redis_start_time_seconds[15m]) > 3 and on (job, instance) holdfast_build_info
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} has started {{ $value }} times in 15 minutes"
          runbook_url: file:///usr/share/doc/holdfast/operations/runbook/alerts.md#holdfastrestartsoften
      - alert: HoldfastFullCopiesOften
        expr: increase(redis_replica_resyncs_full[1h]) > 3.5 and on (job, instance) holdfast_build_info
        labels: {severity: warning}
        annotations:
          summary: "Replicas of {{ $labels.instance }} copy everything again and again"
          runbook_url: file:///usr/share/doc/holdfast/operations/runbook/alerts.md#holdfastfullcopiesoften
      - alert: HoldfastArchiveBehind
        expr: sum without (state) (holdfast_archive_state{state=~"starting|behind|gap"}) > 0
        for: 30s
        labels: {severity: warning}
        annotations:
          summary: "The archive lacks writes of {{ $labels.instance }}"
          runbook_url: file:///usr/share/doc/holdfast/operations/runbook/alerts-archive.md#holdfastarchivebehind
      - alert: HoldfastArchiveNotRestorable
        expr: sum without (state) (holdfast_archive_state{state=~"damaged|forked|unshared"}) > 0
        for: 30s
        labels: {severity: critical}
        annotations:
          summary: "The data of {{ $labels.instance }} cannot be restored from the archive as it is"
          runbook_url: file:///usr/share/doc/holdfast/operations/runbook/alerts-archive.md#holdfastarchivenotrestorable
      - alert: HoldfastArchiveLostMoments
        expr: holdfast_archive_lost_until_timestamp_seconds > 0
        for: 30s
        labels: {severity: warning}
        annotations:
          summary: "The archive of {{ $labels.instance }} has lost the points in time before {{ $value | humanizeTimestamp }}"
          runbook_url: file:///usr/share/doc/holdfast/operations/runbook/alerts-archive.md#holdfastarchivelostmoments
      - alert: HoldfastArchiveSettingsDiffer
        expr: max by (job) (holdfast_archive_keep_seconds) != min by (job) (holdfast_archive_keep_seconds)
        for: 30s
        labels: {severity: warning}
        annotations:
          summary: "The nodes of {{ $labels.job }} have different values of archive-keep"
          runbook_url: file:///usr/share/doc/holdfast/operations/runbook/alerts-archive.md#holdfastarchivesettingsdiffer
      - alert: HoldfastArchiveBacklogNearlyFull
        expr: holdfast_archive_backlog_bytes / (holdfast_archive_backlog_max_bytes > 0) > 0.8
        for: 30s
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} has used {{ $value | humanizePercentage }} of archive-backlog"
          runbook_url: file:///usr/share/doc/holdfast/operations/runbook/alerts-archive.md#holdfastarchivebacklognearlyfull
      - alert: HoldfastStandbyBehind
        expr: holdfast_standby_behind_seconds > 10 or holdfast_standby_has_trouble > 0 or on (job, instance) holdfast_standby_role{role="copying"} > 0
        for: 30s
        labels: {severity: warning}
        annotations:
          summary: "The standby {{ $labels.instance }} lacks writes of its source"
          runbook_url: file:///usr/share/doc/holdfast/operations/runbook/alerts-archive.md#holdfaststandbybehind
      - alert: HoldfastStandbyBacklogNearlyFull
        expr: holdfast_standby_backlog_bytes > 0.8 * holdfast_standby_backlog_max_bytes
        for: 30s
        labels: {severity: warning}
        annotations:
          summary: "The standby of {{ $labels.instance }} will soon need a new copy, or does"
          runbook_url: file:///usr/share/doc/holdfast/operations/runbook/alerts-archive.md#holdfaststandbybacklognearlyfull
      - alert: HoldfastTwoWritableClusters
        expr: holdfast_standby_source_unfenced > 0
        for: 15s
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} was promoted, and its old source may still take writes"
          runbook_url: file:///usr/share/doc/holdfast/operations/runbook/alerts-archive.md#holdfasttwowritableclusters
      - alert: HoldfastFenced
        expr: holdfast_standby_role{role=~"switching|fenced"} > 0
        for: 15s
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} takes no writes, because its standby is taking over or has"
          runbook_url: file:///usr/share/doc/holdfast/operations/runbook/alerts-archive.md#holdfastfenced
      - alert: HoldfastCertificateEnds
        expr: holdfast_tls_certificate_end_timestamp_seconds - time() < 7 * 86400
        for: 15s
        labels: {severity: warning}
        annotations:
          summary: "The TLS certificate of {{ $labels.instance }} ends within a week, or has ended"
          runbook_url: file:///usr/share/doc/holdfast/operations/runbook/alerts.md#holdfastcertificateends
      - alert: HoldfastLoginsFail
        expr: increase(redis_acl_access_denied_auth_total[5m]) > 20 and on (job, instance) holdfast_build_info
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} has refused many passwords within five minutes"
          runbook_url: file:///usr/share/doc/holdfast/operations/runbook/alerts.md#holdfastloginsfail
      - alert: HoldfastRepeatedRollbacks
        expr: holdfast_recent_rollbacks > 1
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} has rolled back {{ $value }} scripts or transactions: a queue may be stuck"
          runbook_url: file:///usr/share/doc/holdfast/operations/runbook/alerts.md#holdfastrepeatedrollbacks
