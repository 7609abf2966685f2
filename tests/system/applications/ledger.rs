//! Judges what applications note about their numbered jobs, or messages. Each line has an event and a number:
//!
//! | event | meaning |
//! |---|---|
//! | `queued` | a server has acknowledged the job |
//! | `began` | a worker begins with it |
//! | `repeat` | by its own rules the library does the job again: it has failed, or its end could not be stored |
//! | `finished` | a server has acknowledged the job's end |
//! | `answered` | the job's result was right |

use std::collections::BTreeMap;

/// A run with fewer jobs than this proves too little.
const JOBS_MIN: usize = 200;

/// What happened to the jobs that did not go well.
struct Complaints<'a> {
    lost: Vec<(&'a str, Vec<&'a str>)>,
    done_too_often: Vec<(&'a str, Vec<&'a str>)>,
}

/// Asserts that every queued job was done, and none more often than its library's rules allow. Up to
/// `lost_max` jobs may be missing, because the library itself loses that many when a server dies.
pub fn judge(ledger: &str, lost_max: usize) {
    let queued = ledger.lines().filter(|line| line.starts_with("queued ")).count();
    let Complaints { lost, done_too_often } = complaints(ledger);
    println!("{queued} jobs, {} of them lost", lost.len());
    assert!(queued >= JOBS_MIN, "only {queued} jobs were queued");
    assert!(lost.len() <= lost_max, "{} jobs are lost: {lost:?}", lost.len());
    assert!(done_too_often.is_empty(), "jobs were done too often: {done_too_often:?}");
}

fn complaints(ledger: &str) -> Complaints<'_> {
    let mut jobs = BTreeMap::<&str, Vec<&str>>::new();
    for line in ledger.lines() {
        let (event, number) = line.split_once(' ').expect("an event and a number");
        jobs.entry(number).or_default().push(event);
    }
    let is_lost = |events: &[&str]| events.contains(&"queued") && !events.contains(&"answered");
    let is_done_too_often = |events: &[&str]| {
        let begun = events.iter().filter(|&&event| event == "began").count();
        // Once its end is stored, nothing allows the library to do the job again.
        let until_end = events.iter().take_while(|&&event| event != "finished");
        begun > 1 + until_end.filter(|&&event| event == "repeat").count()
    };
    let select = |is_wrong: &dyn Fn(&[&str]) -> bool| {
        jobs.iter()
            .filter(|(_, events)| is_wrong(events))
            .map(|(&number, events)| (number, events.clone()))
            .collect()
    };
    Complaints { lost: select(&is_lost), done_too_often: select(&is_done_too_often) }
}

#[test]
fn lost_and_repeated_jobs_are_found() {
    let numbers = |ledger: &str| {
        let Complaints { lost, done_too_often } = complaints(ledger);
        let numbers = |jobs: Vec<(&str, Vec<&str>)>| {
            jobs.into_iter().map(|(number, _)| number.to_owned()).collect::<Vec<_>>().join(" ")
        };
        (numbers(lost), numbers(done_too_often))
    };
    let found = |lost: &str, done_too_often: &str| (lost.to_owned(), done_too_often.to_owned());
    let done = "queued 1\nbegan 1\nfinished 1\nanswered 1\n";
    assert_eq!(numbers(done), found("", ""));
    assert_eq!(numbers(&format!("{done}queued 2\nbegan 2\n")), found("2", ""));
    assert_eq!(numbers(&format!("{done}began 1\n")), found("", "1"));
    assert_eq!(numbers(&format!("{done}repeat 1\nbegan 1\n")), found("", "1"));
    assert_eq!(numbers(&format!("began 1\nrepeat 1\n{done}")), found("", ""));
}
