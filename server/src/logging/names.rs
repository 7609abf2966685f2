//! Replaces ids in log lines with names that people know: a node's id with its address, and a shard's id with
//! its slots. An id of forty digits tells an operator nothing.

use std::borrow::Cow;
use std::sync::Arc;

use arc_swap::ArcSwapOption;
use foldhash::HashMap;
use holdfast_cluster::Registry;
use holdfast_cluster::gossip::view::View;
use holdfast_ids::ShardId;

/// How many digits an id has.
const DIGITS: usize = 40;

/// The present names. There is one log and one cluster per process.
static NAMES: ArcSwapOption<Names> = ArcSwapOption::const_empty();

struct Names {
    /// The registry that the names were taken from.
    registry: Arc<Registry>,
    of: HashMap<String, String>,
}

/// Takes the names of nodes and shards from this view.
pub fn update(view: &View) {
    let is_known = NAMES.load().as_ref().is_some_and(|names| Arc::ptr_eq(&names.registry, &view.registry));
    if !is_known {
        let registry = view.registry.clone();
        let of = names(&registry);
        NAMES.store(Some(Arc::new(Names { registry, of })));
    }
}

fn names(registry: &Registry) -> HashMap<String, String> {
    let nodes = registry.nodes.values().filter(|node| !node.address.ip.is_empty());
    let mut names: HashMap<String, String> =
        nodes.map(|node| (node.id.to_string(), node.address.shown())).collect();
    let mut slots: HashMap<ShardId, Vec<String>> = HashMap::default();
    for (range, shard) in registry.slots.ranges() {
        slots.entry(*shard).or_default().push(format!("{}-{}", range.first, range.last));
    }
    names.extend(slots.into_iter().map(|(shard, ranges)| (shard.to_string(), ranges.join(","))));
    names
}

/// The line with names instead of ids.
pub fn with_names(line: &str) -> Cow<'_, str> {
    match &*NAMES.load() {
        Some(names) => replace_ids(line, &names.of),
        None => Cow::Borrowed(line),
    }
}

fn replace_ids<'l>(line: &'l str, names: &HashMap<String, String>) -> Cow<'l, str> {
    let mut text = String::new();
    let mut rest = line;
    while let Some(at) = rest.find(|c: char| c.is_ascii_hexdigit()) {
        let word = rest[at..]
            .find(|c: char| !c.is_ascii_hexdigit())
            .map_or(&rest[at..], |length| &rest[at..][..length]);
        let name = (word.len() == DIGITS).then(|| names.get(word)).flatten();
        text.push_str(&rest[..at]);
        text.push_str(name.map_or(word, String::as_str));
        rest = &rest[at + word.len()..];
    }
    if text.is_empty() {
        return Cow::Borrowed(line);
    }
    text.push_str(rest);
    Cow::Owned(text)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn known_ids_are_replaced_by_names_and_other_text_stays() {
        let (node, shard) = ("ab".repeat(20), "0c".repeat(20));
        let names = [(node.clone(), "10.0.0.1:7000".to_owned()), (shard.clone(), "0-5460".to_owned())];
        let names = names.into_iter().collect();
        let line = format!("Shard {shard} has the master {node}, replica={} face 42\n", "ff".repeat(20));
        assert_eq!(
            replace_ids(&line, &names),
            format!("Shard 0-5460 has the master 10.0.0.1:7000, replica={} face 42\n", "ff".repeat(20))
        );
    }
}
