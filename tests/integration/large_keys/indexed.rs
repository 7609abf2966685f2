//! The words of a text take twenty times its size in a search index. No write may take a member above its
//! memory margin through that, however many indexes cover the key.

use holdfast_harness::client::Reply;

use super::SMALL;
use super::bench::{Bench, Size};
use super::calls::{VALUE, calls_that_store};
use crate::operations::remedies::answers;

/// Writes keys whose texts have no word in common. The first argument is the number of keys.
const SCRIPT: &str = "for key = 1, ARGV[1] do \
                      redis.call('HSET', key, 'body', (ARGV[2]:gsub(' ', string.char(96 + key, 32)))) end";

fn check(name: &str, indexes: usize, script_keys: usize, is_chosen: fn(&str) -> bool) {
    let mut bench = Bench::new(&format!("{name}-{indexes}"), "hash", Size { value_mib: 32, ..SMALL });
    answers(&bench.set.nodes[0], "JSON.SET document $ {}", "OK");
    for number in 0..indexes {
        bench.client.run_all(&[
            &format!("FT.CREATE hashes{number} SCHEMA body TEXT NOSTEM"),
            &format!("FT.CREATE documents{number} ON JSON SCHEMA $.* TEXT NOSTEM"),
        ]);
    }
    let words = Vec::from_iter((70_000..240_000).map(|number| format!("{number:x}")));
    let (text, script_keys) = (format!("\"{}\"", words.join(" ")), script_keys.to_string());
    let mut calls = calls_that_store();
    assert!(calls.len() > 6 && calls.iter().any(|call| call[0] == "json.set"), "{calls:?}");
    calls.retain(|call| is_chosen(call[0]));
    calls.push(vec!["eval", SCRIPT, "0", &script_keys, VALUE]);
    for call in calls {
        bench.client.run_all(&["DEL big"]);
        if call[0].starts_with("json") {
            bench.client.run_all(&[r#"JSON.SET big $ {"array":[],"string":""}"#]);
        }
        let request = call.iter().map(|word| match *word {
            VALUE => &text,
            "MEMBER" => "body",
            "MOST" => "0",
            word => word,
        });
        if let Reply::Error(error) = bench.client.call(&Vec::from_iter(request)) {
            println!("{}: {error}", call[0]);
            bench.demand(!is_needed(call[0]), format!("{}: {error}", call[0]));
        }
        bench.check_peaks(&format!("{} under {indexes} indexes", call[0]), 0);
    }
    let search = format!("FT.SEARCH hashes{} * LIMIT 0 0", indexes - 1);
    let found = bench.client.say(&search);
    bench.demand(found.parse::<u64>().is_ok(), format!("{search}: {found}"));
    let faults = bench.finish();
    assert!(faults.is_empty(), "{}", faults.join("\n"));
}

/// Other commands may refuse a text, for example because they need a number.
fn is_needed(command: &str) -> bool {
    ["hset", "json.set", "eval"].contains(&command)
}

#[test]
fn long_texts_stay_within_the_margin_under_one_index_and_under_many() {
    check("indexed", 1, 12, |_| false);
    check("indexed", 200, 0, |command| command == "hset");
}

#[test]
#[ignore = "it takes a minute: .ci/stress runs it"]
fn every_write_of_a_text_stays_within_the_margin_under_one_index_and_under_many() {
    check("every-indexed", 1, 20, |_| true);
    check("every-indexed", 200, 2, |_| true);
}
