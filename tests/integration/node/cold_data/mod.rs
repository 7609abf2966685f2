//! `maxdata`: some data are on disk, and clients notice nothing. `large_keys` tests the tools.

mod lists;
mod streams;
mod values;
mod always_cold;

use holdfast_harness::client::Client;
use holdfast_harness::cluster::Suite;
use holdfast_test_support::wait::{TIMEOUT, wait_for};

const SUITE: Suite = crate::suite("cold_data");
const MB: u64 = 1_000_000;

fn wait_for_field(client: &mut Client, name: &str, is_reached: impl Fn(u64) -> bool) {
    wait_for(name, TIMEOUT, || {
        Some(client.info(name)).filter(|value| !is_reached(*value)).map(|it: u64| it.to_string())
    });
}

/// Runs `body`, which is Lua, for each `i` from 1 to `count`. `v` is 4,000 bytes that begin with `i`.
fn for_each_number(client: &mut Client, count: u64, body: &str) {
    let script = format!(
        "for i = ARGV[1] + 0, ARGV[2] + 0 do local v = string.format('%08d', i) .. string.rep('x', 3992) {body} end"
    );
    for first in (1..=count).step_by(250) {
        let [first, last] = [first, count.min(first + 249)].map(|number| number.to_string());
        let reply = client.call(&["EVAL", &script, "0", &first, &last]);
        assert_eq!(reply, holdfast_harness::client::Reply::Null);
    }
}
