//! Finds the documents that match at one point in time, and reads their keys as they were at that time.
//!
//! The search for candidates holds the index's lock only for short steps. The end of that search is the point
//! in time of the result. Keys are read afterwards, one slot at a time. If a key has changed by then, the
//! search advances to a later point in time, and tests only the documents that have changed. On the third
//! attempt, the search locks out all other commands.

use std::sync::Arc;

use holdfast_commands::context::{CommandResult, DataContext};
use holdfast_ids::SlotId;
use holdfast_protocol::command_table::errors::{CommandError, RunAgain};
use holdfast_storage::platform::clock;
use holdfast_storage::platform::sabotage::{self, Switch};
use holdfast_storage::slots::LockedSlots;
use holdfast_storage::types::ValueRef;
use roaring::RoaringBitmap;

use crate::context::SearchContext;
use crate::document::Document;
use crate::index::{Candidates, Finder, Index, Shared};
use crate::indexes::Entry;
use crate::query::{Evaluator, Limit, Query, Statistics};
use crate::schema::Schema;

/// The cost, in steps of [`Work`](crate::query::Work), of inspecting a document (which is seldom in a CPU cache), and of reading
/// its key.
pub(crate) const DOCUMENT_STEPS: usize = 10;
pub(crate) const KEY_STEPS: usize = 100;

/// Why an attempt has ended early.
pub(crate) enum Stop {
    /// A key has changed since the point in time of the search.
    Changed,
    Failed(CommandError),
}

impl From<CommandError> for Stop {
    fn from(error: CommandError) -> Self {
        Self::Failed(error)
    }
}

/// The matches of a query at one point in time.
pub(crate) struct Moment<'m> {
    pub evaluator: Evaluator<'m>,
    query: &'m Query,
    table: &'m Shared,
    /// The documents that meet the condition.
    numbers: RoaringBitmap,
    statistics: Statistics,
}

impl<'m> Moment<'m> {
    /// Returns the number of matches, and the matches. A nearest-neighbour query has the nearest first; other
    /// queries use the order of the index.
    pub fn matches(&self) -> (usize, Box<dyn Iterator<Item = &'m Document> + '_>) {
        let Some((count, probe)) = &self.query.nearest else {
            let documents = self.table.documents(self.numbers.iter()).map(|(_, document)| document);
            return (self.numbers.len() as usize, Box::new(documents));
        };
        let nearest = self.evaluator.nearest(&self.table.all_documents(&self.numbers), *count, probe);
        (nearest.len(), Box::new(nearest.into_iter()))
    }

    pub fn score(&self, document: &Document) -> f64 {
        let condition = &self.query.condition;
        let score = if condition.has_text() {
            self.evaluator.score(condition, document, self.statistics)
        } else {
            1.0
        };
        score * self.evaluator.schema.score
    }

    /// Calls `read` with the value that the document's key had at the point in time of the search.
    pub fn read<R>(
        &self,
        data: &LockedSlots<'_>,
        document: &Document,
        read: impl FnOnce(ValueRef<'_>) -> R,
    ) -> Result<R, Stop> {
        self.evaluator.work.proceed(KEY_STEPS)?;
        data.visit(SlotId::from_key(&document.key), |keys| {
            let is_same = !document.is_replaced() || sabotage::is_on(Switch::ChangedDocumentsReturned);
            keys.get(&document.key, self.evaluator.now_ms).filter(|_| is_same).map(read).ok_or(Stop::Changed)
        })
    }
}

/// Returns the first `count` items in the order of their sort keys. Items with equal sort keys keep their
/// order.
pub(crate) fn first_of<K, T>(
    items: Vec<(K, T)>,
    count: usize,
    order: impl Fn(&K, &K) -> std::cmp::Ordering,
) -> Vec<T> {
    let mut items = Vec::from_iter(items.into_iter().enumerate());
    let order = |one: &(usize, (K, T)), other: &(usize, (K, T))| {
        order(&one.1.0, &other.1.0).then(one.0.cmp(&other.0))
    };
    if count < items.len() {
        items.select_nth_unstable_by(count, order);
        items.truncate(count);
    }
    items.sort_unstable_by(order);
    items.into_iter().map(|(_, (_, item))| item).collect()
}

impl SearchContext<'_, '_, '_> {
    /// Calls `work` with the query's matches, of which `work` reads only the first `wanted`. `work` may be
    /// called again, in which case the reply that it has written is discarded.
    pub(crate) fn at_one_moment<R>(
        &mut self,
        schema: &Arc<Schema>,
        query: &Query,
        wanted: usize,
        mut work: impl FnMut(&Moment<'_>, &mut DataContext<'_, '_>) -> Result<R, Stop>,
    ) -> CommandResult<R> {
        self.start_timeout(query)?;
        let start = self.call.reply.position();
        let mut now_ms = self.call.data.now_ms();
        let limit = self.limit;
        // The time that decides which keys have expired must not advance within a transaction or script, or
        // in a command that writes.
        let is_frozen = self.origin.is_some() || self.call.data.holds_any();
        // From the previous attempt: the generation of the index, the matches, and what has changed since.
        let mut earlier = None;
        for is_alone in [false, false, true] {
            if is_alone {
                if let Limit::Apart { before_excluding, .. } = limit {
                    before_excluding();
                }
                self.call.data.exclude_others();
            }
            let (mut watch, generation, bytes, is_empty) =
                self.with_index(schema, |Entry { index, generation, .. }| {
                    (index.watch(), *generation, index.memory_bytes(), index.statistics().documents == 0)
                })?;
            let indexes = self.indexes;
            let budget = self.budget(bytes);
            let access = |read: &mut dyn FnMut(&Index)| {
                let state = indexes.state.read();
                state
                    .entries
                    .get(&schema.name)
                    .filter(|entry| entry.generation == generation)
                    .inspect(|entry| read(&entry.index));
            };
            let Candidates { mut numbers, unchecked } = match earlier.take() {
                Some((own, numbers, changed)) if own == generation => {
                    watch = changed;
                    Candidates { numbers, unchecked: Vec::new() }
                }
                _ if is_empty => Candidates::default(),
                _ => Finder { schema, access: &access, work: &budget }.candidates(&query.condition),
            };
            let settled = self.with_index(schema, |entry| {
                // Advance the time. Otherwise the result could show a key together with a write that was made
                // after that key had expired.
                now_ms = if is_frozen { now_ms } else { now_ms.max(clock::wall_clock_ms()) };
                entry.check(now_ms)?;
                if entry.generation != generation {
                    return Ok(None);
                }
                let due = entry.index.settle(&mut numbers, &watch, now_ms);
                let is_known = unchecked.is_empty() && due.is_empty() && query.nearest.is_none();
                let needed = if is_known { wanted } else { usize::MAX };
                budget.afford(needed.min(numbers.len() as usize), 1)?;
                CommandResult::Ok(Some((
                    due,
                    entry.index.table.share(&numbers, needed),
                    entry.index.statistics(),
                )))
            })??;
            let Some((due, table, statistics)) = settled else { continue };
            let evaluator = Evaluator { schema, now_ms, work: &budget };
            let doubtful = table.documents(if unchecked.is_empty() { due.iter() } else { numbers.iter() });
            let doubtful = doubtful.take_while(|_| budget.spend(DOCUMENT_STEPS));
            let wrong = doubtful.filter(|(number, document)| {
                if due.contains(*number) {
                    !evaluator.matches(&query.condition, document)
                } else {
                    !unchecked.iter().all(|part| evaluator.matches(part, document))
                }
            });
            let wrong: RoaringBitmap = wrong.map(|(number, _)| number).collect();
            numbers -= wrong;
            let scanned =
                query.nearest.as_ref().map(|(_, probe)| DOCUMENT_STEPS + probe.vector.bytes() / 1024);
            budget.afford(numbers.len() as usize, scanned.unwrap_or(0))?;
            let moment = Moment { evaluator, query, table: &table, numbers, statistics };
            let result = work(&moment, self.call);
            earlier = Some((generation, moment.numbers, watch));
            budget.check()?;
            let mut is_current = false;
            access(&mut |_| is_current = true);
            match result {
                Ok(result) if is_current => return Ok(result),
                Err(Stop::Failed(error)) => return Err(error),
                _ => self.call.reply.truncate_to(start),
            }
        }
        Err(RunAgain::DataChanged.into())
    }
}
