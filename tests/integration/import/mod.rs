//! Moving in from real Redis and Valkey servers, and out to them again.

mod contents;
mod support;
mod files;
mod live;
mod out;
mod page;
mod sentinels;
