//! Asks the other members of this node's shard, one after the other, for log bytes that are damaged on this
//! node.

use std::ops::Range;
use std::sync::Arc;

use holdfast_cluster::registry::shard_config::ShardConfig;
use holdfast_ids::{Lsn, NodeId};
use holdfast_net::links::SharedIdentity;
use holdfast_net::links::address_book::AddressBook;
use holdfast_net::links::peer_error::PeerError;
use holdfast_net::platform;
use holdfast_storage::platform::locks::Mutex;
use holdfast_storage::repair::sources::ByteSource;
use holdfast_storage::store::Store;

use super::connection::LogByteConnection;
use super::question::LogDescription;

/// The members to ask, in this order: the master, then the in-sync replicas, then the others.
pub fn members_to_ask(shard_config: &ShardConfig, me: NodeId) -> Vec<NodeId> {
    let mut others: Vec<NodeId> = shard_config.members().filter(|member| *member != me).collect();
    others.sort_by_key(|member| (*member != shard_config.master, !shard_config.in_sync.contains(member)));
    others
}

/// Asks the other members of this node's shard for log bytes.
pub struct LogByteSource {
    me: SharedIdentity,
    book: AddressBook,
    store: Arc<Store>,
    /// The members to ask, in this order.
    others: Mutex<Vec<NodeId>>,
}

impl LogByteSource {
    /// Creates a source that knows no other member yet.
    pub fn new(me: SharedIdentity, book: AddressBook, store: Arc<Store>) -> Arc<Self> {
        Arc::new(Self { me, book, store, others: Mutex::default() })
    }

    /// Sets the other members of this node's shard, in the order in which they are asked.
    pub fn set_others(&self, others: Vec<NodeId>) {
        *self.others.lock() = others;
    }

    async fn ask(&self, range: &Range<Lsn>) -> Result<Vec<u8>, String> {
        let description = LogDescription::of(&self.store);
        let others = self.others.lock().clone();
        let mut refusals = Vec::new();
        for node in others {
            let asked = async {
                let bus = self.book.bus_of(node).ok_or(PeerError::UnknownAddress)?;
                let mut connection = LogByteConnection::dial(&self.me.identity(), node, bus).await?;
                connection.range(&description, range).await
            };
            match asked.await {
                Ok(bytes) => {
                    tracing::info!(member = %node, from_lsn = range.start.0, bytes = bytes.len(), "another \
                        member has sent an intact copy of the damaged bytes of the log");
                    return Ok(bytes);
                }
                Err(error) => refusals.push(format!("{node}: {error}")),
            }
        }
        if refusals.is_empty() {
            return Err("there is no other member of the shard to get a copy from".into());
        }
        Err(refusals.join("; "))
    }

    /// A source of log bytes for work that runs on another thread than the bus's. It blocks that thread until
    /// the answer is there.
    pub fn blocking(&self) -> impl ByteSource + '_ {
        |range: Range<Lsn>| {
            platform::block_on(self.ask(&range))
                .unwrap_or_else(|error| Err(format!("no member can be asked: {error}")))
        }
    }
}
