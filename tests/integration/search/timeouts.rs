//! The option TIMEOUT.

use holdfast_harness::client::encode;
use holdfast_harness::process::Node;
use holdfast_test_support::wait::wait_until;

use super::{SUITE, check};

const TIMED_OUT: &str = "= Timeout limit was reached";

#[test]
fn a_timeout_gives_an_error_whether_the_search_works_or_waits() {
    let node = Node::temporary(SUITE.binary, &["--io-threads", "1"]);
    let fill = "for·i=1,3000·do·local·t={}·for·j=1,20·do·t[j]='w'..i..'x'..j·end·\
                redis.call('HSET',i,'t',table.concat(t,'·'))·end·return·1";
    let slow = Vec::from_iter((0..400).map(|number| format!("*y{number}*"))).join("|");
    let mut client = node.client();
    let dialogue = format!(
        "
        EVAL {fill} 0 => 1
        FT.CREATE i SCHEMA t TEXT
        FT.INFO i => num_docs
        FT.SEARCH i {slow} TIMEOUT 5 => {TIMED_OUT}
        FT.AGGREGATE i {slow} TIMEOUT 5 => {TIMED_OUT}
        EVAL return·redis.call('FT.SEARCH','i',ARGV[1],'TIMEOUT',5) 0 {slow} => Timeout limit was reached
        FT.SEARCH i *0x20 LIMIT 0 0 TIMEOUT 0 => = 300
        FT.SEARCH i *0x20 LIMIT 0 0 TIMEOUT 9223372036854775807 => = 300"
    );
    check(&mut client, &dialogue);
    // These searches queue for the node's only search thread.
    let (mut others, before) = ([(); 20].map(|()| node.client()), client.info::<f64>("used_cpu_user"));
    check(&mut client, "CONFIG RESETSTAT");
    others.iter_mut().for_each(|other| other.send_raw(&encode(&["FT.AGGREGATE", "i", &slow])).unwrap());
    wait_until("the searches to be under way", || client.info::<f64>("used_cpu_user") > before + 0.5);
    check(&mut client, &format!("FT.SEARCH i {slow} TIMEOUT 100 => {TIMED_OUT}"));
    let statistics = client.say("INFO commandstats");
    assert!(!statistics.contains("ft.aggregate:calls=20"), "it has waited for the others: {statistics}");
}
