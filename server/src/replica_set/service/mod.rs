//! `service-port`: on every member of a replica set, this port forwards to the master (decision 0021).
//!
//! The member that holds a client's socket decides where the session runs: locally, or on the master. In the
//! second case the member forwards the bytes without parsing them. When the master changes, the member
//! *recalls* the session. The old master sends the outstanding replies, and returns the session together with
//! the input that has not run yet. If the old master fails instead, the session is *interrupted*. The
//! member then *resumes* the session on the next master, whose log says which requests have run (decision
//! 0035). If that is not safe, the connection is closed.
//!
//! Modules in layer order, lowest first.

/// What forwarding needs from a member or a proxy.
mod forwarder;
/// Admits proxies, and tells them where the master is.
mod proxy_reports;
/// Reads and writes a link.
mod link;
/// Checks what a proxy says about its clients.
mod proxy_sessions;
/// The master's side of a link: runs the sessions of forwarded clients.
mod hosting;
/// A worker's links to other members.
mod links;
/// One client of `service-port`, on the member that has its socket.
mod client;
/// Tells the successor in a handover what to wait for.
mod succession;
/// Tells the other members that a script runs long.
mod long_script;
/// Makes StackExchange.Redis choose another member after a crash.
mod dotnet;
/// Follows the registry to set the port's target, and to move or close sessions.
mod master_watch;
/// Finds out whether this member can forward its clients.
mod path_test;

pub use client::{follow_masters, serve};
pub use forwarder::Forwarder;
pub use hosting::{host, host_proxy};
pub use links::Links;
pub use long_script::announce_long_script;
pub use master_watch::{close_clients, close_clients_of_proxy, interrupt, recall_own, watch_master};
pub use path_test::test_path_to_master;
pub use proxy_reports::{admit_proxy, report_to_proxy};
pub use succession::MOVE_MS_MAX;
