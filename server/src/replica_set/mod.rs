//! The two ports that make a replica set look like one Redis. The channels between members are in
//! `client/forwarding/`. A session leaves one master and resumes on the next in `net/connection/moving.rs`.
//! Modules in layer order, lowest first.

/// `service-port`: forwards to the master of a replica set.
pub mod service;
/// `sentinel-port`: a member of a replica set answers as a Sentinel.
pub mod sentinel;
