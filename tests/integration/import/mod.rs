//! Imports from real Redis and Valkey servers, and replication back to them.

mod contents;
pub mod support;
mod files;
mod live;
mod obstacles;
mod out;
mod page;
mod sentinels;
