//! HF.STANDBY SETTINGS: the settings that a standby gets from its source.

use std::sync::Arc;

use holdfast_protocol::command_table::errors::{CommandError, CommandResult};
use holdfast_protocol::resp::{Protocol, ReplyWriter};

use super::target::check_following;
use crate::admin::acl::answer_later;
use crate::admin::context::Next;
use crate::config::Caller;
use crate::node::Node;
use crate::node::shared_settings::{OF_APPLICATIONS, OF_CLUSTER, Storing, VALUE_BYTES_MAX, removal};
use crate::node::user_changes::Changed;

/// Replies with the names and values of the settings that a standby copies.
pub fn list(node: &Node, reply: &mut ReplyWriter<'_>) {
    let stored = node.stored_settings();
    let value = |name: &'static str| {
        // The `OF_CLUSTER` settings are normally stored for all nodes. But if the source is a lone node, even
        // these may be set only in its configuration file or by CONFIG SET.
        let own = node.config.value(name).filter(|own| {
            let is_set = node.config.configured_value(name).is_some()
                || node.config.value_at_start(name).as_ref() != Some(own);
            OF_CLUSTER.contains(&name) && is_set
        });
        Some([name.to_owned(), stored.get(name).cloned().or(own)?])
    };
    let words = Vec::from_iter(OF_CLUSTER.into_iter().chain(OF_APPLICATIONS).filter_map(value).flatten());
    reply.array(words.len());
    words.iter().for_each(|word| reply.bulk(word.as_bytes()));
}

/// REPLACE name value …: the standby stores the given settings, and removes the stored values of the other
/// settings that it copies.
pub fn replace(node: &Arc<Node>, protocol: Protocol, words: &[&[u8]]) -> CommandResult<Next> {
    check_following(&node.standby_notes())?;
    let stored = node.stored_settings();
    let mut values = Vec::new();
    let mut removed = Vec::new();
    for name in OF_CLUSTER.into_iter().chain(OF_APPLICATIONS) {
        let wanted =
            words.as_chunks::<2>().0.iter().find(|pair| pair[0] == name.as_bytes()).map(|pair| pair[1]);
        // Whether the stored value comes from the standby's own file. Such a value is not removed.
        let is_own =
            OF_CLUSTER.contains(&name) && node.config.configured_value(name).as_ref() == stored.get(name);
        match wanted {
            _ if wanted == stored.get(name).map(String::as_bytes) => {}
            Some(value) if value.len() > VALUE_BYTES_MAX => return Err(CommandError::Syntax),
            Some(value) => values.push((name, value)),
            None => removed.extend((!is_own).then_some(name)),
        }
    }
    let names = Vec::from_iter(values.iter().map(|(name, _)| *name));
    if names.is_empty() && removed.is_empty() {
        return Ok(Next::ok_later(protocol, async { Ok(()) }));
    }
    let present = || names.iter().filter_map(|name| Some((*name, node.config.value(name)?)));
    let storing = Storing::begin(node, &names);
    let before = present().collect();
    let pairs = Vec::from_iter(values.iter().map(|(name, value)| (name.as_bytes(), *value)));
    node.apply_config(
        &node
            .config
            .set(&pairs, Caller::ADMINISTRATOR)
            .map_err(|error| CommandError::text(error.to_string()))?,
    );
    tracing::info!(set = ?names, ?removed, "applying the source's stored settings on this standby");
    let stored = storing.end(node.edit_for(present()).into_iter().chain(removal(&removed)).collect(), before);
    Ok(answer_later(protocol, async { stored.await.map(|done| Changed { value: None, point: done.point }) }))
}
