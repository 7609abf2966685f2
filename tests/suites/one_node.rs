//! Small suites in one program, because linking a program takes longer than most of their tests. They are
//! about what clients see of a node; a few of their tests start more nodes.
//! `cargo test -p holdfast-tests --test one_node streams::` runs one of them.

mod advisories;
mod audit_log;
mod blocking;
mod client_tls;
mod crash_recovery;
mod databases;
mod functions;
mod garbage;
mod info;
mod key_events;
mod own_words;
mod pubsub;
mod release;
mod replicas;
mod script_answers;
mod scripting;
mod secrets;
mod small_replies;
mod standalone;
mod streams;
mod tracking;
