//! Replaces, merges and removes values of any type.

use std::borrow::Cow;

use foldhash::HashMap;
use holdfast_json::{Budget, Edit, Json, JsonRef, Kind, Match, Number, Path, Step, Text};
use holdfast_protocol::command_table::arguments::is;
use holdfast_protocol::command_table::errors::CommandError;
use holdfast_storage::mutation::{DeleteReason, Mutation};
use holdfast_storage::types::ValueRef;

use super::access::{budget_for, document, last_path, no_key, no_value, path, text};
use super::changes::{Changes, check_total, matches, outermost};
use crate::context::{CommandResult, DataContext};
use crate::results::check_memory;

/// Which values JSON.SET may write.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Only {
    Any,
    New,
    Existing,
}

/// The changes that put `value` at `path`. There are no changes if `only` forbids the write, or if the parent
/// of `path` is missing.
fn putting<'t>(
    root: Option<JsonRef<'_>>,
    path: &Path,
    value: Cow<'t, Text>,
    only: Only,
    budget: &mut Budget,
) -> CommandResult<Changes<'t>> {
    let mut changes = Changes::of(root);
    let found = root
        .map(|root| path.matches(root, budget))
        .transpose()
        .map_err(CommandError::err)?
        .unwrap_or_default();
    match root {
        _ if only == if found.is_empty() { Only::Existing } else { Only::New } => {}
        None if path.is_root() => changes.add(&[], None, Edit::Put(value))?,
        None => return Err(CommandError::err("new objects must be created at the root")),
        Some(root) if found.is_empty() => {
            let (parent, name) = path.split_last_name().filter(|_| path.is_singular()).ok_or_else(|| {
                CommandError::err(if path.is_singular() {
                    "array index out of range"
                } else {
                    "wrong static path"
                })
            })?;
            if let Some(Match { mut steps, value: object }) =
                parent.matches(root, budget).map_err(CommandError::err)?.pop()
                && object.kind() == Kind::Object
            {
                steps.push(name);
                changes.add(&steps, None, Edit::Put(value))?;
            }
        }
        Some(_) => {
            for Match { steps, value: old } in outermost(found) {
                changes.add(&steps, Some(old), Edit::Put(value.clone()))?;
            }
        }
    }
    Ok(changes)
}

/// JSON.SET key path value [NX | XX]
pub fn set(context: &mut DataContext<'_, '_>) -> CommandResult {
    let DataContext { arguments, data, reply, .. } = context;
    let only = match arguments[4..] {
        [] => Only::Any,
        [word] if is(word, "NX") => Only::New,
        [word] if is(word, "XX") => Only::Existing,
        _ => return Err(CommandError::Syntax),
    };
    let key = arguments[1];
    let path = path(arguments[2])?;
    let value = text(arguments[3])?;
    let root = document(data, key)?;
    let changes =
        putting(root, &path, Cow::Borrowed(&value), only, &mut root.map(budget_for).unwrap_or_default())?;
    changes.check_and_make(data, key)?;
    if changes.is_empty() {
        reply.null()
    } else {
        reply.ok()
    }
    Ok(())
}

/// JSON.MSET key path value [key path value …]
pub fn mset(context: &mut DataContext<'_, '_>) -> CommandResult {
    /// The maximum number of earlier changes to a document with which a new change is compared.
    const COMPARED_MAX: usize = 64;
    let DataContext { arguments, data, reply, .. } = context;
    let (triples, []) = arguments[1..].as_chunks::<3>() else {
        return Err(CommandError::wrong_arity(arguments));
    };
    let values: Vec<Text> = triples.iter().map(|[.., value]| text(value)).collect::<Result<_, _>>()?;
    let mut budget = Budget::default();
    let request_bytes = arguments.iter().map(|word| word.len()).sum();
    // If the command has several paths into the same document, a later path must see the effect of the
    // earlier changes. So the earlier changes are applied to a draft copy of the document, but only if the
    // later path may overlap one of them. Applying them is costly, because it copies the large arrays and
    // objects that enclose them.
    let (mut drafts, mut bytes) = (HashMap::<&[u8], Json>::default(), 0);
    let (mut all, mut undrafted) =
        (Vec::<(&[u8], Changes<'_>)>::new(), HashMap::<&[u8], Vec<usize>>::default());
    for (&[key, text, _], value) in triples.iter().zip(&values) {
        let stored = document(data, key)?;
        let path = path(text)?;
        let earlier = undrafted.entry(key).or_default();
        stored.filter(|_| earlier.is_empty()).inspect(|root| budget.grant(*root));
        let mut put =
            |root: Option<JsonRef<'_>>| putting(root, &path, Cow::Borrowed(value), Only::Any, &mut budget);
        let may_be_apart = path.is_singular() && earlier.len() < COMPARED_MAX && !drafts.contains_key(key);
        let changes = if earlier.is_empty() {
            put(stored)?
        } else if may_be_apart
            && let Ok(changes) = put(stored)
            && changes.is_apart_from(earlier.iter().map(|number| &all[*number].1))
        {
            changes
        } else {
            let draft =
                drafts.entry(key).or_insert_with(|| match data.keyspace(key).peek(key, data.now_ms()) {
                    Some(ValueRef::Json(json)) => json.clone(),
                    _ => Json::default(),
                });
            earlier.drain(..).for_each(|number| all[number].1.rehearse(draft));
            put(Some(draft.root()))?
        };
        earlier.push(all.len());
        if changes.is_empty() {
            return Err(no_value(text, ""));
        }
        bytes += changes.check_size()?;
        check_total(bytes.saturating_sub(request_bytes))?;
        check_memory(data, 2 * bytes)?;
        all.push((key, changes));
    }
    drop(drafts);
    for (key, changes) in &all {
        changes.make(data, key)?;
    }
    reply.ok();
    Ok(())
}

/// The result of merging `patch` into a value that is not an object (RFC 7396).
fn without_nulls(patch: JsonRef<'_>) -> Cow<'static, Text> {
    fn write(patch: JsonRef<'_>, out: &mut String) {
        if patch.kind() != Kind::Object {
            return patch.write(&mut |piece| out.push_str(piece));
        }
        out.push('{');
        for (number, (step, value)) in patch.items().filter(|(_, item)| item.kind() != Kind::Null).enumerate()
        {
            let Step::Name(name) = step else { unreachable!("it is an object") };
            out.extend([if number > 0 { "," } else { "" }, name, ":"]);
            write(value, out);
        }
        out.push('}');
    }
    let mut out = String::new();
    write(patch, &mut out);
    Cow::Owned(Text::parse_stored(out.as_bytes()).expect("the patch was checked"))
}

/// Adds the changes by which `patch` is merged into `old`, the value at `steps`.
fn add_merge<'d>(
    changes: &mut Changes<'_>,
    steps: &mut Vec<Step<'d>>,
    old: Option<JsonRef<'_>>,
    patch: JsonRef<'d>,
) -> CommandResult {
    match old {
        Some(old) if old.kind() == Kind::Object && patch.kind() == Kind::Object => {
            let mut find = old.finder();
            for (step, patch) in patch.items() {
                steps.push(step);
                add_merge(changes, steps, find(step), patch)?;
                steps.pop();
            }
            Ok(())
        }
        _ if patch.kind() != Kind::Null || !matches!(steps.last(), Some(Step::Name(_))) => {
            changes.add(steps, old, Edit::Put(without_nulls(patch)))
        }
        Some(_) => changes.add(steps, old, Edit::Remove),
        None => Ok(()),
    }
}

/// JSON.MERGE key path patch
pub fn merge(context: &mut DataContext<'_, '_>) -> CommandResult {
    let DataContext { arguments, data, reply, .. } = context;
    let key = arguments[1];
    let path = path(arguments[2])?;
    let patch = text(arguments[3])?;
    let root = document(data, key)?;
    let mut found = root.map(|root| matches(&path, root)).transpose()?.unwrap_or_default();
    let Some(root) = root.filter(|_| !found.is_empty()) else {
        if root.is_some() && patch.root().kind() == Kind::Null {
            reply.ok();
            return Ok(());
        }
        let changes = putting(
            root,
            &path,
            without_nulls(patch.root()),
            Only::Any,
            &mut root.map(budget_for).unwrap_or_default(),
        )?;
        changes.check_and_make(data, key)?;
        if changes.is_empty() {
            reply.null()
        } else {
            reply.ok()
        }
        return Ok(());
    };
    found.sort_unstable_by(|one, other| other.steps.cmp(&one.steps));
    found.dedup_by(|one, other| one.steps == other.steps);
    let is_nested = |pair: &[Match<'_>]| pair[0].steps.starts_with(&pair[1].steps);
    if patch.root().kind() == Kind::Object && found.windows(2).any(is_nested) {
        return Err(CommandError::err(
            "an object cannot be merged here, because the path matches both a value and another value nested in it. Use a more specific path",
        ));
    }
    let mut changes = Changes::of(Some(root));
    let mut budget = budget_for(root);
    budget.grant(patch.root());
    for Match { mut steps, value } in outermost(found) {
        budget.spend_on(&[patch.root()]).map_err(CommandError::err)?;
        add_merge(&mut changes, &mut steps, Some(value), patch.root())?;
    }
    changes.check_and_make(data, key)?;
    reply.ok();
    Ok(())
}

/// JSON.DEL key \[path\], and JSON.FORGET
pub fn del(context: &mut DataContext<'_, '_>) -> CommandResult {
    let DataContext { arguments, data, reply, .. } = context;
    let key = arguments[1];
    let path = path(last_path(arguments)?)?;
    let Some(root) = document(data, key)? else {
        reply.count(0);
        return Ok(());
    };
    if path.is_root() {
        data.mutate(&Mutation::Delete { key: key.into(), reason: DeleteReason::Command })?;
        reply.count(1);
        return Ok(());
    }
    let mut changes = Changes::of(Some(root));
    let found = outermost(matches(&path, root)?);
    reply.count(found.len());
    match densely_matched(root, &found) {
        Some((steps, container)) => {
            let mut rest = String::new();
            write_without(container, &found, steps.len(), &mut rest);
            let rest = Text::parse_stored(rest.as_bytes()).expect("it is a part of a document");
            changes.add(steps, Some(container), Edit::Put(Cow::Owned(rest)))?;
        }
        None => found.iter().try_for_each(|hit| changes.add(&hit.steps, Some(hit.value), Edit::Remove))?,
    }
    changes.check_and_make(data, key)
}

/// Returns the smallest array or object that encloses all of these sorted matches, if rewriting it as a whole
/// is cheaper than removing the matches one by one. Each single removal rewrites a block of the document, and
/// renumbers the blocks after that block.
fn densely_matched<'m, 'd>(
    root: JsonRef<'d>,
    found: &'m [Match<'d>],
) -> Option<(&'m [Step<'d>], JsonRef<'d>)> {
    const MATCHES_MIN: usize = 64;
    const BYTES_PER_MATCH: usize = 1024;
    let [first, .., last] = found else { return None };
    let steps =
        &first.steps[..first.steps.iter().zip(&last.steps).take_while(|(one, other)| one == other).count()];
    let container = steps.iter().try_fold(root, |value, step| value.get(*step))?;
    (found.len() >= MATCHES_MIN.max(container.text_bytes() / BYTES_PER_MATCH)).then_some((steps, container))
}

/// Writes a value that is `depth` steps from the root, leaving out the `removed` matches inside it. The
/// matches are in descending order.
fn write_without(value: JsonRef<'_>, removed: &[Match<'_>], depth: usize, out: &mut String) {
    if removed.is_empty() {
        return value.write(&mut |piece| out.push_str(piece));
    }
    let [open, close] = if value.kind() == Kind::Object { ['{', '}'] } else { ['[', ']'] };
    out.push(open);
    let start = out.len();
    for (step, item) in value.items() {
        let within = &removed[removed.partition_point(|removal| removal.steps[depth] > step)..];
        let within = &within[..within.partition_point(|removal| removal.steps[depth] == step)];
        if within.first().is_none_or(|removal| removal.steps.len() > depth + 1) {
            out.extend((out.len() > start).then_some(','));
            if let Step::Name(name) = step {
                out.extend([name, ":"]);
            }
            write_without(item, within, depth + 1, out);
        }
    }
    out.push(close);
}

/// JSON.CLEAR key \[path\]
pub fn clear(context: &mut DataContext<'_, '_>) -> CommandResult {
    let DataContext { arguments, data, reply, .. } = context;
    let key = arguments[1];
    let path = path(last_path(arguments)?)?;
    let root = document(data, key)?.ok_or_else(no_key)?;
    let [object, array, zero] =
        ["{}", "[]", "0"].map(|empty| Text::parse(empty.as_bytes()).expect("it is JSON"));
    let mut changes = Changes::of(Some(root));
    let mut count = 0;
    for Match { steps, value } in outermost(matches(&path, root)?) {
        let empty = match value.kind() {
            Kind::Object if value.text_bytes() > 2 => &object,
            Kind::Array if value.text_bytes() > 2 => &array,
            Kind::Number if value.as_number() != Some(Number::Integer(0)) => &zero,
            _ => continue,
        };
        changes.add(&steps, Some(value), Edit::Put(Cow::Borrowed(empty)))?;
        count += 1;
    }
    reply.count(count);
    changes.check_and_make(data, key)
}
