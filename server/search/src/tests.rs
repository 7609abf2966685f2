//! Compares the index with the plain evaluator, and checks what queries mean.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::sync::Arc;

use fastrand::Rng;
use holdfast_ids::SlotId;
use holdfast_json::{Json, Text};
use holdfast_protocol::command_table::arguments::OptionReader;
use holdfast_storage::types::ValueRef;

use crate::definitions::Definitions;
use crate::document::{Document, List, Value};
use crate::index::{Candidates, Finder, Index, Watch};
use crate::indexes::{Indexes, State};
use crate::query::{Condition, Evaluator, Limit, Probe, Query, Settings, Statistics, Work};
use crate::schema::{Kind, Schema};

const SCHEMA: &str = "ON JSON SCHEMA $.t AS t TAG INDEXMISSING $.n AS n NUMERIC $.x AS x TEXT $.y AS y TEXT NOSTEM \
                      $.g AS g GEO $.v AS v VECTOR FLAT 6 TYPE INT8 DIM 2 DISTANCE_METRIC L2";

fn schema() -> Schema {
    Schema::parse("index", &Vec::from_iter(SCHEMA.split(' ').map(str::as_bytes))).unwrap()
}

pub(crate) fn document(schema: &Schema, key: &str, text: &str) -> Document {
    let json = Json::of(&Text::parse(text.as_bytes()).unwrap());
    Document::read(schema, key.as_bytes(), ValueRef::Json(&json), None).unwrap().unwrap()
}

fn parse(schema: &Schema, dialect: &str, text: &[u8]) -> Result<Query, String> {
    let arguments: [&[u8]; 4] = [dialect.as_bytes(), b"2", b"v", &[1, 1]];
    let (mut settings, mut options) = (Settings::default(), OptionReader::new(&arguments));
    ["DIALECT", "PARAMS"].iter().for_each(|word| settings.read(word.as_bytes(), &mut options, "").unwrap());
    settings.parse(text, schema).map_err(|error| error.to_string())
}

fn random_query(rng: &mut Rng, depth: u32) -> String {
    const ATOMS: [&str; 19] = [
        "*",
        "@t:{a}",
        "@t:{b|c}",
        "@t:{a*}",
        "@t:{*b}",
        "ismissing(@t)",
        "@n:[0 2]",
        "@n:[(0 +inf]",
        "@n:[-inf (-0]",
        "@n!=1",
        "run",
        "@x:running",
        "@y:runs",
        "\"dog run\"",
        "ru*",
        "*un*",
        "%dig%",
        "@g:[0 0 120 km]",
        "@v:[VECTOR_RANGE 1 $v]",
    ];
    let form = if depth == 0 { 0 } else { rng.u8(..6) };
    let mut inner = || random_query(rng, depth - 1);
    match form {
        1 => format!("-({})", inner()),
        2 | 3 => format!("({} {})", inner(), inner()),
        4 => format!("({}|{})", inner(), inner()),
        5 => format!("~({})", inner()),
        _ => rng.choice(ATOMS).unwrap().to_owned(),
    }
}

fn random_document(rng: &mut Rng) -> String {
    const WORDS: &[&str] = &["\"dog runs\"", "\"the dog run\"", "[\"dog\",\"run\"]", "\"running running\""];
    const FIELDS: [(&str, &[&str]); 6] = [
        ("t", &["\"a\"", "\"AB\"", "[\"b\",\"c\",\"b\"]", "null"]),
        ("n", &["-0.0", "1", "[2,2,-1]", "3.5"]),
        ("x", WORDS),
        ("y", WORDS),
        ("g", &["\"0,1\"", "\"2,0\"", "\"0,-2\""]),
        ("v", &["[1,2]", "[0,0]"]),
    ];
    let members = FIELDS
        .iter()
        .filter_map(|(name, values)| Some(format!("\"{name}\":{}", values.get(rng.usize(..=values.len()))?)));
    format!("{{{}}}", Vec::from_iter(members).join(","))
}

/// Ends a search whose candidates were collected since `watch` began. Returns the sorted keys of the matches.
fn keys_found(
    index: &Index,
    Candidates { mut numbers, unchecked }: Candidates<'_>,
    watch: &Watch,
    condition: &Condition,
    evaluator: Evaluator<'_>,
) -> Vec<Arc<[u8]>> {
    let doubtful = index.settle(&mut numbers, watch, 1);
    let is_found = |(number, document): &(u32, &Document)| {
        if doubtful.contains(*number) {
            evaluator.matches(condition, document)
        } else {
            unchecked.iter().all(|part| evaluator.matches(part, document))
        }
    };
    let found = index.table.documents(numbers.iter()).filter(is_found);
    let mut keys = Vec::from_iter(found.map(|(_, document)| document.key.clone()));
    keys.sort();
    keys
}

#[test]
fn searches_between_the_steps_of_a_relisting_find_what_the_plain_evaluator_finds() {
    let (schema, work) = (schema(), Work::new(Limit::Usual, 0));
    let evaluator = Evaluator { schema: &schema, now_ms: 1, work: &work };
    let mut rng = Rng::with_seed(6);
    let mut index = Index::default();
    let mut model = BTreeMap::new();
    let mut steps = 0;
    for _ in 0..1000 {
        let key = rng.u8(..10).to_string();
        let text = (rng.u8(..4) > 0).then(|| random_document(&mut rng));
        let read = || text.as_ref().map(|text| document(&schema, &key, text));
        model.insert(key.clone(), read());
        let query = random_query(&mut rng, 2);
        let condition = parse(&schema, "2", query.as_bytes()).unwrap().condition;
        let matches = model.values().flatten().filter(|it| evaluator.matches(&condition, it));
        let expected = Vec::from_iter(matches.map(|it| it.key.clone()));
        let begin_search = |index: &Index| {
            let access = |read: &mut dyn FnMut(&Index)| read(index);
            (index.watch(), Finder { schema: &schema, access: &access, work: &work }.candidates(&condition))
        };
        let Some(relisting) = index.begin_put(&schema, key.as_bytes(), read(), 0) else { continue };
        // Each search begins before a step, and ends after it.
        relisting.run(&schema, |change| {
            let (watch, candidates) = begin_search(&index);
            change(&mut index);
            assert_eq!(keys_found(&index, candidates, &watch, &condition, evaluator), expected, "{query}");
            steps += 1;
        });
        let (watch, mut candidates) = begin_search(&index);
        assert!(index.settle(&mut candidates.numbers, &watch, 1).is_empty(), "all documents are listed");
        assert_eq!(keys_found(&index, candidates, &watch, &condition, evaluator), expected, "{query}");
    }
    assert!(steps > 5000, "{steps}");
    model.keys().for_each(|key| index.put(&schema, key.as_bytes(), None));
    assert_eq!((index.memory_bytes(), index.terms_and_entries()), (0, (0, 0)));
}

#[test]
fn a_search_that_has_read_incomplete_postings_tests_the_document_itself() {
    let (schema, work) = (schema(), Work::new(Limit::Usual, 0));
    let condition = parse(&schema, "2", b"dog").unwrap().condition;
    let mut index = Index::default();
    let relisting =
        index.begin_put(&schema, b"key", Some(document(&schema, "key", r#"{"x":"lazy dog"}"#)), 0);
    let watch = index.watch();
    let access = |read: &mut dyn FnMut(&Index)| read(&index);
    let candidates = Finder { schema: &schema, access: &access, work: &work }.candidates(&condition);
    assert!(candidates.numbers.is_empty());
    relisting.unwrap().run(&schema, |change| change(&mut index));
    let evaluator = Evaluator { schema: &schema, now_ms: 1, work: &work };
    assert_eq!(keys_found(&index, candidates, &watch, &condition, evaluator).len(), 1);
}

#[test]
fn the_postings_of_a_long_text_are_added_after_the_lock_of_the_indexes_was_released() {
    const WORDS: usize = 20_000;
    let json = |text: &str| Json::of(&Text::parse(text.as_bytes()).unwrap());
    let definitions =
        json(r#"{"indexes":{"index":["ON","JSON","SCHEMA","$","AS","x","TEXT"]},"aliases":{}}"#);
    let text = json(&format!("\"{}\"", String::from_iter((0..WORDS).map(|word| format!("{word} ")))));
    for is_cleared_meanwhile in [false, true] {
        let indexes = Indexes::new(true);
        let mut lock = indexes.state.write();
        indexes.redefine(&mut lock, Definitions::of_value(Some(ValueRef::Json(&definitions))));
        let State { entries, passes, .. } = &mut *lock;
        let entry = entries.get_mut("index").unwrap();
        let read = Document::read(&entry.schema, b"key", ValueRef::Json(&text), None);
        let unfinished = indexes.put(entry, b"key", read, 1).expect("the text is long");
        assert_eq!((entry.index.statistics().documents, entry.index.terms_and_entries()), (1, (0, 0)));
        if is_cleared_meanwhile {
            indexes.rebuild(entry, passes);
        }
        drop(lock);
        indexes.finish_put(unfinished, None);
        let index = &indexes.state.read().entries["index"].index;
        assert_eq!(index.terms_and_entries().0, if is_cleared_meanwhile { 0 } else { WORDS });
        assert_eq!(indexes.index_bytes(), index.memory_bytes() as u64);
    }
}

#[test]
fn the_index_finds_what_the_plain_evaluator_finds() {
    let (schema, mut rng, mut exact) = (schema(), Rng::with_seed(1), 0);
    let data = RefCell::new((Index::default(), BTreeMap::new(), Rng::with_seed(3)));
    let change = || {
        let (index, model, rng) = &mut *data.borrow_mut();
        let (key, text) = (rng.u8(..150).to_string(), (rng.u8(..4) > 0).then(|| random_document(rng)));
        let read = || text.as_ref().map(|text| document(&schema, &key, text));
        // Some documents get little memory for their postings.
        index.put_within(&schema, key.as_bytes(), read(), if rng.u8(..20) == 0 { 200 } else { usize::MAX });
        model.insert(key.clone(), read());
    };
    for round in 0..3000 {
        change();
        let (text, work) = (random_query(&mut rng, 3), Work::new(Limit::Usual, 0));
        let condition = parse(&schema, "2", text.as_bytes()).unwrap().condition;
        let evaluator = Evaluator { schema: &schema, now_ms: 1, work: &work };
        let matches = |document: &&Document| evaluator.matches(&condition, document);
        // Some searches meet a write whenever they let go of the index.
        let access = |read: &mut dyn FnMut(&Index)| {
            read(&data.borrow().0);
            (round % 8 == 0).then(change);
        };
        let watch = data.borrow().0.watch();
        let candidates = Finder { schema: &schema, access: &access, work: &work }.candidates(&condition);
        let is_exact = candidates.unchecked.is_empty();
        let (index, model, _) = &*data.borrow();
        let found = keys_found(index, candidates, &watch, &condition, evaluator);
        let expected = model.values().flatten().filter(matches).map(|it| it.key.clone());
        assert_eq!(found, Vec::from_iter(expected), "{text}");
        exact += usize::from(is_exact && !found.is_empty());
    }
    assert!(exact > 800, "{exact}");
    let (mut index, model, _) = data.into_inner();
    model.keys().for_each(|key| index.put(&schema, key.as_bytes(), None));
    assert_eq!((index.memory_bytes(), index.terms_and_entries()), (0, (0, 0)));
}

#[test]
fn queries_mean_what_they_mean_in_the_search_module() {
    let schema = schema();
    let text = r#"{"t":["New York","a-b"],"n":5,"x":["The dogs were running","home\\-made"],"y":"cats"}"#;
    let (document, work) = (document(&schema, "key", text), Work::new(Limit::Usual, 0));
    for (dialect, query, expected) in [
        ("2", "dog run", true),
        ("2", "cat", false),
        ("2", "\"dogs were\"", true),
        ("2", "\"dog were\"", false),
        ("2", "\"running home\\-made\"", false),
        ("2", "the", false),
        ("2", "@x:dog cats", true),
        ("1", "@x:dog cats", false),
        ("2", "@t:{none} dog | cats", true),
        ("1", "@t:{none} dog | cats", false),
        ("2", "-mouse bird", false),
        ("1", "-mouse bird", true),
        ("2", "@t:{ new york } @t:{a\\-b} @t:{\"a-b\"}", true),
        ("2", "@t:{new}", false),
        ("2", "@n:[(5 6] | @n<5", false),
        ("2", "@n:[5]=>{$weight: 2}", true),
        ("1", "@unknown:{a}", false),
    ] {
        let condition = parse(&schema, dialect, query.as_bytes()).expect(query).condition;
        let evaluator = Evaluator { schema: &schema, now_ms: 1, work: &work };
        assert_eq!(evaluator.matches(&condition, &document), expected, "{dialect} {query}");
    }
}

#[test]
fn everyday_words_are_not_taken_for_operators() {
    let (schema, work) = (schema(), Work::new(Limit::Usual, 0));
    let texts = ["Mr O'Brien met D'Arcy", "covid-19 rules", "covid rules", r"costs \\-20"];
    let documents = texts.map(|text| document(&schema, "key", &format!(r#"{{"x":"{text}"}}"#)));
    for (dialects, query, expected) in [
        ("12", "O'Brien", &[0][..]),
        ("12", "D'Arcy O'Brien", &[0]),
        ("12", "@x:(O'Bri*) 'met", &[0]),
        ("12", "rules' ' $", &[1, 2]),
        ("12", "w'x", &[]),
        ("12", "@t:{w'x}", &[]),
        ("2", "'met Brien'", &[]),
        ("2", "'Brien met' D'Arcy", &[0]),
        ("12", "covid-19", &[1]),
        ("12", "@x:covid-19", &[1]),
        ("12", "-19", &[1]),
        ("12", "-20", &[3]),
        ("12", r"covid -\19", &[2]),
        ("12", "covid -(19)", &[2]),
        ("1", "-covid-19", &[0, 2, 3]),
    ] {
        for dialect in dialects.chars() {
            let condition = parse(&schema, &dialect.to_string(), query.as_bytes()).expect(query).condition;
            let evaluator = Evaluator { schema: &schema, now_ms: 1, work: &work };
            let found = (0..texts.len()).filter(|at| evaluator.matches(&condition, &documents[*at]));
            assert_eq!(Vec::from_iter(found), expected, "{dialect} {query}");
        }
    }
    for query in ["$unknown", "(*)"] {
        assert!(parse(&schema, "1", query.as_bytes()).is_err_and(|error| error.contains("DIALECT 2")));
    }
}

#[test]
fn a_bad_query_gets_an_error_whatever_its_bytes_are() {
    let (schema, mut rng) = (schema(), Rng::with_seed(2));
    for (query, error) in [
        ("(".repeat(100_000), "too deep"),
        ("-".repeat(100_000), "too deep"),
        ("@x:".repeat(100_000), "too deep"),
        ("@unknown:a".into(), "Unknown field"),
        ("@n:{a}".into(), "Expected a TAG"),
        ("@t:{$missing}".into(), "No such parameter"),
        ("@x:w'a?'".into(), "not supported"),
        ("dog=>{$epsilon: 1}".into(), "not supported"),
        ("a=>{$slop: 1}".into(), "not supported"),
        ("*=>[KNN 1 @v abc]".into(), "3 bytes instead of 2"),
    ] {
        assert!(parse(&schema, "2", query.as_bytes()).is_err_and(|text| text.contains(error)), "{query:.20}");
    }
    assert!(parse(&schema, "2", format!("dog=>{{{}}}", "$weight:1;".repeat(100_000)).as_bytes()).is_ok());
    for _ in 0..30_000 {
        let mut query = (random_query(&mut rng, 2)
            + ["", "=>[KNN 2 @v $v AS d]=>{$epsilon: 1}"][rng.usize(..2)])
        .into_bytes();
        for _ in 0..rng.u8(1..4) {
            let at = rng.usize(..=query.len());
            query.splice(
                at..query.len().min(at + rng.usize(..3)),
                rng.choice(*b"()|@\"'-~*%{}[]:$\\=> a\xff"),
            );
        }
        parse(&schema, ["1", "2"][rng.usize(..2)], &query).ok();
    }
}

#[test]
fn a_query_has_a_limited_number_of_parts() {
    let schema = schema();
    let tags = |count: usize| format!("@t:{{{}a}}", "a|".repeat(count));
    for (dialect, query) in [
        ("1", "-1".repeat(70_000)),
        ("2", "~~~~~~~~~x ".repeat(21_000)),
        ("2", format!("\"{}\"", "x ".repeat(200_000))),
        ("2", tags(200_000)),
        ("2", format!("@{}t:{{a}}", "t|".repeat(200_000))),
    ] {
        let parsed = parse(&schema, dialect, query.as_bytes());
        assert!(parsed.is_err_and(|error| error.contains("at most 200000 words")), "{query:.20}");
    }
    assert!(parse(&schema, "2", tags(100_000).as_bytes()).is_ok());
}

#[test]
fn work_that_was_paid_in_advance_still_ends_at_the_deadline() {
    let work = Work::new(Limit::Usual, 0).until(Some(crate::Deadline::after_ms(0)));
    assert!(work.afford(10, 100).is_ok(), "a small search does not read the clock");
    let error = (0..1000).try_for_each(|_| work.proceed(100)).unwrap_err();
    assert_eq!((error.to_string().as_str(), work.spend(1)), ("Timeout limit was reached", false));
}

#[test]
fn parsing_a_long_query_leaves_the_worker_and_ends_at_the_deadline() {
    let parsed = |limit, deadline, text: &str| {
        let deadline = std::cell::Cell::new(deadline);
        let query = Settings::of_request(limit, &deadline).parse(text.as_bytes(), &schema());
        query.map_or_else(|error| error.to_string(), |_| "parsed".to_owned())
    };
    let (brief, passed) = (Limit::Brief(50_000), Some(crate::Deadline::after_ms(0)));
    assert_eq!(parsed(brief, passed, "dog @t:{a}"), "parsed");
    for text in ["dog ".repeat(2000), format!("@t:{{{}a}}", "a|".repeat(2000)), " ".repeat(60_000)] {
        assert!(parsed(brief, None, &text).contains("separate thread"));
        assert_eq!(parsed(Limit::Usual, passed, &text), "Timeout limit was reached");
        assert_eq!(parsed(Limit::Usual, None, &text), "parsed");
    }
}

#[test]
fn the_definitions_are_in_the_first_slot() {
    assert_eq!(SlotId::from_key(crate::definitions::KEY), crate::definitions::FIRST_SLOT);
}

#[test]
fn definitions_of_version_1_1_are_read() {
    let text = r#"{"indexes":{"shop":["ON","JSON","SCHEMA","$.a","TAG"]},"aliases":{"store":"shop"}}"#;
    let json = Json::of(&Text::parse(text.as_bytes()).unwrap());
    let definitions = Definitions::of_value(Some(ValueRef::Json(&json)));
    let commands = Vec::from_iter(definitions.commands().iter().map(|words| words.join(" ")));
    assert_eq!(commands, ["FT.CREATE shop ON JSON SCHEMA $.a TAG", "FT.ALIASADD store shop"]);
    assert!(definitions.schema(&definitions.resolve("store")).is_some_and(|schema| schema.is_ok()));
}

#[test]
fn a_word_is_counted_once_however_it_matches() {
    let mut text = crate::words::Analysed::default();
    text.add(
        b"run running runs rung overrunning running",
        &Default::default(),
        Some(crate::language::Language::ENGLISH),
    );
    let counts =
        [("running", Some("run")), ("run", Some("run")), ("running", None), ("ru", None), ("\x03", None)];
    assert_eq!(counts.map(|(word, stem)| text.count(word, stem)), [4, 4, 2, 0, 0]);
}

#[test]
fn the_nearest_are_those_that_all_distances_give() {
    const CREATE: &str = "ON JSON SCHEMA $.v[*] AS v VECTOR FLAT 6 TYPE FLOAT32 DIM 8 DISTANCE_METRIC";
    let mut rng = Rng::with_seed(4);
    for (metric, count) in ["L2", "IP", "COSINE"].into_iter().flat_map(|it| [0, 1, 7, 400].map(|n| (it, n))) {
        let words = Vec::from_iter(CREATE.split(' ').chain([metric]).map(str::as_bytes));
        let (schema, work) = (Schema::parse("index", &words).unwrap(), Work::new(Limit::Usual, 0));
        // The sketches of these hardly differ, and many vectors are equal.
        let mut vector = || [(); 8].map(|()| 50.0 + f32::from(rng.u8(..2)) / 4.0);
        let documents = Vec::from_iter((0..300).map(|key| {
            let vectors = Vec::from_iter((0..key % 3).map(|_| vector()));
            document(&schema, &key.to_string(), &format!("{{\"v\":{vectors:?}}}"))
        }));
        let Kind::Vector(space) = &schema.fields[0].kind else { unreachable!() };
        let probe = Probe { field: 0, vector: space.of_numbers(vector().map(f64::from).into()).unwrap() };
        let evaluator = Evaluator { schema: &schema, now_ms: 1, work: &work };
        let all = documents.iter().filter_map(|it| Some((evaluator.distance(&probe, it)?, &it.key)));
        let mut all = Vec::from_iter(all);
        all.sort_by(|one, other| one.0.total_cmp(&other.0));
        let found = evaluator.nearest(&Vec::from_iter(&documents), count, &probe);
        assert!(found.iter().map(|it| &it.key).eq(all.iter().take(count).map(|it| it.1)), "{metric} {count}");
    }
}

#[test]
fn a_shared_table_stays_as_it_was() {
    let (schema, mut index, mut rng) = (schema(), Index::default(), Rng::with_seed(5));
    let (mut model, mut shares) = (BTreeMap::new(), Vec::new());
    for round in 0..600 {
        let (key, stays) = (rng.u8(..80).to_string(), rng.u32(..600) > round);
        model.entry(key.clone()).or_insert((index.next_number, 0)).1 = round;
        model.retain(|own, _| stays || *own != key);
        index.put(
            &schema,
            key.as_bytes(),
            stays.then(|| document(&schema, &key, &format!("{{\"n\":{round}}}"))),
        );
        let versions = BTreeMap::from_iter(model.values().copied());
        shares.push((index.table.share(&versions.keys().collect(), usize::MAX), versions));
    }
    for (shared, versions) in shares {
        let is_as_then = |(number, it): (u32, &Document)| {
            it.values[1] == Value::Numbers(List::One(f64::from(versions[&number])))
        };
        assert!(shared.documents(versions.keys().copied()).all(is_as_then));
    }
}

#[test]
fn a_score_is_positive_although_documents_have_gone_since_its_word_was_counted() {
    let (schema, work) = (schema(), Work::new(Limit::Usual, 0));
    let query = parse(&schema, "2", b"dog").unwrap();
    let Condition::Text { frequency, .. } = &query.condition else { unreachable!() };
    frequency.set(12);
    let (document, all) =
        (document(&schema, "key", r#"{"x":"dog"}"#), Statistics { documents: 10, words: 10 });
    assert!(Evaluator { schema: &schema, now_ms: 1, work: &work }.score(&query, &document, all) > 0.0);
}
