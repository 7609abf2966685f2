//! Decides which slots migrate to another shard, and when a migration is complete. Modules in layer order,
//! lowest first.

/// The outcome of a proposed move of slots to another shard.
pub mod outcome;
/// Orders to give single slots away: which a master takes, when it answers, and what it moves together.
pub mod migration_queue;
/// Which slots move so that each master has its share.
pub mod slot_plan;
/// `cluster-rebalance-slots`: masters with too many slots give some to those with few.
pub(crate) mod slot_balance;
