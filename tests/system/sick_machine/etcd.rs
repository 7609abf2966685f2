//! Three members of etcd with its default settings, for comparison. Clients use the HTTP gateway of a healthy
//! member, which forwards to the leader.
//!
//! The gateway takes keys and values in base64. Letters and digits are valid base64 if their count is a
//! multiple of four, so nothing is encoded here.

use std::collections::BTreeSet;
use std::fs::File;
use std::io::{Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::process::Command;

use anyhow::{Context, Result, bail, ensure};
use holdfast_harness::network::MACHINES;
use holdfast_harness::peers;
use holdfast_test_support::child::KillOnDrop;
use holdfast_test_support::wait::{TIMEOUT, last_complaint};
use serde_json::Value;

use super::combinations::{Combination, Load};
use super::machines::Machines;
use super::store::{
    BULK_VALUE_BYTES, BULK_VALUES, CONNECT_TIMEOUT, LIGHT_BYTES, NumberSet, Store, reply_timeout,
};

pub struct Etcd {
    /// Each machine's process and gateway.
    members: Vec<(KillOnDrop, SocketAddr)>,
}

impl Store for Etcd {
    const NAME: &str = "etcd";

    fn start(machines: &Machines, _: Combination) -> Result<Self> {
        let peer_url = |machine| format!("http://{}:2380", machines.network.machine(machine).1);
        let all = Vec::from_iter((0..MACHINES).map(|machine| format!("m{machine}={}", peer_url(machine))));
        let mut members = Vec::new();
        for machine in 0..MACHINES {
            let (namespace, host) = machines.network.machine(machine);
            let gateway = SocketAddr::from((host, 2379));
            let (peer_url, client_url) = (peer_url(machine), format!("http://{gateway}"));
            let process = Command::new("ip")
                .args(["netns", "exec", namespace, "setpriv", "--pdeathsig", "KILL"])
                .arg(peers::installed("kubernetes", "etcd"))
                .args(["--name", &format!("m{machine}"), "--initial-cluster", &all.join(",")])
                .args(["--listen-peer-urls", &peer_url, "--initial-advertise-peer-urls", &peer_url])
                .args(["--listen-client-urls", &client_url, "--advertise-client-urls", &client_url])
                .arg("--data-dir")
                .arg(machines.disk(machine).join("etcd"))
                // etcd would send its own traffic to a proxy that the environment names.
                .envs([("no_proxy", "*"), ("NO_PROXY", "*")])
                .stderr(File::create(machines.log(&format!("member-{machine}")))?)
                .spawn()?;
            members.push((KillOnDrop(process), gateway));
        }
        let failure =
            |(_, gateway): &(_, SocketAddr)| post(*gateway, Load::Light, "kv/put", &put("boot", 0)).err();
        match last_complaint(TIMEOUT, || members.iter().find_map(failure).map(|error| error.to_string())) {
            Some(complaint) => bail!("etcd does not serve: {complaint}"),
            None => Ok(Self { members }),
        }
    }

    fn leading_machine(&self) -> Result<usize> {
        for (machine, (_, gateway)) in self.members.iter().enumerate() {
            let status = post(*gateway, Load::Bulk, "maintenance/status", "{}")?;
            if status["leader"] == status["header"]["member_id"] {
                return Ok(machine);
            }
        }
        bail!("no member of etcd leads")
    }

    fn processes_on(&self, machine: usize) -> Vec<u32> {
        vec![self.members[machine].0.0.id()]
    }

    fn set_clock(&self, _: usize, _: i64) -> Result<()> {
        bail!("libfaketime has no effect on etcd, which reads the clock without the C library")
    }

    fn sets(&self, load: Load, sick_machine: usize) -> Vec<Box<dyn NumberSet>> {
        vec![Box::new(Keys { gateway: self.members[(sick_machine + 1) % MACHINES].1, load })]
    }
}

/// The request that stores a value of about this size.
fn put(key: &str, bytes: usize) -> String {
    format!(r#"{{"key":"{key}","value":"{}"}}"#, "data".repeat(bytes / 3))
}

fn post(gateway: SocketAddr, load: Load, path: &str, body: &str) -> Result<Value> {
    let mut stream = TcpStream::connect_timeout(&gateway, CONNECT_TIMEOUT)?;
    stream.set_nodelay(true)?;
    stream.set_read_timeout(Some(reply_timeout(load)))?;
    stream.set_write_timeout(Some(reply_timeout(load)))?;
    let request = format!("POST /v3/{path} HTTP/1.0\r\nContent-Length: {}\r\n\r\n{body}", body.len());
    stream.write_all(request.as_bytes())?;
    let mut response = String::new();
    stream.read_to_string(&mut response)?;
    let (head, body) = response.split_once("\r\n\r\n").context("the response has no body")?;
    ensure!(head.split(' ').nth(1) == Some("200"), "{gateway}: {body}");
    Ok(serde_json::from_str(body)?)
}

/// A set with one key for each number.
struct Keys {
    gateway: SocketAddr,
    load: Load,
}

impl Keys {
    /// The prefix of the keys, and the first key after them.
    fn range(&self) -> (&'static str, &'static str) {
        match self.load {
            Load::Light => ("set0", "set1"),
            Load::Bulk => ("set1", "set2"),
        }
    }
}

impl NumberSet for Keys {
    fn add(&mut self, number: u64) -> Result<()> {
        let key = format!("{}{number:08}", self.range().0);
        let (path, body) = match self.load {
            Load::Light => ("kv/put", put(&key, LIGHT_BYTES)),
            Load::Bulk => {
                let values = (0..BULK_VALUES).map(|index| put(&format!("bulk{index:04}"), BULK_VALUE_BYTES));
                let puts = values.chain([put(&key, 0)]).map(|put| format!(r#"{{"requestPut":{put}}}"#));
                ("kv/txn", format!(r#"{{"success":[{}]}}"#, Vec::from_iter(puts).join(",")))
            }
        };
        post(self.gateway, self.load, path, &body).map(drop)
    }

    fn read(&mut self) -> Result<BTreeSet<u64>> {
        let (prefix, end) = self.range();
        let request = format!(r#"{{"key":"{prefix}","range_end":"{end}","keys_only":true}}"#);
        let response = post(self.gateway, Load::Bulk, "kv/range", &request)?;
        let number = |pair: &Value| pair["key"].as_str()?.strip_prefix(prefix)?.parse().ok();
        let pairs = response["kvs"].as_array().into_iter().flatten();
        pairs.map(|pair| number(pair).with_context(|| format!("{pair} has no number"))).collect()
    }
}
