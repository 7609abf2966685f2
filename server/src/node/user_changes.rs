//! Stores changes to users. A cluster stores them in the registry, and a lone node in its log.

use std::io;
use std::sync::Arc;

use holdfast_cluster::registry::change::Change;
use holdfast_cluster::registry::passwords::Passwords;
use holdfast_cluster::registry::stored_users::UserRules;
use holdfast_ids::{ClusterId, DatabaseId, FormatLevel, Lsn, ShardId, SlotId};
use holdfast_net::wire::password_file;
use holdfast_protocol::command_table::CommandId;
use holdfast_protocol::command_table::errors::{CommandError, CommandResult};
use holdfast_replication::Handle;
use holdfast_storage::keyspace::Keyspace;
use holdfast_storage::log::{LogHealth, ReplyPoint};
use holdfast_storage::mutation::{Expiry, Mutation};
use holdfast_storage::slots::{Refusal, Scratch};
use holdfast_storage::store::Store;
use holdfast_storage::types::extension_types;

use crate::acl::lines::{self, STORED_KEY};
use crate::acl::{DEFAULT, Users};
use crate::node::Node;
use crate::platform;

/// Maximum size of all users' ACL lines together. It is small, because the metadata group sends dozens of
/// changes in one message.
const TEXT_BYTES_MAX: usize = 512 << 10;
/// How long a change is retried while it conflicts with other changes.
const TIMEOUT_MS: u64 = 30_000;

/// A change that is stored.
pub struct Changed<T> {
    /// The value that the function which made the change has returned.
    pub value: T,
    /// What the reply has to wait for.
    pub point: ReplyPoint,
}

impl<T> Changed<T> {
    /// A change that was stored in the cluster's registry, so that its reply does not have to wait for this
    /// node's log.
    pub fn in_registry(value: T) -> Self {
        Self { value, point: ReplyPoint { lsn: Lsn::ZERO, reply_period: 0 } }
    }
}

/// Changes the users by `edit`, which may run more than once. In a cluster this returns when no node uses the
/// old users any more.
///
/// # Errors
/// The error of `edit`, or why the change was not stored. After CLUSTERDOWN it may have been stored.
pub async fn change<T>(
    node: Arc<Node>,
    edit: impl Fn(&mut UserRules) -> CommandResult<T>,
) -> CommandResult<Changed<T>> {
    let edited = |stored: Option<&UserRules>| {
        let mut rules = node.users.base_of_change(stored);
        let value = edit(&mut rules)?;
        if lines::text_of(&rules).len() > TEXT_BYTES_MAX {
            return Err(CommandError::Text(
                format!("ERR The rules of all users together may take at most {TEXT_BYTES_MAX} bytes").into(),
            ));
        }
        // The previous version of holdfast could not read a user with rules about commands that it lacks.
        let level = node.store.slots().format_level();
        let words = rules.values().flat_map(|text| text.split([' ', '(', ')']));
        if words.filter_map(|word| word.strip_prefix(['+', '-'])).any(|name| format_level_of(name) > level) {
            return Err(CommandError::refused(Refusal::UpgradeUnfinished));
        }
        Ok((rules, value))
    };
    let changed = match &node.cluster {
        Some(cluster) => in_registry(cluster, edited).await?,
        None => {
            node.check_not_detaching()?;
            let text = |keys: &Keyspace| {
                edited(Users::in_log(keys).as_ref()).map(|(rules, value)| (lines::text_of(&rules), value))
            };
            in_log(&node, STORED_KEY, text).await.inspect(|_| node.users.follow_log(node.store.slots()))?
        }
    };
    node.users.prefer_stored();
    wake_clients(&node);
    Ok(changed)
}

async fn in_registry<T>(
    cluster: &Handle,
    edited: impl Fn(Option<&UserRules>) -> CommandResult<(UserRules, T)>,
) -> CommandResult<Changed<T>> {
    let failed = |text: String| CommandError::Text(text.into());
    let began_ms = platform::monotonic_ms();
    loop {
        let stored = cluster.view().registry.users.clone();
        let (rules, value) = edited((stored.version > 0).then_some(&*stored.rules))?;
        // Propose even if nothing differs: only the metadata group can confirm that this node's users are up
        // to date.
        if cluster.change_users(stored.change_to(&rules)).await.map_err(failed)? {
            cluster.await_users(stored.version + 1).await.map_err(failed)?;
            return Ok(Changed::in_registry(value));
        }
        if platform::monotonic_ms() - began_ms > TIMEOUT_MS {
            return Err(failed("TRYAGAIN Other clients keep changing the users at the same time".to_owned()));
        }
        platform::sleep_ms(platform::rng().u64(1..20)).await;
    }
}

/// Stores the text that `edited` makes from a lone node's system keys in slot 0, under `key`.
pub(super) async fn in_log<T>(
    node: &Node,
    key: &[u8],
    edited: impl Fn(&Keyspace) -> CommandResult<(String, T)>,
) -> CommandResult<Changed<T>> {
    let began_ms = platform::monotonic_ms();
    loop {
        if let Some(changed) = append(node, key, &edited)? {
            return Ok(changed);
        }
        if platform::monotonic_ms() - began_ms > TIMEOUT_MS {
            return Err(CommandError::Text("TRYAGAIN This node is changing its role".into()));
        }
        platform::sleep_ms(5).await;
    }
}

/// Appends the change to the log. Returns `None` if the slots do not accept commands, as is the case for a
/// moment after a start.
fn append<T>(
    node: &Node,
    key: &[u8],
    edited: impl Fn(&Keyspace) -> CommandResult<(String, T)>,
) -> CommandResult<Option<Changed<T>>> {
    if node.is_replica() {
        return Err(CommandError::Text(
            "READONLY This node runs read-only on a cluster member's directory: make the change in that member's cluster".into(),
        ));
    }
    match node.store.log().health() {
        LogHealth::Good => {}
        health => return Err(CommandError::misconf(&health)),
    }
    let slot = SlotId::default();
    let mut scratch = Scratch::default();
    let mut held = node.store.lock(&[slot], platform::wall_clock_ms(), &mut scratch);
    if !held.may_change() {
        return Ok(None);
    }
    held.select(DatabaseId::SYSTEM);
    let (text, value) = held.visit(slot, edited)?;
    held.mutate_in(
        slot,
        &Mutation::SetString { key: key.into(), value: text.into_bytes().into(), expiry: Expiry::Clear },
    )
    .map_err(CommandError::refused)?;
    let reply_period = held.reply_period();
    let lsn = held.commit().map_err(|error| CommandError::misconf(&error))?;
    Ok(Some(Changed { value, point: ReplyPoint { lsn, reply_period } }))
}

impl Node {
    /// Gives the cluster the record of passwords that this node has kept as a lone node. Returns whether
    /// there is such a record.
    pub(super) async fn bring_passwords(&self, cluster: &Handle) -> Result<bool, String> {
        let root = self.store.directory().root().to_owned();
        let loading = platform::spawn_blocking(move || password_file::load(&root));
        let saved = loading.await.map_err(|error| error.to_string())??;
        // Only the first node passes on its record. A member that joins later may have been a lone node, too.
        if *saved == Passwords::default() || cluster.view().registry.nodes.len() > 1 {
            return Ok(false);
        }
        cluster.propose(Change::InheritPasswords(saved)).await.map(|_| true)
    }

    /// Tells the cluster which passwords this node's files have, unless the cluster already knows them.
    /// Returns whether the cluster knows them now. The node must have caught up with its cluster.
    pub(super) async fn report_logins(&self, cluster: &Handle) -> bool {
        let view = cluster.view();
        let node = view.routes.me;
        let registry = &view.registry;
        match self.users.logins_to_report(registry) {
            Some(logins) if registry.users.passwords.of_member(node) != &logins => {
                cluster.propose(Change::ReportLogins { node, logins }).await.is_ok()
            }
            _ => true,
        }
    }
}

/// Makes all appended records durable. A sync alone leaves out those that no worker has written yet.
pub(super) fn write_and_sync(store: &Store) -> io::Result<()> {
    let log = store.log();
    log.write_up_to(log.end().lsn).and_then(|()| log.sync()).map(drop).map_err(io::Error::other)
}

/// Stores a lone node's passwords, unless its directory already has them. The future must not be dropped.
///
/// # Errors
/// Why the passwords could not be written to disk.
pub async fn store_passwords(node: Arc<Node>) -> Result<(), String> {
    let _storing = node.users.storing.lock().await;
    let new_default = || Some((DEFAULT.to_owned(), node.users.to_store()?.1?));
    if new_default().is_some() {
        let edit = |all: &mut UserRules| {
            all.extend(new_default());
            Ok(())
        };
        change(node.clone(), edit).await.map_err(|error| error.to_string())?;
    }
    let (Some((record, _)), store) = (node.users.to_store(), node.store.clone()) else { return Ok(()) };
    let done = platform::spawn_blocking(move || {
        if password_file::load(store.directory().root()).as_ref() == Ok(&record) {
            return Ok(());
        }
        // Sync the log first. If the log lost a change of the users that the record of passwords already
        // reflects, no restart would repeat that change.
        write_and_sync(&store)?;
        password_file::save(store.directory().root(), record)
    });
    done.await.map_err(io::Error::other).flatten().map_err(|error| error.to_string())
}

/// Stores a lone node's passwords whenever they change, or their file is lost.
pub async fn keep_passwords(node: Arc<Node>) {
    const AGAIN_MS: u64 = 5000;
    if node.users.file_passwords().are_retired {
        tracing::warn!(
            "a password in this node's files is retired, and does not work, because it was replaced or \
             removed: see docs/operations/secret.md"
        );
    }
    let mut has_failed = false;
    loop {
        let stored = store_passwords(node.clone()).await;
        if let (Err(error), false) = (&stored, std::mem::replace(&mut has_failed, stored.is_err())) {
            tracing::warn!(error, "a change of the passwords is not stored yet; retrying");
        }
        platform::within_ms(AGAIN_MS, node.users.password_changed.notified()).await;
    }
}

/// Wakes idle clients to recheck their users, so that the connections of deleted users end.
fn wake_clients(node: &Node) {
    node.clients.all().iter().for_each(|client| client.wake.send());
}

/// The versions seen at the last check for changes by other nodes.
#[derive(Default)]
pub struct FollowedUsers {
    of_log: u64,
    of_table: u64,
    /// The last cluster without users that this node was in.
    without_users: Option<ClusterId>,
}

impl FollowedUsers {
    /// Picks up changes of the users, and wakes idle clients to recheck theirs. A lone node reloads the users
    /// from its log.
    pub async fn follow(&mut self, node: &Node) {
        let slots = node.store.slots();
        let users = &node.users;
        let of_log = slots.system_version();
        // Do not load users from the log of a cluster member's directory, because that log may contain users
        // from before the node joined its cluster.
        let is_alone = node.cluster.is_none() && !node.is_replica() && !node.is_attached();
        if std::mem::replace(&mut self.of_log, of_log) != of_log && is_alone {
            users.follow_log(slots);
        }
        let of_table = users.version();
        if std::mem::replace(&mut self.of_table, of_table) != of_table {
            wake_clients(node);
        }
        if let (Some(cluster), Some(rules)) = (&node.cluster, users.stored()) {
            self.bring_along(cluster, &rules).await;
        }
    }

    /// Handles a node with users in a cluster that has none, after a reset or after running as a lone node.
    /// If the node is the cluster's only node, or the cluster has grown from it, the node stores its users in
    /// the registry, so that it does not accept every client after a restart. It never stores them in a
    /// cluster that it has only joined.
    async fn bring_along(&mut self, cluster: &Handle, rules: &UserRules) {
        let registry = cluster.view().registry.clone();
        if registry.users.version > 0
            || !registry.is_founded()
            || self.without_users == Some(registry.cluster)
        {
            return;
        }
        // If a replica set was formed from a standalone node, its cluster id equals the id of that node's
        // shard.
        let is_own = registry.shards.contains_key(&ShardId(registry.cluster.0));
        if registry.nodes.len() > 1 && !is_own {
            tracing::warn!(
                "this node has users, and its cluster has none: the users apply only on this node, and only until a restart. Run any ACL SETUSER on this node to store them for all nodes"
            );
        } else if !registry.nodes.contains_key(&cluster.view().routes.me)
            || cluster.change_users(registry.users.change_to(rules)).await.is_err()
        {
            return;
        } else {
            tracing::info!("this node's users are stored in its new cluster, and now apply on all nodes");
        }
        self.without_users = Some(registry.cluster);
    }
}

/// The format level that a user's rule about this command or category needs.
fn format_level_of(name: &str) -> FormatLevel {
    if ["@json", "@search", "json.", "ft.", "hf.shard"].iter().any(|start| name.starts_with(start)) {
        return FormatLevel::DOCUMENTS;
    }
    let command = name.split_once('|').map_or(name, |(command, _)| command);
    let group_of_command = || CommandId::lookup(command.as_bytes()).map(|id| id.spec().documentation.group);
    let group = name.strip_prefix('@').or_else(group_of_command);
    let extension = extension_types::ALL.iter().find(|it| Some(it.info.folder) == group);
    extension.map_or(FormatLevel::FIRST, |it| it.info.format_level)
}
