//! Applies settings to the parts of the node that do not read the configuration at every use.

use super::Node;
use crate::client::client_memory;
use crate::cluster::bus_settings;
use crate::config::file_limit;
use crate::{logging, platform};

use holdfast_protocol::node_line::address_text;

impl Node {
    /// Applies changed settings (CONFIG SET) to the parts that do not read the configuration at every use.
    pub fn apply_config(&self, changed: &[&'static str]) {
        let config = self.config.snapshot();
        config.apply_global_limits();
        self.standby.note_setup_change();
        self.configure_tracking();
        self.configure_costs();
        for name in changed {
            match *name {
                "requirepass" => self.users.follow_password(&config.requirepass),
                "maxmemory" | "maxmemory-clients" => {
                    client_memory::keep_all_to_limit(&self.clients, &config);
                    self.report_memory_left();
                    self.update_room_for_indexes();
                }
                "maxmemory-policy" | "maxdata" => self.report_memory_left(),
                // Clear the counts of connection resets, because pops from a list that no pattern covered
                // were not tracked.
                "at-least-once-keys" => self.deliveries.pending.lock().resets = Default::default(),
                "maxclients" => file_limit::apply(&config),
                "bind-source-addr" => platform::set_source_address(bus_settings::source_address(&config)),
                "latency-monitor-threshold" => {
                    self.diagnostics.latency.configure(config.latency_monitor_threshold)
                }
                "appendfsync" => {
                    self.store.log().set_fsync_policy(config.fsync_policy());
                    if let Some(cluster) = &self.cluster {
                        cluster.follow_fsync_policy();
                    }
                }
                "archive" | "archive-backlog" => self.archive.keep_log(&self.store, &config),
                "loglevel" => logging::set_level(config.loglevel),
                "log-format" => logging::set_format(config.log_format),
                "wal-segment-size" => self.store.log().set_segment_size(config.wal_segment_size),
                "checkpoint-log-size" | "wal-retain-size" => {
                    self.store.set_log_limits(config.checkpoint_log_size, config.wal_retain_size);
                }
                "cluster-announce-ip"
                | "cluster-announce-port"
                | "cluster-announce-bus-port"
                | "cluster-announce-tls-port"
                | "cluster-announce-hostname"
                | "cluster-seeds"
                | "availability-zone"
                | "cluster-preferred-zone"
                | "port"
                | "tls-port"
                | "tls-cluster"
                | "replica-priority"
                | "cluster-replica-no-failover" => {
                    // `bus_port` cannot fail here, because the cluster bus would not be running without a
                    // valid port.
                    if let (Some(cluster), Ok(bus_port)) = (&self.cluster, config.bus_port()) {
                        cluster.announce(bus_settings::announced(&config, bus_port));
                    }
                }
                "cluster-migration-barrier"
                | "cluster-allow-replica-migration"
                | "cluster-rebalance-masters"
                | "cluster-rebalance-slots"
                | "cluster-rebalance-slots-delay"
                | "cluster-node-timeout"
                | "cluster-lease-time"
                | "cluster-auto-join"
                | "cluster-require-full-coverage"
                | "cluster-replica-validity-factor"
                | "replica-lag-max"
                | "slow-replica-wait"
                | "last-replica-wait"
                | "min-replicas-to-write"
                | "min-replicas-max-lag"
                | "unclean-failover"
                | "write-ack" => {
                    if let Some(cluster) = &self.cluster {
                        cluster.configure(bus_settings::core_settings(&config));
                    }
                }
                _ => {}
            }
        }
    }

    /// In a replica set: this member's own address, for a tool that has come through a `service-port`. The
    /// host is empty until the member has met another one.
    pub fn member_address(&self) -> Option<String> {
        let view = self.replica_set()?.view();
        let config = self.config.snapshot();
        let own = &view.node(view.routes.me)?.record.address;
        let has_tls = config.tls_port != 0;
        // With TLS, prefer the host name, because certificates are issued for names and not for IP addresses.
        let host = if has_tls && !own.hostname.is_empty() { &own.hostname } else { &own.ip };
        let port = if has_tls == config.announces_tls() { own.port } else { config.port_beside_service() };
        Some(address_text(host, port))
    }

    pub(super) fn configure_tracking(&self) {
        let config = self.config.snapshot();
        let hard_bytes = config.client_output_buffer_limit.pubsub.hard_bytes;
        self.tracking.configure(config.tracking_table_max_keys, hard_bytes);
    }
}

#[cfg(test)]
mod tests {
    use crate::node::testing::TestNode;

    #[test]
    fn the_secret_of_a_cluster_follows_requirepass_although_masterauth_has_the_old_password() {
        let test = TestNode::standalone();
        let secrets = crate::cluster::bus_settings::bus_secrets(&test.node.config, &test.node.users);
        let password = secrets.join_password.expect("there is no cluster-secret");
        let mut client = test.client();
        assert_eq!(client.call("CONFIG SET masterauth one"), "OK");
        assert_eq!(password().as_deref(), Some("one"));
        assert_eq!(client.call("CONFIG SET requirepass two"), "OK");
        assert_eq!(password().as_deref(), Some("two"));
    }

    #[test]
    fn in_a_cluster_appendfsync_always_holds_from_the_next_write_on() {
        let cluster = TestNode::cluster();
        let (mut client, log) = (cluster.client(), cluster.node.store.log());
        for _ in 0..20 {
            assert_eq!(client.call("CONFIG SET appendfsync everysec"), "OK");
            assert_eq!(client.call("CONFIG SET appendfsync always"), "OK");
            assert_eq!(client.call("SET key value"), "OK");
            log.write_up_to(log.end().lsn).unwrap();
            let committed_lsn = log.positions().committed_lsn();
            assert!(committed_lsn <= log.positions().durable_lsn(), "a power cut would take it back");
        }
    }
}
