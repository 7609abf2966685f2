//! Tests that a search whose results have changed does not rank all matches again.

use std::cell::Cell;

use holdfast_commands::context::DataContext;
use holdfast_commands::databases::Databases;
use holdfast_ids::{Lsn, ShardId};
use holdfast_json::{Json, Text};
use holdfast_protocol::command_table::arguments::OptionReader;
use holdfast_protocol::resp::{Protocol, ReplyWriter};
use holdfast_storage::log::{Log, LogConfig, RecordView};
use holdfast_storage::slots::{Scratch, Slots};
use holdfast_storage::types::ValueRef;

use crate::context::SearchContext;
use crate::definitions::Definitions;
use crate::document::Document;
use crate::indexes::{Indexes, Stage};
use crate::moment::{DOCUMENT_STEPS, Moment, Stop};
use crate::query::{Limit, Settings};

const DOCUMENTS: usize = 5000;
const STEPS: usize = 1_000_000;
const DEFINITIONS: &str = r#"{"indexes":{"index":["ON","JSON","SCHEMA","$","AS","v","VECTOR","FLAT","6",
    "TYPE","FLOAT32","DIM","1","DISTANCE_METRIC","L2"]},"aliases":{}}"#;

fn json(text: &str) -> Json {
    Json::of(&Text::parse(text.as_bytes()).unwrap())
}

/// Writes the document with this number, without changing its vector.
fn touch(indexes: &Indexes, number: usize) {
    let mut state = indexes.state.write();
    let entry = state.entries.get_mut("index").unwrap();
    let (key, value) = (number.to_string().into_bytes(), json(&format!("[{number}]")));
    entry.stage = Stage::Built;
    let read = Document::read(&entry.schema, &key, ValueRef::Json(&value), None);
    assert!(indexes.put(entry, &key, read, 1).is_none(), "a small document is put in one step");
}

/// Runs a search whose two results are touched during its first two attempts. `results` must return the
/// documents 0 and 1.
fn check_retries(query: &str, results: for<'m> fn(&Moment<'m>) -> Vec<&'m Document>) {
    let indexes = Indexes::new(true);
    let definitions = Definitions::of_value(Some(ValueRef::Json(&json(DEFINITIONS))));
    indexes.redefine(&mut indexes.state.write(), definitions);
    (0..DOCUMENTS).for_each(|number| touch(&indexes, number));
    let schema = indexes.catalog.load().schemas[0].clone();
    let arguments: [&[u8]; 4] = [b"2", b"2", b"v", &[0; 4]];
    let (mut settings, mut options) = (Settings::default(), OptionReader::new(&arguments));
    ["DIALECT", "PARAMS"].iter().for_each(|word| settings.read(word.as_bytes(), &mut options, "").unwrap());
    let query = settings.parse(query.as_bytes(), &schema).unwrap();

    let (directory, config) = (tempfile::tempdir().unwrap(), LogConfig::default());
    let replay = &mut |_: &RecordView<'_>| Ok(());
    let (log, _) =
        Log::open(directory.path(), ShardId([1; 20]), &config, Lsn::ZERO, Lsn::ZERO, replay).unwrap();
    let (slots, mut scratch, mut reply) = (Slots::default(), Scratch::default(), Vec::new());
    let call = &mut DataContext {
        arguments: &[],
        data: &mut slots.lock(&[], 1, &log, &mut scratch),
        reply: ReplyWriter::new(&mut reply, Protocol::Resp2),
        rng: &mut fastrand::Rng::with_seed(1),
        databases: Databases { count: 1, in_cluster: false },
    };
    let mut context = SearchContext {
        call,
        indexes: &indexes,
        free_bytes: u64::MAX,
        client: 1,
        origin: None,
        limit: Limit::Brief(STEPS),
        deadline: &Cell::new(None),
        check_prefix: &|_, _| Ok(()),
    };
    let mut spent = Vec::new();
    let done = context.at_one_moment(&schema, &query, usize::MAX, |moment, _| {
        assert_eq!(Vec::from_iter(results(moment).iter().map(|document| document.number)), [0, 1]);
        spent.push(STEPS - moment.evaluator.work.left());
        (0..2).for_each(|number| touch(&indexes, number));
        if spent.len() < 3 { Err(Stop::Changed) } else { Ok(()) }
    });
    assert!(done.is_ok() && 3 * spent[1].max(spent[2]) < spent[0], "{spent:?}");
    assert!(!context.call.data.holds_any(), "other commands run again after the third attempt");
}

#[test]
fn a_repeated_vector_search_does_not_scan_all_vectors_again() {
    check_retries("*=>[KNN 2 @v $v]", |moment| moment.matches().1.collect());
}

#[test]
fn a_repeated_search_does_not_sort_all_matches_again() {
    check_retries("*", |moment| {
        let first =
            moment.first(moment.matches(), 2, DOCUMENT_STEPS, |all, count| Ok(all.take(count).collect()));
        first.unwrap_or_default()
    });
}
