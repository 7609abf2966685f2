//! Tests of the JSON commands. The libraries' own suites check the replies of the JSON module in more detail.

use holdfast_protocol::resp::Protocol;

use crate::testing::CommandTester;

/// Runs the dialogue, and checks that the log alone gives the same document at the key `d`.
fn check(dialogue: &str) -> CommandTester {
    let mut tester = CommandTester::new(Protocol::Resp2);
    tester.run_dialogue(dialogue);
    let before = tester.run("JSON.GET d");
    let mut tester = tester.restarted();
    assert_eq!(tester.run("JSON.GET d"), before);
    tester
}

#[test]
fn a_path_names_values_to_read_replace_and_add() {
    check(
        r#"
        JSON.SET d $.a 1 => ERR new objects must be created at the root
        JSON.SET d $ {"b":1e3,"a":{"b":18446744073709551615}} => OK
        JSON.GET d $..b => [1000.0,18446744073709551615]
        JSON.GET d .b a.b => {".b":1000.0,"a.b":18446744073709551615}
        JSON.GET d .c => ERR Path '.c' does not exist
        JSON.SET d $.c [] NX => OK
        JSON.SET d $..b {"b":2} => OK
        JSON.SET d $..b 3 => OK
        JSON.GET d => {"b":3,"a":{"b":3},"c":[]}
        JSON.MERGE d $ {"a":{"b":null,"x":{"y":null}},"b":null,"e":1} => OK
        JSON.GET d => {"a":{"x":{}},"c":[],"e":1}
        JSON.MSET d $.f {} d $.f.g 1 other $ 2 => OK
        JSON.SET twice $ {"a":{"b":1},"n":[1,2]} => OK
        JSON.MSET twice $.x 1 twice $.n[-1] 3 twice $.x 2 twice $.y {} twice $.y.z 4 twice $.a.b 5 => OK
        JSON.MSET twice $.w 6 twice $.a 7 twice $.a.b 8 => ERR Path '$.a.b' does not exist
        JSON.GET twice => {"a":{"b":5},"n":[1,3],"x":2,"y":{"z":4}}
        JSON.DEL d $..* => 4
        JSON.GET d => {}
        TYPE d => ReJSON-RL
        "#,
    );
}

#[test]
fn a_document_is_read_as_nested_replies_but_in_no_other_format() {
    let mut tester = check(
        r#"
        JSON.SET d $ {"a":[1,2.5,true,null,"s"],"o":{},"FORMAT":18446744073709551615} => OK
        JSON.RESP d .a[0] => 1
        JSON.RESP d .FORMAT => 18446744073709551615
        JSON.RESP d .b => ERR Path '.b' does not exist
        JSON.GET d FORMAT => 18446744073709551615
        "#,
    );
    let reply = tester.run("JSON.RESP d").to_short_text();
    assert_eq!(reply, "[{ a [[ 1 2.5 true nil s] o [{] FORMAT 18446744073709551615]");
    assert_eq!(tester.run("JSON.RESP missing $"), tester.run("GET missing"));
    for format in ["STRING", "EXPAND", "EXPAND1", "other"] {
        assert!(
            tester
                .run(&format!("JSON.GET d FORMAT {format} $"))
                .to_short_text()
                .contains("FORMAT is not supported")
        );
    }
    tester.run(&format!(r#"JSON.SET long $ ["{}"]"#, "x".repeat(4 << 20)));
    assert!(
        tester
            .run(&format!("JSON.RESP long $[{}0]", "0,".repeat(40)))
            .to_short_text()
            .contains("could take more")
    );
}

#[test]
fn values_within_each_other_and_repeated_ones_change_once_each() {
    check(
        r#"
        JSON.SET d $ {"a":[0,[1,2],"s",true]} => OK
        JSON.NUMINCRBY d $.a[0,0,2] 2 => [2,2,null]
        JSON.STRAPPEND d .a[2] "\n" => 2
        JSON.TOGGLE d .a[3] => false
        JSON.ARRINSERT d ..* 0 9 => 3
        JSON.GET d .a => [9,2,[9,1,2],"s\n",false]
        JSON.ARRTRIM d ..* 1 2 => 2
        JSON.GET d .a => [2,[1,2]]
        JSON.ARRINDEX d .a [1,2] => 1
        JSON.ARRPOP d .a 0 => 2
        JSON.CLEAR d $..* => 1
        JSON.GET d => {"a":[]}
        "#,
    );
}

#[test]
fn a_command_that_fails_for_one_value_changes_none() {
    let mut tester = check(r#"JSON.SET d $ {"n":[1,18446744073709551615],"a":[[0],[]],"o":{"o":{}}} => OK"#);
    tester.run("SET text 1");
    tester.run(&format!(r#"JSON.SET m $ {{"{}":[{}0]}}"#, "k".repeat(100_000), "0,".repeat(300)));
    tester.run(&format!(r#"JSON.SET long $ {{"{}":[{}0]}}"#, "k".repeat(100_000), "0,".repeat(3000)));
    let many = format!("JSON.MSET{}", " m $.*[*] 1".repeat(100));
    let (deep, end) = (format!("JSON.SET d $.o.o {}{}", "[".repeat(126), "]".repeat(126)), tester.log_end());
    let large = format!("JSON.SET d $..* \"{}\"", "x".repeat(22 << 20));
    for (command, error) in [
        ("JSON.NUMINCRBY d $.n[*] 1", "overflow"),
        ("JSON.ARRINSERT d $.a[*] 1 0", "out of bounds"),
        ("JSON.MSET d $.x 1 text $ 1", "WRONGTYPE"),
        ("JSON.MSET d $.x 1 d $.y.z 1", "does not exist"),
        ("JSON.MERGE d $..o {\"o\":null}", "nested in it"),
        ("JSON.SET d $ {", "EOF"),
        ("JSON.SET d $[ 1", "offset"),
        ("JSON.DEL d $.n[?(@.a+1==2)]", "offset"),
        ("JSON.GET d $.n.length()", "offset"),
        ("JSON.NUMPOWBY d $.n[0] -1", "overflow"),
        ("JSON.NUMPOWBY d $.n[*] 2", "overflow"),
        ("JSON.DEL long $.*[*]", "too many"),
        (&many, "changes of this JSON command would take more"),
        (&deep, "deep"),
        (&large, "at most"),
    ] {
        let reply = tester.run(command).to_short_text();
        assert!(reply.contains(error) && tester.log_end() == end, "{command:.40}: {reply:.200}");
    }
}

#[test]
fn a_change_of_one_field_logs_only_that_field() {
    let members = Vec::from_iter((0..20_000).map(|number| format!("\"field{number}\":[{number}]")));
    let mut tester = check(&format!("JSON.SET d $ {{{}}} => OK", members.join(",")));
    for command in
        ["JSON.SET d $.field7 1", "JSON.ARRAPPEND d $.field8 1", "JSON.MERGE d $ {\"field9\":null}"]
    {
        let before = tester.log_end();
        tester.run(command);
        assert!((1..150).contains(&(tester.log_end().0 - before.0)), "{command}");
    }
}

#[test]
fn a_removal_of_many_values_logs_no_more_than_what_is_left() {
    let document = |item: fn(usize) -> String| {
        format!(r#"{{"x":0,"a":[{}]}}"#, Vec::from_iter((0..3000).map(item)).join(","))
    };
    let full = document(|number| format!(r#"{{"b":1,"n":{number},"c":{{"b":[]}}}}"#));
    let mut tester = check(&format!("JSON.SET d $ {full} => OK"));
    let (before, left) = (tester.log_end(), document(|number| format!(r#"{{"n":{number},"c":{{}}}}"#)));
    tester.run_dialogue("JSON.DEL d $..b => 6000\nJSON.GET d $.a[2999] => [{\"n\":2999,\"c\":{}}]");
    assert!(tester.log_end().0 - before.0 < left.len() as u64 + 150);
    tester.restarted().run_dialogue(
        "JSON.DEL d $.a[?(@.n!=7)] => 2999\nJSON.GET d => {\"x\":0,\"a\":[{\"n\":7,\"c\":{}}]}",
    );
}

#[test]
fn members_are_found_in_any_order_and_one_that_is_missing_is_unequal() {
    let object = |names: &str| {
        format!("{{{}}}", Vec::from_iter(names.chars().map(|it| format!("\"{it}\":1"))).join(","))
    };
    let [forth, back, other] = ["abcdefghijkl", "lkjihgfedcba", "zkjihgfedcba"].map(object);
    let patch = back.replace(":1", ":null");
    check(&format!(
        "JSON.SET d $ [{other},{forth}] => OK
        JSON.ARRINDEX d . {back} => 1
        JSON.MERGE d $[*] {patch} => OK
        JSON.GET d => [{{\"z\":1}},{{}}]
        JSON.GET d $[?(@.z!=1)] => [{{}}]"
    ));
}

#[test]
fn changes_at_separate_places_need_no_draft() {
    use holdfast_json::{Edit, Step, Text};
    let put = |steps: &[Step<'_>]| {
        let mut changes = super::changes::Changes::default();
        changes.add(steps, None, Edit::Put(std::borrow::Cow::Owned(Text::boolean(true)))).unwrap();
        changes
    };
    let (a, b) = (Step::Name("\"a\""), Step::Name("\"ab\""));
    let are_apart =
        [&[b][..], &[a, a], &[a], &[a, b, a], &[]].map(|it| put(it).is_apart_from([put(&[a, b])].iter()));
    assert_eq!(are_apart, [true, true, false, false, false]);
}
