//! Decides which slots migrate to another shard, and when a migration is complete. Modules in layer order,
//! lowest first.

/// The outcome of a proposed slot migration to another shard.
pub mod outcome;
/// The migration queue: which single-slot requests a master accepts, when it answers, and which slots migrate
/// together.
pub mod migration_queue;
/// How many copies of its keys a shard has.
pub mod copies;
/// Which slots move so that each master has its share.
pub mod slot_plan;
/// `cluster-rebalance-slots`: masters with too many slots give some to those with few.
pub(crate) mod slot_balance;
