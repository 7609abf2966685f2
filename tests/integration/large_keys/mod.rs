//! One value fills most of `maxmemory`. No write command and no tool may take a node above its memory margin,
//! drop a replica, close a connection, or leave copies that differ. With `--nocapture` each call's cost is
//! shown.

mod calls;
mod bench;
mod fragmented;
mod indexed;
mod tools;

use holdfast_test_support::long_run::setting;

use bench::{Bench, Size};
use calls::{Call, ELEMENTS, KINDS, calls_for};

/// Runs `work` for each kind of value, or for those in `HOLDFAST_TEST_KINDS`. `HOLDFAST_TEST_MIB` sets their
/// size.
fn check_kinds(name: &str, kinds: &[&'static str], mut size: Size, work: impl Fn(&mut Bench, &str)) {
    size.value_mib = setting("HOLDFAST_TEST_MIB").unwrap_or(size.value_mib);
    let is_wanted = |kind: &&&str| {
        std::env::var("HOLDFAST_TEST_KINDS").ok().is_none_or(|all| all.split(',').any(|one| one == **kind))
    };
    let mut faults = Vec::new();
    for kind in kinds.iter().filter(is_wanted) {
        let mut bench = Bench::new(&format!("{name}-{kind}"), kind, size);
        work(&mut bench, kind);
        faults.extend(bench.finish().into_iter().inspect(|fault| println!("FAULT {fault}")));
    }
    assert!(faults.is_empty(), "{}", faults.join("\n"));
}

fn check_chosen(bench: &mut Bench, kind: &str) {
    calls_for(kind).iter().filter(|call| call.is_chosen(kind)).for_each(|call| bench.check(call, false));
}

const SMALL: Size = Size { value_mib: 72, element_bytes: 1000, is_real: false, cold_above_mib: None };
/// Data that would not fit into the memory margin beside the program and its buffers.
const COLD: Size = Size { value_mib: 144, cold_above_mib: Some(24), ..SMALL };

#[test]
fn chosen_commands_and_the_tools_stay_within_the_margin() {
    let kinds = ["list", "sorted-set", "stream", "hash", "set", "string", "tag", "json"];
    check_kinds("chosen", &kinds, SMALL, |bench, kind| {
        if kind == "list" {
            tools::check_tools(bench);
        }
        check_chosen(bench, kind);
    });
}

#[test]
fn a_list_larger_than_memory_passes_through_the_tools() {
    check_kinds("cold", &["list"], COLD, |bench, _| {
        tools::check_tools(bench);
        bench.check(&Call { text: "lrem big 0 SAME".into(), is_script: false }, false);
    });
}

/// The kinds of data that can be larger than memory.
const COLD_KINDS: [&str; 4] = ["list", "stream", "tag", "search"];

fn check_cold_data(name: &str, size: Size, is_wanted: fn(&Call, &str) -> bool) {
    check_kinds(name, &COLD_KINDS, size, |bench, kind| {
        tools::check_tools(bench);
        if !size.is_real {
            tools::check_migration(bench);
        }
        calls_for(kind).iter().filter(|call| is_wanted(call, kind)).for_each(|call| bench.check(call, false));
    });
}

#[test]
#[ignore = "it takes minutes: .ci/stress runs it"]
fn every_command_and_tool_works_on_cold_data() {
    check_cold_data("every-cold", COLD, |_, _| true);
}

#[test]
#[ignore = "it takes 20 GB of disk: .ci/stress runs it"]
fn timed_cold_data_of_five_times_a_real_memory_limit_pass_through_the_tools() {
    let size = Size { value_mib: 5 * 256, cold_above_mib: Some(64), is_real: true, ..SMALL };
    check_cold_data("real-cold", size, |call, kind| call.is_chosen(kind) && !call.is_script);
}

fn check_elements(name: &str, kinds: &[&'static str], with_tools: bool) {
    check_kinds(name, kinds, Size { value_mib: 48, ..SMALL }, |bench, _| {
        for text in ["rename big b", "copy big new"] {
            bench.check(&Call { text: text.into(), is_script: false }, false);
        }
        if with_tools {
            tools::check_tools(bench);
            tools::check_migration(bench);
        }
    });
}

#[test]
fn one_huge_element_stays_within_the_margin() {
    check_elements("element", &["hash-element"], false);
}

#[test]
#[ignore = "it takes minutes: .ci/stress runs it"]
fn every_kind_of_huge_element_and_every_tool_stays_within_the_margin() {
    check_elements("elements", &ELEMENTS.map(|(kind, _)| kind), true);
}

#[test]
#[ignore = "it takes a quarter of an hour: .ci/stress runs it"]
fn every_write_command_and_every_tool_stays_within_the_margin() {
    check_kinds("every", &KINDS.map(|(kind, _)| kind), SMALL, |bench, kind| {
        tools::check_tools(bench);
        tools::check_migration(bench);
        for call in calls_for(kind) {
            bench.check(&call, false);
            if !call.is_script {
                bench.check(&call, true);
            }
        }
    });
}

#[test]
#[ignore = "it takes 20 GB of memory and of disk: .ci/stress runs it"]
fn timed_two_gigabytes_with_a_standby_stay_within_a_real_memory_limit() {
    check_kinds(
        "real",
        &["list", "sorted-set"],
        Size { value_mib: 2000, is_real: true, ..SMALL },
        |bench, kind| {
            // The chosen script would log 6 GB, and all members together would need seven times that on the
            // disk.
            let calls = calls_for(kind).into_iter().filter(|call| call.is_chosen(kind) && !call.is_script);
            calls.for_each(|call| bench.check(&call, false));
            if kind == "list" {
                tools::check_restore(bench);
            }
        },
    );
}
