//! Encodes the answers about the replica set. The names of the fields are those of Redis's Sentinel.

use holdfast_protocol::resp::ReplyWriter;

use super::topology::{Instance, Topology};

/// The answers about a replica set that has a master.
pub struct Replies<'t> {
    topology: &'t Topology,
    master: &'t Instance,
    master_host: String,
}

impl<'t> Replies<'t> {
    /// `None` until the replica set is formed. `own_host` is the address at which the client has reached this
    /// member.
    pub fn of(topology: &'t Topology, own_host: String) -> Option<Self> {
        let master = topology.master.as_ref()?;
        let master_host = if master.host.is_empty() { own_host } else { master.host.clone() };
        Some(Self { topology, master, master_host })
    }

    /// SENTINEL GET-MASTER-ADDR-BY-NAME
    pub fn address(&self, reply: &mut ReplyWriter<'_>) {
        reply.array(2);
        reply.bulk(self.master_host.as_bytes());
        reply.bulk_integer(self.master.port.into());
    }

    /// SENTINEL MASTER
    pub fn master(&self, reply: &mut ReplyWriter<'_>) {
        let Topology { name, epoch, replicas, sentinels, .. } = self.topology;
        let more = [
            ("role-reported", "master".to_owned()),
            ("config-epoch", epoch.to_string()),
            ("num-slaves", replicas.len().to_string()),
            ("num-other-sentinels", sentinels.len().to_string()),
            ("quorum", self.topology.quorum().to_string()),
        ];
        let master = Instance { host: self.master_host.clone(), ..self.master.clone() };
        self.entry(reply, name, &master, "master", &more);
    }

    /// SENTINEL REPLICAS
    pub fn replicas(&self, reply: &mut ReplyWriter<'_>) {
        reply.array(self.topology.replicas.len());
        for replica in &self.topology.replicas {
            let more = [
                ("role-reported", "slave".to_owned()),
                ("master-link-status", if replica.is_down { "err" } else { "ok" }.to_owned()),
                ("master-host", self.master_host.clone()),
                ("master-port", self.master.port.to_string()),
                ("slave-priority", if replica.may_be_master { "100" } else { "0" }.to_owned()),
            ];
            self.entry(reply, &replica.shown(), replica, "slave", &more);
        }
    }

    /// SENTINEL SENTINELS
    pub fn sentinels(&self, reply: &mut ReplyWriter<'_>) {
        reply.array(self.topology.sentinels.len());
        for sentinel in &self.topology.sentinels {
            self.entry(reply, &sentinel.id.to_string(), sentinel, "sentinel", &[]);
        }
    }

    /// SENTINEL CKQUORUM
    pub fn quorum(&self, reply: &mut ReplyWriter<'_>) {
        let usable = self.topology.usable_voters;
        let needed = self.topology.quorum();
        let text = format!("{usable} usable Sentinels. An election needs {needed} voters");
        if usable >= needed {
            reply.simple(&format!("OK {text}"))
        } else {
            reply.error(&format!("NOQUORUM {text}: `holdfast status` shows which voters do not answer"))
        }
    }

    /// The master's line in INFO.
    pub fn info_line(&self) -> String {
        let Topology { name, replicas, sentinels, .. } = self.topology;
        let status = if self.master.is_down { "sdown" } else { "ok" };
        format!(
            "master0:name={name},status={status},address={}:{},slaves={},sentinels={}\r\n",
            self.master_host,
            self.master.port,
            replicas.len(),
            sentinels.len() + 1
        )
    }

    fn entry(
        &self,
        reply: &mut ReplyWriter<'_>,
        name: &str,
        it: &Instance,
        role: &str,
        more: &[(&str, String)],
    ) {
        // Predis reads the first five fields by their position.
        let mut common = vec![
            ("name", name.to_owned()),
            ("ip", it.host.clone()),
            ("port", it.port.to_string()),
            ("runid", it.id.to_string()),
            ("flags", if it.is_down { format!("s_down,{role}") } else { role.to_owned() }),
            ("down-after-milliseconds", self.topology.down_after_ms.to_string()),
        ];
        if role == "slave" && it.port != it.own_port {
            // By default Predis reads from a replica, and fails if ROLE on that replica says `master`. Predis
            // mistakes this field for the flags, sees `disconnected`, and then reads from the master.
            common.insert(4, ("replica-reads", "disconnected".to_owned()));
        }
        reply.map(common.len() + more.len());
        for (field, value) in common.iter().chain(more) {
            reply.bulk(field.as_bytes());
            reply.bulk(value.as_bytes());
        }
    }
}
