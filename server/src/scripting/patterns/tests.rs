//! Compares the functions with Lua's own, and checks that nothing keeps them busy for longer than their
//! script may run.

use mlua::{Function, Value};

use super::*;
use crate::scripts::{CodeKind, Scripts};

/// Compares the functions with Lua's own. Raises the first difference as an error.
const COMPARISON: &str = include_str!("comparison.lua");

fn function(lua: &Lua, name: &str) -> Function {
    functions(lua).and_then(|functions| functions.get(name)).expect("it was created")
}

#[test]
fn results_and_errors_are_those_of_luas_own_functions() {
    let lua = Lua::new();
    let functions = functions(&lua).expect("functions");
    let (matches, errors): (u32, u32) =
        lua.load(COMPARISON).set_name("@comparison").call((functions, 30_000)).expect("no difference");
    assert!(matches > 5000 && errors > 1000, "{matches} matches, {errors} errors: too few to compare");
}

#[test]
fn a_search_that_would_take_years_ends_with_its_script() {
    let (lua, scripts) = (Lua::new(), Scripts::default());
    let endless =
        [("a".repeat(1000), "a-".repeat(20) + "b"), ("a".repeat(40), "a?".repeat(40) + &"a".repeat(40))];
    for (text, pattern) in endless {
        for name in ["find", "match", "gsub"] {
            let running = scripts.begin(1, CodeKind::Script);
            let searched: mlua::Result<Value> =
                end_check::with(&running, || function(&lua, name).call((&*text, &*pattern, 1)));
            let error = searched.expect_err("it ended without a result").to_string();
            assert!(error.contains("busy-reply-threshold (1 ms)"), "{error}");
        }
    }
}

#[test]
fn a_long_text_is_found_in_a_longer_one_without_comparing_each_place() {
    let lua = Lua::new();
    let (text, almost) = ("a".repeat(10 << 20), "a".repeat(5 << 20) + "b");
    let found: Option<u64> = function(&lua, "find").call((text, almost, 1, true)).expect("valid arguments");
    assert_eq!(found, None);
}
