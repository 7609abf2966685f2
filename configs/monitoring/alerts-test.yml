# promtool test rules configs/monitoring/alerts-test.yml
# Each case names all alerts that fire 45 s after its fault began. The suite `metrics` checks that no rule is left out.
rule_files: [alerts.yml]
evaluation_interval: 5s
tests:
  - name: a dead node, and not its consequences
    interval: 5s
    input_series:
      - {series: 'up{job="holdfast", instance="a"}', values: 1x99}
      - {series: 'up{job="holdfast", instance="b"}', values: 0x99}
      - {series: 'holdfast_replica_in_sync{job="holdfast", instance="a", id="b"}', values: 0x99}
      - {series: 'holdfast_node_info{job="holdfast", instance="b", id="b"}', values: 1 stale}
      - {series: 'holdfast_machines_that_may_fail{job="holdfast", instance="a"}', values: 0x99}
      - {series: 'redis_cluster_known_nodes{job="holdfast", instance="a"}', values: 6x99}
    promql_expr_test:
      - expr: group by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 45s
        exp_samples: [{labels: '{alertname="HoldfastNodeDown"}', value: 1}]
  - name: a dead node does not hide the replica of another shard
    interval: 5s
    input_series:
      - {series: 'up{job="holdfast", instance="a"}', values: 1x99}
      - {series: 'up{job="holdfast", instance="c"}', values: 0x99}
      - {series: 'holdfast_node_info{job="holdfast", instance="c", id="c"}', values: 1 stale}
      - {series: 'holdfast_replica_in_sync{job="holdfast", instance="a", id="b"}', values: 0x99}
      - {series: 'holdfast_node_info{job="holdfast", instance="b", id="b"}', values: 1 stale}
    promql_expr_test:
      - expr: group by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 45s
        exp_samples: [{labels: '{alertname="HoldfastNodeDown"}', value: 1}, {labels: '{alertname="HoldfastReplicaOutOfSync"}', value: 1}]
  - name: a quick restart
    interval: 5s
    input_series:
      - {series: 'up{job="holdfast", instance="a"}', values: 1 0x3 1x99}
    promql_expr_test:
      - expr: group by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 45s
        exp_samples: []
  - name: no majority
    interval: 5s
    input_series:
      - {series: 'holdfast_serves{job="holdfast", instance="a"}', values: 0x99}
      - {series: 'redis_cluster_known_nodes{job="holdfast", instance="a"}', values: 6x99}
      - {series: 'holdfast_cluster_down{job="holdfast", instance="a", reason="no_majority_of_voters_heard"}', values: 1x99}
      - {series: 'holdfast_metadata_has_leader{job="holdfast", instance="a"}', values: 0x99}
      - {series: 'holdfast_build_info{job="holdfast", instance="a"}', values: 1x99}
    promql_expr_test:
      - expr: group by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 45s
        exp_samples: [{labels: '{alertname="HoldfastMajorityLost"}', value: 1}]
  - name: a shard without a master
    interval: 5s
    input_series:
      - {series: 'holdfast_serves{job="holdfast", instance="a"}', values: 0x99}
      - {series: 'holdfast_serves{job="holdfast", instance="b"}', values: 0x99}
      - {series: 'holdfast_machines_that_may_fail{job="holdfast", instance="a"}', values: 0x99}
      - {series: 'redis_cluster_known_nodes{job="holdfast", instance="a"}', values: 6x99}
      - {series: 'holdfast_build_info{job="holdfast", instance="a"}', values: 1x99}
    promql_expr_test:
      - expr: group by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 45s
        exp_samples: [{labels: '{alertname="HoldfastSlotsNotServed"}', value: 1}]
  - name: the same without full coverage
    interval: 5s
    input_series:
      - {series: 'holdfast_serves{job="holdfast", instance="a"}', values: 1x99}
      - {series: 'redis_cluster_known_nodes{job="holdfast", instance="a"}', values: 6x99}
      - {series: 'redis_cluster_slots_assigned{job="holdfast", instance="a"}', values: 16384x99}
      - {series: 'redis_cluster_slots_fail{job="holdfast", instance="a"}', values: 5461x99}
      - {series: 'holdfast_build_info{job="holdfast", instance="a"}', values: 1x99}
    promql_expr_test:
      - expr: group by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 45s
        exp_samples: [{labels: '{alertname="HoldfastSlotsNotServed"}', value: 1}]
  - name: another secret
    interval: 5s
    input_series:
      - {series: 'holdfast_serves{job="holdfast", instance="a"}', values: 0x99}
      - {series: 'holdfast_serves{job="holdfast", instance="b"}', values: 1x99}
      - {series: 'holdfast_cluster_refused_nodes{job="holdfast", instance="a"}', values: 5x99}
      - {series: 'holdfast_cluster_refused_nodes{job="holdfast", instance="b"}', values: 1x99}
      - {series: 'holdfast_build_info{job="holdfast", instance="a"}', values: 1x99}
      - {series: 'holdfast_build_info{job="holdfast", instance="b"}', values: 1x99}
    promql_expr_test:
      - expr: group by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 45s
        exp_samples: [{labels: '{alertname="HoldfastSecretsDiffer"}', value: 1}]
  - name: one node is cut off
    interval: 5s
    input_series:
      - {series: 'holdfast_serves{job="holdfast", instance="a"}', values: 0x99}
      - {series: 'holdfast_serves{job="holdfast", instance="b"}', values: 1x99}
      - {series: 'holdfast_cluster_down{job="holdfast", instance="a", reason="no_majority_of_voters_heard"}', values: 1x99}
      - {series: 'holdfast_replica_in_sync{job="holdfast", instance="a", id="b"}', values: 0x99}
      - {series: 'holdfast_build_info{job="holdfast", instance="a"}', values: 1x99}
      - {series: 'holdfast_build_info{job="holdfast", instance="b"}', values: 1x99}
    promql_expr_test:
      - expr: group by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 45s
        exp_samples: [{labels: '{alertname="HoldfastNodeDoesNotServe"}', value: 1}]
  - name: a thread hangs
    interval: 5s
    input_series:
      - {series: 'holdfast_hangs{job="holdfast", instance="a"}', values: 1x99}
    promql_expr_test:
      - expr: group by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 45s
        exp_samples: [{labels: '{alertname="HoldfastNodeHangs"}', value: 1}]
  - name: a disk hangs
    interval: 5s
    input_series:
      - {series: 'redis_aof_pending_bio_fsync{job="holdfast", instance="a"}', values: 1x99}
      - {series: 'holdfast_log_durable_bytes_total{job="holdfast", instance="a"}', values: 7x99}
    promql_expr_test:
      - expr: group by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 45s
        exp_samples: [{labels: '{alertname="HoldfastNodeHangs"}', value: 1}]
  - name: a busy disk
    interval: 5s
    input_series:
      - {series: 'redis_aof_pending_bio_fsync{job="holdfast", instance="a"}', values: 1x99}
      - {series: 'holdfast_log_durable_bytes_total{job="holdfast", instance="a"}', values: 0+9x99}
    promql_expr_test:
      - expr: group by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 45s
        exp_samples: []
  - name: a full disk, and not its consequences
    interval: 5s
    input_series:
      - {series: 'holdfast_log_health{job="holdfast", instance="a", state="disk_full"}', values: 1x99}
      - {series: 'holdfast_log_health{job="holdfast", instance="a", state="good"}', values: 0x99}
      - {series: 'redis_aof_pending_bio_fsync{job="holdfast", instance="a"}', values: 1x99}
      - {series: 'holdfast_log_durable_bytes_total{job="holdfast", instance="a"}', values: 7x99}
      - {series: 'holdfast_metadata_can_vote{job="holdfast", instance="a"}', values: 0x99}
      - {series: 'holdfast_disk_free_bytes{job="holdfast", instance="a"}', values: 1x99}
      - {series: 'holdfast_checkpoint_needs_bytes{job="holdfast", instance="a"}', values: 2x99}
      - {series: 'holdfast_failed_checkpoints{job="holdfast", instance="a"}', values: 1x99}
      - {series: 'holdfast_machines_that_may_fail{job="holdfast", instance="a"}', values: 0x99}
      - {series: 'redis_cluster_known_nodes{job="holdfast", instance="a"}', values: 6x99}
    promql_expr_test:
      - expr: group by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 45s
        exp_samples: [{labels: '{alertname="HoldfastDiskFull"}', value: 1}]
  - name: a failed disk
    interval: 5s
    input_series:
      - {series: 'holdfast_log_health{job="holdfast", instance="a", state="disk_failed"}', values: 1x99}
    promql_expr_test:
      - expr: group by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 45s
        exp_samples: [{labels: '{alertname="HoldfastDiskFailed"}', value: 1}]
  - name: a disk that is nearly full
    interval: 5s
    input_series:
      - {series: 'holdfast_disk_free_bytes{job="holdfast", instance="a"}', values: 1x99}
      - {series: 'holdfast_checkpoint_needs_bytes{job="holdfast", instance="a"}', values: 2x99}
      - {series: 'holdfast_failed_checkpoints{job="holdfast", instance="a"}', values: 1x99}
    promql_expr_test:
      - expr: group by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 45s
        exp_samples: [{labels: '{alertname="HoldfastDiskNearlyFull"}', value: 1}]
  - name: a memory limit without room above maxmemory
    interval: 5s
    input_series:
      - {series: 'holdfast_memory_limit_too_low{job="holdfast", instance="a"}', values: 1x99}
    promql_expr_test:
      - expr: group by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 6m
        exp_samples: [{labels: '{alertname="HoldfastMemoryLimitTooLow"}', value: 1}]
  - name: a slow disk
    interval: 5s
    input_series:
      - {series: 'holdfast_log_last_fsync_seconds{job="holdfast", instance="a"}', values: 0.3x99}
      - {series: 'holdfast_log_fsyncs_total{job="holdfast", instance="a"}', values: 0+5x99}
    promql_expr_test:
      - expr: group by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 6m
        exp_samples: [{labels: '{alertname="HoldfastDiskSlow"}', value: 1}]
  - name: one slow fsync, long ago
    interval: 5s
    input_series:
      - {series: 'holdfast_log_last_fsync_seconds{job="holdfast", instance="a"}', values: 0.3x99}
      - {series: 'holdfast_log_fsyncs_total{job="holdfast", instance="a"}', values: 1x99}
    promql_expr_test:
      - expr: group by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 6m
        exp_samples: []
  - name: checkpoints fail
    interval: 5s
    input_series:
      - {series: 'holdfast_failed_checkpoints{job="holdfast", instance="a"}', values: 1x99}
    promql_expr_test:
      - expr: group by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 45s
        exp_samples: [{labels: '{alertname="HoldfastCheckpointsFail"}', value: 1}]
  - name: damage
    interval: 5s
    input_series:
      - {series: 'holdfast_damage_unrepaired{job="holdfast", instance="a"}', values: 1x99}
    promql_expr_test:
      - expr: group by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 45s
        exp_samples: [{labels: '{alertname="HoldfastDamageNotRepaired"}', value: 1}]
  - name: memory
    interval: 5s
    input_series:
      - {series: 'redis_memory_used_bytes{job="holdfast", instance="a"}', values: 95x99}
      - {series: 'redis_memory_max_bytes{job="holdfast", instance="a"}', values: 100x99}
      - {series: 'holdfast_memory_evicts{job="holdfast", instance="a"}', values: 0x99}
    promql_expr_test:
      - expr: group by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 45s
        exp_samples: [{labels: '{alertname="HoldfastMemoryNearlyFull"}', value: 1}]
  - name: a full cache
    interval: 5s
    input_series:
      - {series: 'redis_memory_used_bytes{job="holdfast", instance="a"}', values: 95x99}
      - {series: 'redis_memory_max_bytes{job="holdfast", instance="a"}', values: 100x99}
      - {series: 'holdfast_memory_evicts{job="holdfast", instance="a"}', values: 1x99}
    promql_expr_test:
      - expr: group by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 45s
        exp_samples: []
  - name: no maxmemory
    interval: 5s
    input_series:
      - {series: 'redis_memory_used_bytes{job="holdfast", instance="a"}', values: 95x99}
      - {series: 'redis_memory_max_bytes{job="holdfast", instance="a"}', values: 0x99}
      - {series: 'holdfast_memory_evicts{job="holdfast", instance="a"}', values: 0x99}
    promql_expr_test:
      - expr: group by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 45s
        exp_samples: []
  - name: memory is full of values that can move to disk
    interval: 5s
    input_series:
      - {series: 'redis_memory_used_bytes{job="holdfast", instance="a"}', values: 95x99}
      - {series: 'redis_memory_max_bytes{job="holdfast", instance="a"}', values: 100x99}
      - {series: 'holdfast_data_fixed_bytes{job="holdfast", instance="a"}', values: 20x99}
      - {series: 'holdfast_data_max_bytes{job="holdfast", instance="a"}', values: 1000x99}
      - {series: 'holdfast_memory_evicts{job="holdfast", instance="a"}', values: 0x99}
    promql_expr_test:
      - expr: group by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 45s
        exp_samples: []
  - name: data near maxdata
    interval: 5s
    input_series:
      - {series: 'holdfast_data_used_bytes{job="holdfast", instance="a"}', values: 85x99}
      - {series: 'holdfast_data_max_bytes{job="holdfast", instance="a"}', values: 100x99}
      - {series: 'holdfast_memory_evicts{job="holdfast", instance="a"}', values: 0x99}
    promql_expr_test:
      - expr: group by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 45s
        exp_samples: [{labels: '{alertname="HoldfastDataNearlyFull"}', value: 1}]
  - name: a cache near maxdata
    interval: 5s
    input_series:
      - {series: 'holdfast_data_used_bytes{job="holdfast", instance="a"}', values: 85x99}
      - {series: 'holdfast_data_max_bytes{job="holdfast", instance="a"}', values: 100x99}
      - {series: 'holdfast_memory_evicts{job="holdfast", instance="a"}', values: 1x99}
    promql_expr_test:
      - expr: group by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 45s
        exp_samples: []
  - name: no maxdata
    interval: 5s
    input_series:
      - {series: 'holdfast_data_used_bytes{job="holdfast", instance="a"}', values: 85x99}
      - {series: 'holdfast_data_max_bytes{job="holdfast", instance="a"}', values: 0x99}
      - {series: 'holdfast_memory_evicts{job="holdfast", instance="a"}', values: 0x99}
    promql_expr_test:
      - expr: group by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 45s
        exp_samples: []
  - name: cold writes fail
    interval: 5s
    input_series:
      - {series: 'holdfast_cold_writes_failing{job="holdfast", instance="a"}', values: 1x99}
    promql_expr_test:
      - expr: group by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 45s
        exp_samples: [{labels: '{alertname="HoldfastColdWritesFail"}', value: 1}]
  - name: cold writes fail on a full disk
    interval: 5s
    input_series:
      - {series: 'holdfast_cold_writes_failing{job="holdfast", instance="a"}', values: 1x99}
      - {series: 'holdfast_log_health{job="holdfast", instance="a", state="disk_full"}', values: 1x99}
    promql_expr_test:
      - expr: group by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 45s
        exp_samples: [{labels: '{alertname="HoldfastDiskFull"}', value: 1}]
  - name: clients
    interval: 5s
    input_series:
      - {series: 'holdfast_build_info{job="holdfast", instance="a"}', values: 1x99}
      - {series: 'redis_connected_clients{job="holdfast", instance="a"}', values: 95x99}
      - {series: 'redis_max_clients{job="holdfast", instance="a"}', values: 100x99}
    promql_expr_test:
      - expr: group by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 45s
        exp_samples: [{labels: '{alertname="HoldfastTooManyClients"}', value: 1}]
  - name: a Redis under redis_exporter is none of ours
    interval: 5s
    input_series:
      - {series: 'redis_connected_clients{job="holdfast", instance="a"}', values: 95x99}
      - {series: 'redis_max_clients{job="holdfast", instance="a"}', values: 100x99}
      - {series: 'redis_start_time_seconds{job="holdfast", instance="a"}', values: 0+1x99}
      - {series: 'redis_replica_resyncs_full{job="holdfast", instance="a"}', values: 0+1x99}
      - {series: 'redis_cluster_state{job="holdfast", instance="a"}', values: 0x99}
      - {series: 'redis_master_link_up{job="holdfast", instance="a"}', values: 0x99}
      - {series: 'redis_cluster_enabled{job="holdfast", instance="a"}', values: 0x99}
    promql_expr_test:
      - expr: group by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 45s
        exp_samples: []
  - name: min-replicas-to-write
    interval: 5s
    input_series:
      - {series: 'holdfast_min_replicas_missing{job="holdfast", instance="a"}', values: 1x99}
      - {series: 'holdfast_master{job="holdfast", instance="a"}', values: 1x99}
    promql_expr_test:
      - expr: group by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 45s
        exp_samples: [{labels: '{alertname="HoldfastTooFewReplicas"}', value: 1}]
  - name: a voter without its disk
    interval: 5s
    input_series:
      - {series: 'holdfast_metadata_can_vote{job="holdfast", instance="a"}', values: 0x99}
      - {series: 'holdfast_machines_that_may_fail{job="holdfast", instance="a"}', values: 0x99}
      - {series: 'redis_cluster_known_nodes{job="holdfast", instance="a"}', values: 6x99}
    promql_expr_test:
      - expr: group by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 45s
        exp_samples: [{labels: '{alertname="HoldfastCannotVote"}', value: 1}]
  - name: each scrape meets another short absence
    interval: 5s
    input_series:
      - {series: 'holdfast_serves{job="holdfast", instance="a"}', values: 1x99}
      - {series: 'holdfast_write_waits_for{job="holdfast", instance="a", what="own_disk"}', values: 1x99}
      - {series: 'holdfast_replica_in_sync{job="holdfast", instance="a", id="b"}', values: 0x99}
      - {series: 'holdfast_replica_in_sync{job="holdfast", instance="a", id="c"}', values: 1x99}
      - {series: 'holdfast_replica_absent_seconds{job="holdfast", instance="a", id="b"}', values: 4x99}
    promql_expr_test:
      - expr: group by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 5m
        exp_samples: []
  - name: one long absence
    interval: 5s
    input_series:
      - {series: 'holdfast_serves{job="holdfast", instance="a"}', values: 1x99}
      - {series: 'holdfast_write_waits_for{job="holdfast", instance="a", what="own_disk"}', values: 1x99}
      - {series: 'holdfast_replica_in_sync{job="holdfast", instance="a", id="b"}', values: 0x99}
      - {series: 'holdfast_replica_absent_seconds{job="holdfast", instance="a", id="b"}', values: 0+5x99}
    promql_expr_test:
      - expr: group by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 45s
        exp_samples: [{labels: '{alertname="HoldfastReplicaOutOfSync"}', value: 1}]
  - name: a master goes on alone
    interval: 5s
    input_series:
      - {series: 'holdfast_serves{job="holdfast", instance="a"}', values: 1x99}
      - {series: 'holdfast_write_waits_for{job="holdfast", instance="a", what="own_disk"}', values: 1x99}
      - {series: 'holdfast_replica_in_sync{job="holdfast", instance="a", id="b"}', values: 0x99}
      - {series: 'holdfast_replica_in_sync{job="holdfast", instance="a", id="c"}', values: 0x99}
    promql_expr_test:
      - expr: group by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 15s
        exp_samples: [{labels: '{alertname="HoldfastMasterAlone"}', value: 1}]
  - name: writes wait for a replica
    interval: 5s
    input_series:
      - {series: 'holdfast_waited_for_replica_seconds_total{job="holdfast", instance="a", id="b"}', values: 0+4x99}
      - {series: 'holdfast_commit_wait_seconds_count{job="holdfast", instance="a"}', values: 0+100x99}
      - {series: 'holdfast_commit_wait_seconds_bucket{job="holdfast", instance="a", le="0.135266"}', values: 0+96x99}
    promql_expr_test:
      - expr: group by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 3m
        exp_samples: [{labels: '{alertname="HoldfastWritesWait"}', value: 1}]
  - name: writes wait for a replica, because of the master's own link
    interval: 5s
    input_series:
      - {series: 'holdfast_slow_writes_ratio{job="holdfast", instance="a", cause="own_link"}', values: 0.8+0x99}
      - {series: 'holdfast_waited_for_replica_seconds_total{job="holdfast", instance="a", id="b"}', values: 0+4x99}
      - {series: 'holdfast_commit_wait_seconds_count{job="holdfast", instance="a"}', values: 0+100x99}
      - {series: 'holdfast_commit_wait_seconds_bucket{job="holdfast", instance="a", le="0.135266"}', values: 0+96x99}
    promql_expr_test:
      - expr: group by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 3m
        exp_samples: [{labels: '{alertname="HoldfastMasterSlow"}', value: 1}]
  - name: writes wait for the disk
    interval: 5s
    input_series:
      - {series: 'holdfast_waited_for_disk_seconds_total{job="holdfast", instance="a"}', values: 0+4x99}
      - {series: 'holdfast_commit_wait_seconds_count{job="holdfast", instance="a"}', values: 0+100x99}
      - {series: 'holdfast_commit_wait_seconds_bucket{job="holdfast", instance="a", le="0.135266"}', values: 0+96x99}
    promql_expr_test:
      - expr: group by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 3m
        exp_samples: [{labels: '{alertname="HoldfastWritesWait"}', value: 1}]
  - name: a healthy replica in a far zone
    interval: 5s
    input_series:
      - {series: 'holdfast_waited_for_replica_seconds_total{job="holdfast", instance="a", id="b"}', values: 0+4x99}
      - {series: 'holdfast_commit_wait_seconds_count{job="holdfast", instance="a"}', values: 0+100x99}
      - {series: 'holdfast_commit_wait_seconds_bucket{job="holdfast", instance="a", le="0.135266"}', values: 0+100x99}
    promql_expr_test:
      - expr: group by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 3m
        exp_samples: []
  - name: a replica lags
    interval: 5s
    input_series:
      - {series: 'holdfast_replica_in_sync{job="holdfast", instance="a", id="b"}', values: 0x99}
      - {series: 'holdfast_node_info{job="holdfast", instance="b", id="b"}', values: 1 stale}
      - {series: 'holdfast_machines_that_may_fail{job="holdfast", instance="a"}', values: 0x99}
      - {series: 'redis_cluster_known_nodes{job="holdfast", instance="a"}', values: 6x99}
    promql_expr_test:
      - expr: group by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 45s
        exp_samples: [{labels: '{alertname="HoldfastReplicaOutOfSync"}', value: 1}]
  - name: a member of a replica set is judged by its master, though it says cluster_enabled 0
    interval: 5s
    input_series:
      - {series: 'holdfast_build_info{job="holdfast", instance="a"}', values: 1x99}
      - {series: 'redis_master_link_up{job="holdfast", instance="a"}', values: 0x99}
      - {series: 'redis_cluster_enabled{job="holdfast", instance="a"}', values: 0x99}
    promql_expr_test:
      - expr: group by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 45s
        exp_samples: []
  - name: no leader
    interval: 5s
    input_series:
      - {series: 'redis_cluster_known_nodes{job="holdfast", instance="a"}', values: 6x99}
      - {series: 'holdfast_metadata_has_leader{job="holdfast", instance="a"}', values: 0x99}
    promql_expr_test:
      - expr: group by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 45s
        exp_samples: [{labels: '{alertname="HoldfastNoMetadataLeader"}', value: 1}]
  - name: two copies on one machine
    interval: 5s
    input_series:
      - {series: 'holdfast_machines_that_may_fail{job="holdfast", instance="a"}', values: 0x99}
      - {series: 'redis_cluster_known_nodes{job="holdfast", instance="a"}', values: 6x99}
    promql_expr_test:
      - expr: group by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 45s
        exp_samples: [{labels: '{alertname="HoldfastNoMachineMayFail"}', value: 1}]
  - name: an accepted loss
    interval: 5s
    input_series:
      - {series: 'holdfast_last_unclean_failover_epoch{job="holdfast", instance="a", shard="s"}', values: 0 7x99}
    promql_expr_test:
      - expr: group by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 45s
        exp_samples: [{labels: '{alertname="HoldfastUncleanFailover"}', value: 1}]
  - name: a fork that nobody has confirmed
    interval: 5s
    input_series:
      - {series: 'holdfast_log_forked{job="holdfast", instance="a"}', values: 1x99}
    promql_expr_test:
      - expr: group by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 45s
        exp_samples: [{labels: '{alertname="HoldfastHistoryForked"}', value: 1}]
  - name: lost machines that are back after a recovery
    interval: 5s
    input_series:
      - {series: 'holdfast_related_nodes{job="holdfast", instance="a"}', values: 1x99}
    promql_expr_test:
      - expr: group by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 45s
        exp_samples: [{labels: '{alertname="HoldfastRelatedCluster"}', value: 1}]
  - name: a loss of long ago
    interval: 5s
    input_series:
      - {series: 'holdfast_last_unclean_failover_epoch{job="holdfast", instance="a", shard="s"}', values: 7x99}
    promql_expr_test:
      - expr: group by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 45s
        exp_samples: []
  - name: a node that crashes
    interval: 5s
    input_series:
      - {series: 'holdfast_build_info{job="holdfast", instance="a"}', values: 1x99}
      - {series: 'redis_start_time_seconds{job="holdfast", instance="a"}', values: 0+1x99}
    promql_expr_test:
      - expr: group by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 45s
        exp_samples: [{labels: '{alertname="HoldfastRestartsOften"}', value: 1}]
  - name: full copies
    interval: 5s
    input_series:
      - {series: 'holdfast_build_info{job="holdfast", instance="a"}', values: 1x99}
      - {series: 'redis_replica_resyncs_full{job="holdfast", instance="a"}', values: 0+1x99}
    promql_expr_test:
      - expr: group by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 45s
        exp_samples: [{labels: '{alertname="HoldfastFullCopiesOften"}', value: 1}]
  - name: the archive does not answer
    interval: 5s
    input_series:
      - {series: 'holdfast_archive_state{job="holdfast", instance="a", state="behind"}', values: 1x99}
    promql_expr_test:
      - expr: group by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 45s
        exp_samples: [{labels: '{alertname="HoldfastArchiveBehind"}', value: 1}]
  - name: it has forked
    interval: 5s
    input_series:
      - {series: 'holdfast_archive_state{job="holdfast", instance="a", state="forked"}', values: 1x99}
    promql_expr_test:
      - expr: group by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 45s
        exp_samples: [{labels: '{alertname="HoldfastArchiveNotRestorable"}', value: 1}]
  - name: it has lost points in time
    interval: 5s
    input_series:
      - {series: 'holdfast_archive_lost_until_timestamp_seconds{job="holdfast", instance="a"}', values: 1000x99}
    promql_expr_test:
      - expr: group by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 45s
        exp_samples: [{labels: '{alertname="HoldfastArchiveLostMoments"}', value: 1}]
  - name: its settings differ
    interval: 5s
    input_series:
      - {series: 'holdfast_archive_keep_seconds{job="holdfast", instance="a"}', values: 86400x99}
      - {series: 'holdfast_archive_keep_seconds{job="holdfast", instance="b"}', values: 0x99}
    promql_expr_test:
      - expr: group by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 45s
        exp_samples: [{labels: '{alertname="HoldfastArchiveSettingsDiffer"}', value: 1}]
  - name: its backlog
    interval: 5s
    input_series:
      - {series: 'holdfast_archive_backlog_bytes{job="holdfast", instance="a"}', values: 9x99}
      - {series: 'holdfast_archive_backlog_max_bytes{job="holdfast", instance="a"}', values: 10x99}
    promql_expr_test:
      - expr: group by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 45s
        exp_samples: [{labels: '{alertname="HoldfastArchiveBacklogNearlyFull"}', value: 1}]
  - name: a standby that keeps up
    interval: 5s
    input_series:
      - {series: 'holdfast_standby_behind_seconds{job="holdfast", instance="a"}', values: 1x99}
      - {series: 'holdfast_standby_role{job="holdfast", instance="a", role="standby"}', values: 1x99}
    promql_expr_test:
      - expr: group by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 45s
        exp_samples: []
  - name: a standby that does not
    interval: 5s
    input_series:
      - {series: 'holdfast_standby_behind_seconds{job="holdfast", instance="a"}', values: 11x99}
    promql_expr_test:
      - expr: group by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 45s
        exp_samples: [{labels: '{alertname="HoldfastStandbyBehind"}', value: 1}]
  - name: a standby whose users are not copied
    interval: 5s
    input_series:
      - {series: 'holdfast_standby_has_trouble{job="holdfast", instance="a"}', values: 1x99}
    promql_expr_test:
      - expr: group by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 45s
        exp_samples: [{labels: '{alertname="HoldfastStandbyBehind"}', value: 1}]
  - name: the log for a standby
    interval: 5s
    input_series:
      - {series: 'holdfast_standby_backlog_bytes{job="holdfast", instance="a"}', values: 9x99}
      - {series: 'holdfast_standby_backlog_max_bytes{job="holdfast", instance="a"}', values: 10x99}
    promql_expr_test:
      - expr: group by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 45s
        exp_samples: [{labels: '{alertname="HoldfastStandbyBacklogNearlyFull"}', value: 1}]
  - name: a source that is not fenced
    interval: 5s
    input_series:
      - {series: 'holdfast_standby_source_unfenced{job="holdfast", instance="a"}', values: 1x99}
    promql_expr_test:
      - expr: group by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 45s
        exp_samples: [{labels: '{alertname="HoldfastTwoWritableClusters"}', value: 1}]
  - name: a fenced source
    interval: 5s
    input_series:
      - {series: 'holdfast_standby_role{job="holdfast", instance="a", role="fenced"}', values: 1x99}
    promql_expr_test:
      - expr: group by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 45s
        exp_samples: [{labels: '{alertname="HoldfastFenced"}', value: 1}]
  - name: a certificate
    interval: 5s
    input_series:
      - {series: 'holdfast_tls_certificate_end_timestamp_seconds{job="holdfast", instance="a"}', values: 86400x99}
    promql_expr_test:
      - expr: group by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 45s
        exp_samples: [{labels: '{alertname="HoldfastCertificateEnds"}', value: 1}]
  - name: a certificate for a year
    interval: 5s
    input_series:
      - {series: 'holdfast_tls_certificate_end_timestamp_seconds{job="holdfast", instance="a"}', values: 31536000x99}
    promql_expr_test:
      - expr: group by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 45s
        exp_samples: []
  - name: all nodes are gone
    interval: 5s
    input_series:
      - {series: 'up{job="holdfast", instance="a"}', values: 0x999}
      - {series: 'up{job="holdfast", instance="b"}', values: 0x999}
    promql_expr_test:
      - expr: group by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 45s
        exp_samples: [{labels: '{alertname="HoldfastAllNodesDown"}', value: 1}]
  - name: a master hangs, and none takes over
    interval: 5s
    input_series:
      - {series: 'holdfast_hangs{job="holdfast", instance="a"}', values: 1x999}
      - {series: 'holdfast_master{job="holdfast", instance="a", shard="s"}', values: 1x999}
    promql_expr_test:
      - expr: group by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 45s
        exp_samples: [{labels: '{alertname="HoldfastNodeHangs"}', value: 1}, {labels: '{alertname="HoldfastSlotsNotServed"}', value: 1}]
  - name: a master hangs, and does not know that it was replaced
    interval: 5s
    input_series:
      - {series: 'holdfast_hangs{job="holdfast", instance="a"}', values: 1x999}
      - {series: 'holdfast_master{job="holdfast", instance="a", shard="s"}', values: 1x999}
      - {series: 'holdfast_hangs{job="holdfast", instance="b"}', values: 0x999}
      - {series: 'holdfast_master{job="holdfast", instance="b", shard="s"}', values: 1x999}
    promql_expr_test:
      - expr: group by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 45s
        exp_samples: [{labels: '{alertname="HoldfastNodeHangs"}', value: 1}]
  - name: a loss by a node that was away for long
    interval: 5s
    input_series:
      - {series: 'holdfast_last_unclean_failover_epoch{job="holdfast", instance="a", shard="s"}', values: 0 stale}
      - {series: 'holdfast_last_unclean_failover_epoch{job="holdfast", instance="b", shard="s"}', values: _x3 7x99}
    promql_expr_test:
      - expr: group by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 45s
        exp_samples: [{labels: '{alertname="HoldfastUncleanFailover"}', value: 1}]
  - name: a failover with write-ack local
    interval: 5s
    input_series:
      - {series: 'holdfast_log_quarantined_files{job="holdfast", instance="a"}', values: 0 1x99}
      - {series: 'holdfast_write_ack_local{job="holdfast", instance="a"}', values: 1x999}
    promql_expr_test:
      - expr: group by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 45s
        exp_samples: [{labels: '{alertname="HoldfastWritesQuarantined"}', value: 1}]
  - name: what is quarantined otherwise was never acknowledged
    interval: 5s
    input_series:
      - {series: 'holdfast_log_quarantined_files{job="holdfast", instance="a"}', values: 0 1x99}
      - {series: 'holdfast_write_ack_local{job="holdfast", instance="a"}', values: 0x999}
    promql_expr_test:
      - expr: group by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 45s
        exp_samples: []
  - name: a start without an end
    interval: 5s
    input_series:
      - {series: 'redis_loading_dump_file{job="holdfast", instance="a"}', values: 1x999}
      - {series: 'holdfast_build_info{job="holdfast", instance="a"}', values: 1x999}
    promql_expr_test:
      - expr: group by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 11m
        exp_samples: [{labels: '{alertname="HoldfastStartsSlowly"}', value: 1}]
  - name: guessed passwords on one node, and a typing error on another
    interval: 5s
    input_series:
      - {series: 'redis_acl_access_denied_auth_total{job="holdfast", instance="a"}', values: 0 0 10000x99}
      - {series: 'redis_acl_access_denied_auth_total{job="holdfast", instance="b"}', values: 0 0 3x99}
      - {series: 'holdfast_build_info{job="holdfast", instance="a"}', values: 1x999}
      - {series: 'holdfast_build_info{job="holdfast", instance="b"}', values: 1x999}
    promql_expr_test:
      - expr: group by (alertname, instance) (ALERTS{alertstate="firing"})
        eval_time: 45s
        exp_samples: [{labels: '{alertname="HoldfastLoginsFail", instance="a"}', value: 1}]
  - name: a script that is rolled back again and again, and one that was killed once
    interval: 5s
    input_series:
      - {series: 'holdfast_recent_rollbacks{job="holdfast", instance="a"}', values: 0+1x99}
      - {series: 'holdfast_recent_rollbacks{job="holdfast", instance="b"}', values: 0 1x99}
    promql_expr_test:
      - expr: group by (alertname, instance) (ALERTS{alertstate="firing"})
        eval_time: 45s
        exp_samples: [{labels: '{alertname="HoldfastRepeatedRollbacks", instance="a"}', value: 1}]
