//! Tests of texts, changes and paths. Blocks are tiny here, so small documents have many parts.

use std::borrow::Cow;

use fastrand::Rng;
use serde_json::{Value, json};

use super::*;

fn text(json: &str) -> Text {
    Text::parse(json.as_bytes()).unwrap()
}

#[test]
fn values_have_the_texts_that_they_had_in_version_1_1() {
    for (given, compact) in [
        (" { \"b\" : [ ] , \"a\" : { } } ", r#"{"b":[],"a":{}}"#),
        (r#"{"a":1,"b":{"a":2,"a":3},"a":[4]}"#, r#"{"a":[4],"b":{"a":3}}"#),
        (r#""\u0041\/\u00e9\n\u0001\"\\""#, r#""A/é\n\u0001\"\\""#),
        ("[18446744073709551615,-9223372036854775808]", "[18446744073709551615,-9223372036854775808]"),
        ("[1e3,1E16,-0,0.1e-6,18446744073709551616]", "[1000.0,1e16,-0.0,1e-7,1.8446744073709552e19]"),
        ("[0.30000000000000004,2.2250738585072011e-308]", "[0.30000000000000004,2.225073858507201e-308]"),
    ] {
        assert_eq!(text(given).as_str(), compact);
    }
}

#[test]
fn a_text_that_is_invalid_too_deep_or_too_long_is_refused() {
    let nested = |depth| "[".repeat(depth) + &"]".repeat(depth);
    for wrong in ["", "{a:1}", "[1,]", "1 2", "1e400", "\"\\ud800\"", "nul", &nested(DEPTH_MAX + 1)] {
        assert!(Text::parse(wrong.as_bytes()).is_err(), "{wrong}");
    }
    assert!(Text::parse(b"\"\xff\"").is_err());
    let long = format!("\"{}\"", "x".repeat(BYTES_MAX - 1));
    assert!(Text::parse(long.as_bytes()).is_err() && Text::parse_stored(long.as_bytes()).is_ok());
    let (deepest, first) = (text(&nested(DEPTH_MAX)), Place::of(&[Step::Index(0)]));
    assert_eq!(Json::of(&text("[0]")).edit(&first, &Edit::Put(Cow::Owned(deepest))), Err(Misfit));
}

/// A model of a value. Unlike `serde_json::Value`, it keeps the order of members.
#[derive(Clone)]
enum Model {
    Leaf(String),
    Array(Vec<Model>),
    Object(Vec<(String, Model)>),
}

fn any_name(rng: &mut Rng) -> String {
    Value::from(format!("{}{}", ["", "\"", "\\", "é,]}"][rng.usize(..4)], rng.u8(..12))).to_string()
}

impl Model {
    fn any(rng: &mut Rng, depth: u32) -> Self {
        let count = if rng.bool() { rng.usize(..3) } else { rng.usize(..12) };
        match rng.u8(..if depth == 0 { 3 } else { 7 }) {
            0 => Self::Leaf(rng.i16(..).to_string()),
            1 => Self::Leaf(any_name(rng)),
            2 => Self::Leaf(Value::from("x".repeat(6 * count)).to_string()),
            3 | 4 => Self::Array((0..count).map(|_| Self::any(rng, depth - 1)).collect()),
            _ => {
                let names = std::collections::BTreeSet::from_iter((0..count).map(|_| any_name(rng)));
                Self::Object(names.into_iter().rev().map(|name| (name, Self::any(rng, depth - 1))).collect())
            }
        }
    }

    fn text(&self) -> String {
        match self {
            Self::Leaf(text) => text.clone(),
            Self::Array(all) => format!("[{}]", Vec::from_iter(all.iter().map(Self::text)).join(",")),
            Self::Object(all) => {
                let members = all.iter().map(|(name, value)| format!("{name}:{}", value.text()));
                format!("{{{}}}", Vec::from_iter(members).join(","))
            }
        }
    }

    /// Makes a random change, and adds the steps to its place. `None`: that change does not fit.
    fn change(&mut self, rng: &mut Rng, steps: &mut Vec<String>) -> Result<Edit<'static>, Edit<'static>> {
        let (new, choice) = (Self::any(rng, 2), rng.u8(..10));
        let put = Edit::Put(Cow::Owned(text(&new.text())));
        match self {
            Self::Array(all) if choice < 3 => {
                let (start, removed) = (rng.usize(..=all.len()), rng.usize(..3) * rng.usize(..3));
                let values = Vec::from_iter((0..rng.u8(..4)).map(|_| Self::any(rng, 1)));
                let array = Cow::Owned(text(&Self::Array(values.clone()).text()));
                let edit = Edit::Splice { start, removed, values: array };
                if start + removed > all.len() {
                    return Err(edit);
                }
                all.splice(start..start + removed, values);
                Ok(edit)
            }
            Self::Array(all) => {
                let index = rng.usize(..=all.len());
                steps.push(index.to_string());
                match all.get_mut(index) {
                    None => Err(put),
                    Some(_) if choice == 3 => Ok((all.remove(index), Edit::Remove).1),
                    Some(element) if choice == 4 => Ok((*element = new, put).1),
                    Some(element) => element.change(rng, steps),
                }
            }
            Self::Object(all) => {
                let known = rng.choice(all.iter()).filter(|_| choice > 1);
                let name = known.map_or_else(|| any_name(rng), |(name, _)| name.clone());
                steps.push(name.clone());
                match all.iter().position(|(own, _)| *own == name) {
                    None if choice == 0 => Err(Edit::Remove),
                    None => Ok((all.push((name, new)), put).1),
                    Some(index) if choice == 2 => Ok((all.remove(index), Edit::Remove).1),
                    Some(index) if choice == 3 => Ok((all[index].1 = new, put).1),
                    Some(index) => all[index].1.change(rng, steps),
                }
            }
            Self::Leaf(own) if choice < 5 => {
                let more = any_name(rng);
                let edit = Edit::Append(Cow::Owned(text(&more)));
                let Some(front) = own.strip_suffix('"') else { return Err(edit) };
                *own = format!("{front}{}", &more[1..]);
                Ok(edit)
            }
            Self::Leaf(_) => Ok((*self = new, put).1),
        }
    }

    fn check(&self, value: JsonRef<'_>) {
        assert_eq!((value.to_string(), value.text_bytes()), (self.text(), self.text().len()));
        let items: Vec<_> = match self {
            Self::Leaf(_) => Vec::new(),
            Self::Array(all) => all.iter().enumerate().map(|(index, it)| (Step::Index(index), it)).collect(),
            Self::Object(all) => all.iter().map(|(name, it)| (Step::Name(name), it)).collect(),
        };
        assert_eq!((value.count(), value.items_from(items.len() + 1).count()), (items.len(), 0));
        for (index, (step, model)) in items.into_iter().enumerate() {
            assert_eq!(value.items_from(index).next().unwrap().0, step);
            model.check(value.get(step).unwrap());
        }
    }
}

#[test]
fn random_changes_give_the_text_of_a_model_and_leave_clones_as_they_were() {
    for seed in 0..60 {
        let rng = &mut Rng::with_seed(seed);
        let mut model = Model::any(rng, 3);
        let mut json = Json::of(&text(&model.text()));
        for round in 0..150 {
            let (clone, mut steps) = ((round % 7 == 0).then(|| (json.clone(), model.text())), Vec::new());
            let change = model.change(rng, &mut steps);
            let place = Place::parse(format!("[{}]", steps.join(",")).as_bytes()).unwrap();
            let (Ok(edit) | Err(edit)) = &change;
            assert_eq!(json.edit(&place, edit).is_ok(), change.is_ok(), "{seed}: {place:?} {edit:?}");
            assert_eq!(json.root().to_string(), model.text(), "{seed}: {place:?} {edit:?}");
            clone.inspect(|(clone, before)| assert_eq!(clone.root().to_string(), *before));
        }
        model.check(json.root());
        assert!(json.root().is_same(text(&model.text()).root()));
    }
}

#[test]
fn removed_members_give_their_memory_back() {
    let all = |keep: fn(&u32) -> bool| {
        Value::Object((0..3000).filter(keep).map(|number| (format!("n{number}"), json!(1))).collect())
            .to_string()
    };
    let mut json = Json::of(&text(&all(|_| true)));
    for number in (0..3000).filter(|number| number % 30 > 0) {
        json.edit(&Place::of(&[Step::Name(&format!("\"n{number}\""))]), &Edit::Remove).unwrap();
    }
    let anew = Json::of(&text(&all(|number| number % 30 == 0)));
    assert!(json.root().is_same(anew.root()) && json.memory_bytes() < anew.memory_bytes() * 3 / 2);
}

#[test]
fn only_names_and_indexes_are_a_place() {
    assert_eq!(Place::parse(br#"[ "a\"", 0]"#).unwrap().to_path(), r#"$["a\""][0]"#);
    for wrong in ["{}", "0", "[-1]", "[1.0]", "[[]]", "[null]", "["] {
        assert_eq!(Place::parse(wrong.as_bytes()), None, "{wrong}");
    }
}

fn select(path: &str, json: &Json) -> Result<String, PathError> {
    let path = Path::parse(path.as_bytes())?;
    let found = path.matches(json.root(), &mut Budget::default())?;
    for Match { steps, value } in &found {
        assert!(steps.iter().fold(json.root(), |at, step| at.get(*step).unwrap()).is_same(*value));
    }
    Ok(Vec::from_iter(found.iter().map(|it| it.value.to_string())).join(" "))
}

#[test]
fn paths_name_their_values_in_the_order_of_the_document() {
    let json = r#"{"a":[0,1,2,3,4],"b":{"a":"x","c d":1.5,"it's":true},"p:q":null,"$":7,
        "books":[{"n":8,"t":"A"},{"n":12.5,"t":"B","tags":{"u":1,"v":2}},{"t":"C"}],"most":10,"same":{"v":2,"u":1}}"#;
    let json = Json::of(&text(json));
    for (path, expected) in [
        ("$.a[1]", "1"),
        (".a[-1]", "4"),
        ("a[-6]", ""),
        ("['a'][0,2, 9]", "0 2"),
        ("$.a[1:3]", "1 2"),
        ("$.a[-2:]", "3 4"),
        ("$.a[-9:99:2]", "0 2 4"),
        ("$.b[0:]", ""),
        ("$..a", r#"[0,1,2,3,4] "x""#),
        ("$.b.*", r#""x" 1.5 true"#),
        (r#"$.b["c d",'it\'s']"#, "1.5 true"),
        ("$.p:q", "null"),
        ("$.[\"$\"]", "7"),
        ("$.books[*].n", "8 12.5"),
        ("$.books[?(@.n<10)].t", r#""A""#),
        ("$.books[?@.n > $.most || !@.n].t", r#""B" "C""#),
        ("$.books[?(@.t != 'A' && (@.n == 12.5 || false))].t", r#""B""#),
        ("$.books[?(@.tags == $.same)].t", r#""B""#),
        ("$..[?(@ >= 12.5)]", "12.5"),
        ("$.a[?(@ == 1.0)]", "1"),
    ] {
        assert_eq!(select(path, &json).as_deref(), Ok(expected), "{path}");
    }
}

#[test]
fn a_wrong_deep_or_costly_path_is_an_error() {
    let json = Json::of(&text(&("[".repeat(100) + &"]".repeat(100))));
    for (path, error) in [
        ("$.a[", PathError::Syntax(4)),
        ("$.a]", PathError::Syntax(3)),
        ("a..", PathError::Syntax(3)),
        ("$[?(@ =~ 'a')]", PathError::Pattern),
        (&format!("${}", "[0]".repeat(200)), PathError::TooDeep),
        (&format!("$[?{}", "(".repeat(100_000)), PathError::TooDeep),
        (&format!("${}", "[?@".repeat(100_000)), PathError::TooDeep),
        ("$..*..*..*..*..*..*..*.a", PathError::TooCostly),
        ("$..*..*..*..*", PathError::TooCostly),
    ] {
        assert_eq!(select(path, &json), Err(error), "{path:.40}");
    }
    assert!(matches!(select("$[::0]", &json), Err(PathError::Syntax(_))));
}

#[test]
fn white_space_goes_between_items_and_within_a_limit() {
    let (layout, compact) =
        (Layout { indent: b"  ", newline: b"\n", space: b" " }, r#"{"a":[1,{}],"b\\":"[,:\"","c":[]}"#);
    let expected = serde_json::to_string_pretty(&serde_json::from_str::<Value>(compact).unwrap()).unwrap();
    assert_eq!(layout.apply(compact.as_bytes(), expected.len()).unwrap(), expected.as_bytes());
    assert_eq!(layout.apply(compact.as_bytes(), expected.len() - 1), None);
}
