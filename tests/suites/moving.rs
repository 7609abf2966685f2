//! Moving in from real Redis and Valkey servers, and out to them again.

#[path = "moving/contents.rs"]
mod contents;
#[path = "moving/support.rs"]
mod support;
#[path = "moving/files.rs"]
mod files;
#[path = "moving/live.rs"]
mod live;
#[path = "moving/out.rs"]
mod out;
#[path = "moving/page.rs"]
mod page;
#[path = "moving/sentinels.rs"]
mod sentinels;
