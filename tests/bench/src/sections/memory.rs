//! Measures resident memory, for several sections.

use std::time::Duration;

use anyhow::Result;

use super::context::SectionContext;
use crate::load_generator::Template;
use crate::machine::status_kib;
use crate::servers::Server;

/// A number of nine digits in a member or a score, to be filled in by [`Template`].
const MEMBER: &str = "#########";

/// Growth of the server's resident memory, in bytes, when this request is sent for each number below `count`.
pub fn growth_bytes(
    context: &SectionContext<'_>,
    server: &Server,
    template: &Template,
    count: u64,
) -> Result<f64> {
    let before = settled_kib(context, server)?;
    context.fill(server, template, count)?;
    let after = settled_kib(context, server)?;
    Ok((after.saturating_sub(before) * 1024) as f64)
}

/// Resident memory in KiB, read when the server has no background work left.
pub fn settled_kib(context: &SectionContext<'_>, server: &Server) -> Result<u64> {
    std::thread::sleep(context.seconds(1.0).min(Duration::from_secs(1)));
    server.wait_until_settled()?;
    status_kib(server.pid(), "VmRSS")
}

/// The name of each type of collection, and the command that makes one with ten members of ten bytes.
pub fn small_types() -> [(&'static str, Template); 4] {
    let members: Vec<String> = (0..10).map(|index| format!("{index}{MEMBER}")).collect();
    let command = |name: &str, scores: bool, twice: bool| {
        let mut args = vec![name.to_owned(), "key:############".to_owned()];
        for (index, member) in members.iter().enumerate() {
            if scores {
                args.push(index.to_string());
            }
            args.extend(std::iter::repeat_n(member.clone(), if twice { 2 } else { 1 }));
        }
        Template::of(&args)
    };
    [
        ("hash", command("HSET", false, true)),
        ("list", command("RPUSH", false, false)),
        ("set", command("SADD", false, false)),
        ("sorted set", command("ZADD", true, false)),
    ]
}
