//! The users and settings of a node without a cluster. A member's directory keeps the users and settings of
//! its cluster, even after REPLICAOF NO ONE.

use std::io;
use std::sync::Arc;

use holdfast_cluster::registry::passwords::Passwords;
use holdfast_net::wire::password_file;
use holdfast_replication::Standalone;
use holdfast_storage::keyspace::Keyspace;
use holdfast_storage::platform::files;
use holdfast_storage::store::Store;

use super::Node;
use super::settings_state::Entries;
use super::shared_settings::{self, Edit};
use super::user_changes::{in_log, write_and_sync};
use crate::acl::Users;
use crate::acl::lines::{self, STORED_KEY};
use crate::platform;

/// This empty file marks that the log may lack the cluster's users and settings. The users and settings
/// cannot be written to the log before the directory is detached.
const DETACHING: &str = "detaching";

/// Loads the record of passwords from the directory of a node without a cluster. A member's directory keeps
/// the users of its cluster, because an outdated configuration file may be the reason why the node runs
/// alone. Returns that cluster's stored settings.
///
/// # Errors
/// When a lone node's record of passwords cannot be read, or when the registry that an interrupted REPLICAOF
/// NO ONE needs cannot be read.
pub fn load(users: &Users, store: &Store) -> Result<Option<Arc<Entries>>, String> {
    let saved = || password_file::load(store.directory().root());
    let is_of_a_member = Standalone::is_of_a_member(store);
    let mark = store.directory().root().join(DETACHING);
    if !is_of_a_member && !files::exists(&mark).map_err(|error| format!("{}: {error}", mark.display()))? {
        users.go_alone(saved()?);
        return Ok(None);
    }
    let error = match Standalone::last_registry(store) {
        Ok(registry) if registry.is_founded() => {
            users.follow_registry(&registry);
            return Ok(Some(registry.settings));
        }
        Ok(_) => {
            "this directory has no registry yet (the cluster's shared state, with its users and settings)"
                .to_owned()
        }
        Err(error) => error,
    };
    if !is_of_a_member {
        return Err(format!(
            "REPLICAOF NO ONE was interrupted, and the cluster's users and settings cannot be read: {error}. To start without them, delete {}",
            mark.display()
        ));
    }
    // Continue anyway, because this is how an operator rescues the keys from a directory with damaged
    // metadata.
    tracing::warn!(error, "the cluster's users and settings cannot be read, and do not apply");
    if let Some(record) = Some(saved()?).filter(|record| **record != Passwords::default()) {
        users.follow_record(record);
    }
    Ok(None)
}

/// REPLICAOF NO ONE: makes a lone node of a member's directory, with the cluster's users, passwords and
/// settings. The future must not be dropped.
///
/// # Errors
/// Says what could not be written to disk.
pub async fn detach(node: Arc<Node>, standalone: Arc<Standalone>) -> Result<(), String> {
    if !node.is_replica() {
        return finish_detaching(&node).await;
    }
    let record = node.users.record_to_go_alone();
    let store = node.store.clone();
    let saved = record.clone();
    let has_registry = node.is_attached();
    let detached = platform::spawn_blocking(move || {
        password_file::save(store.directory().root(), saved)?;
        if has_registry {
            files::replace(store.directory().root(), DETACHING, b"")?;
        }
        standalone.detach().map_err(io::Error::other)
    });
    let detached = detached.await.map_err(io::Error::other).flatten();
    detached.map_err(|error| format!("the directory is still read-only: {error}"))?;
    let stored = finish_detaching(&node).await;
    node.users.go_alone(record);
    stored
}

/// At a start: finishes a REPLICAOF NO ONE that a crash has interrupted.
///
/// # Errors
/// Why the record of the passwords cannot be read.
pub async fn resume_detaching(node: &Node) -> Result<(), String> {
    if node.is_detaching() {
        // Only log a failure, so that a node with a full disk still starts and serves reads.
        if let Err(error) = finish_detaching(node).await {
            tracing::warn!(error, "REPLICAOF NO ONE was interrupted, and has to be sent again");
        }
        node.users.go_alone(password_file::load(node.store.directory().root())?);
    }
    Ok(())
}

/// Writes the cluster's users and settings into the log of a directory that has just been detached.
///
/// # Errors
/// Says what could not be written to disk. The call can be repeated in that case.
async fn finish_detaching(node: &Node) -> Result<(), String> {
    if !node.is_attached() {
        return Ok(());
    }
    let stored = async {
        if let Some(rules) = node.users.stored() {
            let text = |_: &Keyspace| Ok((lines::text_of(&rules), ()));
            in_log(node, STORED_KEY, text).await.map_err(|error| error.to_string())?;
        }
        shared_settings::store(node, Edit::new()).await.map_err(|error| error.to_string())?;
        let store = node.store.clone();
        let synced = platform::spawn_blocking(move || {
            write_and_sync(&store)?;
            let root = store.directory().root();
            if files::exists(&root.join(DETACHING))? {
                files::remove_file(&root.join(DETACHING))?;
            }
            files::sync_directory(root)
        });
        synced.await.map_err(io::Error::other).flatten().map_err(|error| error.to_string())
    };
    stored.await.inspect(|()| node.shared_settings.lock().is_attached = false).map_err(|why| {
        format!(
            "the directory is detached from its cluster, but its users and settings are not stored: \
             {why}. Fix the cause, and try again"
        )
    })
}
