//! Finds the documents that match at one point in time, and reads their keys as they were at that time.
//!
//! The search for candidates holds the index's lock only for short steps. The end of that search is the point
//! in time of the result. Keys are read afterwards, one slot at a time. If a key has changed by then, the
//! search advances to a later point in time, and tests and ranks only the documents that have changed. On the
//! third attempt, the search locks out all other commands.
//!
//! An attempt goes through three states: [`Collected`], [`Settled`] and [`Moment`].

use std::cell::{OnceCell, RefCell};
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
use crate::index::{Candidates, Finder, Index, Shared, Watch};
use crate::indexes::Indexes;
use crate::query::{Evaluator, Limit, Query, Scorer, Statistics, Work};
use crate::schema::Schema;
use crate::shortlist::Shortlist;

/// The cost, in steps of [`Work`], of inspecting a document (which is seldom in a CPU cache), and of reading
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
    shortlist: RefCell<Option<Shortlist>>,
    /// The highest score of any match, for [`Scorer::Bm25StdNorm`].
    best_score: OnceCell<f64>,
}

impl<'m> Moment<'m> {
    /// Returns the number of matches, and the matches. A nearest-neighbour query has the nearest first; other
    /// queries use the order of the index.
    pub fn matches(&self) -> (usize, Box<dyn Iterator<Item = &'m Document> + '_>) {
        let Some((count, probe)) = &self.query.nearest else {
            let documents = self.table.documents(self.numbers.iter()).map(|(_, document)| document);
            return (self.numbers.len() as usize, Box::new(documents));
        };
        let steps = DOCUMENT_STEPS + probe.vector.bytes() / 1024;
        let nearest =
            Shortlist::best(&mut self.shortlist.borrow_mut(), &self.numbers, *count, |numbers, count| {
                self.evaluator.work.afford(numbers.len() as usize, steps)?;
                CommandResult::Ok(self.evaluator.nearest(&self.table.all_documents(numbers), count, probe))
            });
        // Only the budget can fail here, and the attempt checks the budget when it ends.
        let nearest = nearest.unwrap_or_default();
        (nearest.len(), Box::new(nearest.into_iter()))
    }

    /// Returns the first `count` of the [`Self::matches`] in another order. Sorting one document costs
    /// `steps` of [`Work`].
    ///
    /// `sort` returns the given number of first documents from a list, and keeps the order of equal ones. A
    /// later attempt sorts only a few documents again. So all calls during one search must sort in the same
    /// way, and the order of two documents must not depend on other documents.
    pub fn first(
        &self,
        (total, mut matches): (usize, Box<dyn Iterator<Item = &'m Document> + '_>),
        count: usize,
        steps: usize,
        mut sort: impl FnMut(&mut dyn Iterator<Item = &'m Document>, usize) -> Result<Vec<&'m Document>, Stop>,
    ) -> Result<Vec<&'m Document>, Stop> {
        // The shortlist of a nearest-neighbour query is already in use for the distances.
        if self.query.nearest.is_some() {
            self.evaluator.work.afford(total, steps)?;
            return sort(&mut matches, count);
        }
        Shortlist::best(&mut self.shortlist.borrow_mut(), &self.numbers, count, |numbers, count| {
            self.evaluator.work.afford(numbers.len() as usize, steps)?;
            sort(&mut self.table.documents(numbers.iter()).map(|(_, document)| document), count)
        })
    }

    /// The number of documents that meet the condition. A nearest-neighbour query returns only some of them.
    pub fn count(&self) -> usize {
        self.numbers.len() as usize
    }

    pub fn score(&self, document: &Document) -> f64 {
        let score = |document| self.evaluator.score(self.query, document, self.statistics);
        if self.query.scorer != Scorer::Bm25StdNorm {
            return score(document);
        }
        let best = *self.best_score.get_or_init(|| {
            let matches = self.table.documents(self.numbers.iter()).map(|(_, document)| document);
            matches.take_while(|_| self.evaluator.work.spend(DOCUMENT_STEPS)).map(score).fold(0.0, f64::max)
        });
        if best > 0.0 { score(document) / best } else { 0.0 }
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
            let found = keys.touch(&document.key, self.evaluator.now_ms).filter(|_| is_same);
            // A search may look at more cold documents than fit into memory, so they are not cached.
            found.map(|found| read(found.read().get())).ok_or(Stop::Changed)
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

/// Whether other commands run during an attempt.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Attempt {
    BesideOthers,
    Alone,
}

/// The time that decides which keys have expired, in milliseconds since 1970.
#[derive(Clone, Copy)]
enum Clock {
    /// The time must not advance within a transaction or script, or in a command that writes.
    Frozen(u64),
    /// The time advances with each attempt. Otherwise the result could show a key together with a write that
    /// was made after that key had expired.
    Advancing(u64),
}

impl Clock {
    fn read(&mut self) -> u64 {
        match self {
            Self::Frozen(now_ms) => *now_ms,
            Self::Advancing(now_ms) => {
                *now_ms = clock::wall_clock_ms().max(*now_ms);
                *now_ms
            }
        }
    }
}

/// The first state of an attempt: candidates that are valid except for the documents that `watch` has noted.
/// They belong to no single point in time. An attempt that fails leaves this state to the next attempt.
struct Collected<'q> {
    query: &'q Query,
    candidates: Candidates<'q>,
    watch: Arc<Watch>,
    /// How an earlier attempt has ranked the candidates, and the statistics that its scores were based on.
    ranking: Option<(Shortlist, Statistics)>,
}

/// The candidates for each query of a search.
struct Collection<'q, const N: usize> {
    /// The [generation](crate::indexes::Entry::generation) of the index that the numbers refer to.
    generation: u64,
    parts: [Collected<'q>; N],
}

/// The second state of an attempt: what was taken from the index under one lock. This fixes the point in time
/// of the result.
struct Settled {
    now_ms: u64,
    /// The candidates that must be tested against the whole condition: see [`Index::settle`].
    doubtful: RoaringBitmap,
    table: Shared,
    statistics: Statistics,
}

impl Settled {
    /// Tests the candidates for which the index could not decide, and returns the matches.
    fn verify(&self, candidates: Candidates<'_>, query: &Query, evaluator: Evaluator<'_>) -> RoaringBitmap {
        let Candidates { numbers, unchecked } = candidates;
        debug_assert!(self.doubtful.is_subset(&numbers), "settling adds the doubtful documents");
        let tested = if unchecked.is_empty() { &self.doubtful } else { &numbers };
        let tested = self.table.documents(tested.iter()).take_while(|_| evaluator.work.spend(DOCUMENT_STEPS));
        let wrong = tested.filter(|(number, document)| {
            if self.doubtful.contains(*number) {
                !evaluator.matches(&query.condition, document)
            } else {
                !unchecked.iter().all(|part| evaluator.matches(part, document))
            }
        });
        let wrong: RoaringBitmap = wrong.map(|(number, _)| number).collect();
        numbers - wrong
    }
}

impl<'q> Collected<'q> {
    /// Corrects the candidates for the changes that the index has had up to now.
    fn settle(&mut self, index: &Index, now_ms: u64, wanted: usize, budget: &Work<'_>) -> Settled {
        let Candidates { numbers, unchecked } = &mut self.candidates;
        let doubtful = index.settle(numbers, &self.watch, now_ms);
        let are_all_matches = unchecked.is_empty() && doubtful.is_empty() && self.query.nearest.is_none();
        let compares_scores = self.query.scorer == Scorer::Bm25StdNorm;
        let needed = if are_all_matches && !compares_scores { wanted } else { usize::MAX };
        // If the budget is used up, the attempt ends without reading the table.
        let needed = if budget.spend(needed.min(numbers.len() as usize)) { needed } else { 0 };
        Settled {
            now_ms,
            doubtful,
            table: index.table.share(numbers, needed),
            statistics: index.statistics(),
        }
    }

    /// Turns the candidates into matches. [`Self::take_back`] gets them back.
    fn moment<'m>(&mut self, settled: &'m Settled, schema: &'m Schema, work: &'m Work<'m>) -> Moment<'m>
    where
        'q: 'm,
    {
        let evaluator = Evaluator { schema, now_ms: settled.now_ms, work };
        let numbers = settled.verify(std::mem::take(&mut self.candidates), self.query, evaluator);
        let (shortlist, statistics) = match self.ranking.take() {
            Some((shortlist, statistics)) => (Some(shortlist.without(&settled.doubtful)), statistics),
            None => (None, settled.statistics),
        };
        let shortlist = RefCell::new(shortlist);
        Moment {
            evaluator,
            query: self.query,
            table: &settled.table,
            numbers,
            statistics,
            shortlist,
            best_score: OnceCell::new(),
        }
    }

    /// Keeps the matches of an attempt that has failed, as the candidates of the next attempt.
    fn take_back(&mut self, moment: Moment<'_>) {
        self.candidates = Candidates { numbers: moment.numbers, unchecked: Vec::new() };
        self.ranking = moment.shortlist.into_inner().map(|shortlist| (shortlist, moment.statistics));
    }
}

impl Indexes {
    /// Calls `read` with an index, unless the index has been cleared or removed since it had this generation.
    fn read_generation(&self, schema: &Schema, generation: u64, read: impl FnOnce(&Index)) -> Option<()> {
        let state = self.state.read();
        let entry = state.entries.get(&schema.name).filter(|entry| entry.generation == generation)?;
        read(&entry.index);
        Some(())
    }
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
        self.at_one_moment_for_all(schema, [query], wanted, |[moment], call| work(moment, call))
    }

    /// As [`Self::at_one_moment`], with the matches of several queries at the same point in time.
    pub(crate) fn at_one_moment_for_all<R, const N: usize>(
        &mut self,
        schema: &Arc<Schema>,
        queries: [&Query; N],
        wanted: usize,
        mut work: impl FnMut(&[Moment<'_>; N], &mut DataContext<'_, '_>) -> Result<R, Stop>,
    ) -> CommandResult<R> {
        let reply_start = self.call.reply.position();
        let mut clock = if self.origin.is_some() || self.call.data.holds_any() {
            Clock::Frozen(self.call.data.now_ms())
        } else {
            Clock::Advancing(self.call.data.now_ms())
        };
        let mut earlier = None;
        for attempt in [Attempt::BesideOthers, Attempt::BesideOthers, Attempt::Alone] {
            if attempt == Attempt::Alone {
                self.exclude_others();
            }
            let (mut collection, budget) = self.collect(schema, queries, earlier.take())?;
            let Some(settled) = self.settle(schema, wanted, &mut collection, &mut clock, &budget)? else {
                continue;
            };
            let moments =
                std::array::from_fn(|at| collection.parts[at].moment(&settled[at], schema, &budget));
            budget.check()?;
            let result = work(&moments, self.call);
            budget.check()?;
            // Clearing an index does not mark its documents as replaced, so `work` cannot have noticed that.
            let was_cleared = self.indexes.read_generation(schema, collection.generation, |_| ()).is_none();
            match result {
                Ok(result) if !was_cleared => {
                    // An aggregation may still work on its rows for seconds, but needs no keys for that. A
                    // transaction, a script or a write stays alone until it ends.
                    if attempt == Attempt::Alone && matches!(clock, Clock::Advancing(_)) {
                        self.admit_others();
                    }
                    return Ok(result);
                }
                Err(Stop::Failed(error)) => return Err(error),
                Ok(_) | Err(Stop::Changed) => self.call.reply.truncate_to(reply_start),
            }
            collection.parts.iter_mut().zip(moments).for_each(|(part, moment)| part.take_back(moment));
            earlier = Some(collection);
        }
        Err(RunAgain::DataChanged.into())
    }

    fn exclude_others(&mut self) {
        if let Limit::Apart { before_excluding, .. } = self.limit {
            before_excluding();
        }
        self.call.data.exclude_others();
    }

    fn admit_others(&mut self) {
        self.call.data.admit_others();
        if let Limit::Apart { after_excluding, .. } = self.limit {
            after_excluding();
        }
    }
}

impl<'a> SearchContext<'a, '_, '_> {
    /// Begins an attempt: returns its candidates and its budget. The candidates of the `earlier` attempt are
    /// reused, unless the index has been cleared since.
    fn collect<'q, const N: usize>(
        &mut self,
        schema: &Arc<Schema>,
        queries: [&'q Query; N],
        earlier: Option<Collection<'q, N>>,
    ) -> CommandResult<(Collection<'q, N>, Work<'a>)> {
        // A watch begins before the first candidate is read, so that it misses no change.
        let (watches, generation, bytes, statistics) = self.with_index(schema, |entry| {
            let watches = queries.map(|query| (query, entry.index.watch()));
            (watches, entry.generation, entry.index.memory_bytes(), entry.index.statistics())
        })?;
        let budget = self.budget(bytes);
        if let Some(earlier) = earlier.filter(|earlier| earlier.generation == generation) {
            return Ok((earlier, budget));
        }
        let access =
            |read: &mut dyn FnMut(&Index)| _ = self.indexes.read_generation(schema, generation, read);
        let parts = watches.map(|(query, watch)| {
            let candidates = match statistics.documents {
                0 => Candidates::default(),
                _ => Finder { schema, access: &access, work: &budget }.candidates(&query.condition),
            };
            Collected { query, candidates, watch, ranking: None }
        });
        Ok((Collection { generation, parts }, budget))
    }

    /// Fixes the point in time of an attempt, and corrects its candidates for the changes up to that time.
    /// Returns `None` if the index has been cleared since the candidates were collected.
    fn settle<const N: usize>(
        &mut self,
        schema: &Arc<Schema>,
        wanted: usize,
        collection: &mut Collection<'_, N>,
        clock: &mut Clock,
        budget: &Work<'_>,
    ) -> CommandResult<Option<[Settled; N]>> {
        self.with_index(schema, |entry| {
            entry.check()?;
            if entry.generation != collection.generation {
                return Ok(None);
            }
            // The clock is read under the index's lock, so no write in the index is newer than this time.
            let now_ms = clock.read();
            let parts = collection.parts.each_mut();
            let settled = parts.map(|part| part.settle(&entry.index, now_ms, wanted, budget));
            budget.check().map(|()| Some(settled))
        })?
    }
}
