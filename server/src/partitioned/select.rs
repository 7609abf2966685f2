//! Finds members by their rank in the whole set, and counts members. Each master knows only the ranks in its
//! own parts. But the parts are random samples of the set, because members are divided by their hash. So the
//! median of the set is near the median of each part.
//!
//! | the first member wanted | rounds in which all masters are asked |
//! |---|---|
//! | is near an end of the set, or of a range of scores | one: each master shows a few more members than its share |
//! | is far from it | two: each master sends some of its members near that rank; from these the place of the first wanted member is estimated (`estimate.rs`), and reading begins a few members before it |
//!
//! More rounds are needed when an estimate was wrong, for example because many members have the same score,
//! or when the set has changed in the meantime. The result is still exact, because in the last round each
//! master also counts its members before the position where reading begins. Each part returns its members in
//! one answer, so no member is left out or returned twice.

use holdfast_commands::context::CommandResult;
use holdfast_commands::partitioned_set::Directory;
use holdfast_protocol::command_table::CommandError;
use holdfast_protocol::resp::Answer;

use super::ask::{Ask, JointAsk, Masters, number, unexpected};
use super::estimate::{Curve, last_beginning};
use super::joint_parts::{READ_TOGETHER_MAX, sample_indexes, window_size};
use super::merge::{Entry, Merged, Window, merge};
use super::place::Place;
use super::scored::Scored;

/// Maximum number of members in one reply. The members are merged in memory.
pub const ENTRIES_MAX: u64 = 1 << 18;
/// If more members than this lie between the start of reading and the first wanted one, search for a closer
/// start first. Reading this many members costs about as much as another round.
const SKIPPED_MAX: u64 = 500;
/// The most rounds for one command. Two are nearly always enough.
const STEPS_MAX: usize = 64;
/// The initial and the maximum [`Start::reserve`].
const RESERVE: u64 = 50;
const RESERVE_MAX: u64 = 10_000;
/// If a client asks for more members than this, the members in the range are counted first.
const UNCOUNTED_MAX: u64 = 10_000;
/// Number of samples that are taken from each part when masters do not answer for all of their parts at once.
const SAMPLES_OF_PART: usize = 4;

/// A partitioned set, and the masters that have its parts.
pub struct PartitionedSet<'m, M> {
    /// The masters.
    pub masters: &'m M,
    /// Where the parts are.
    pub directory: Directory,
}

/// The members between two places, and the direction in which they are read.
#[derive(Clone, Debug)]
pub struct Span {
    /// The lowest place, in the form that HF.PART takes.
    pub low: Vec<u8>,
    /// The highest place.
    pub high: Vec<u8>,
    /// Whether the highest members are read first.
    pub down: bool,
}

impl Span {
    /// The members between these places.
    pub fn new((low, high): (Place<'_>, Place<'_>), down: bool) -> Self {
        Self { low: low.to_word(), high: high.to_word(), down }
    }

    /// The whole set.
    pub fn all(down: bool) -> Self {
        Self::new((Place::First, Place::Last), down)
    }

    /// The rest of the span, starting at `member`.
    fn rest(mut self, Scored { member, score }: Scored<'_>) -> Self {
        if self.down {
            self.high = Place::After(score, member).to_word()
        } else {
            self.low = Place::Before(score, member).to_word()
        }
        self
    }

    /// The arguments of HF.PART.
    fn args(&self) -> [Vec<u8>; 3] {
        let direction = if self.down { "DOWN" } else { "UP" };
        [self.low.clone(), self.high.clone(), direction.into()]
    }
}

/// Where to begin to read.
#[derive(Clone, Debug)]
struct Start {
    span: Span,
    /// Estimated number of members between the beginning of the span and the first wanted one.
    skip: u64,
    /// Upper bound of `skip`.
    skip_max: u64,
    /// Number of members of the whole set before the first wanted one, once it is known.
    position: Option<u64>,
    /// A safety margin, in members, for concurrent changes to the set. The margin is 0 until an estimate was
    /// wrong. From then on, estimates do not use scores.
    reserve: u64,
}

impl Start {
    /// Whether this start is close enough to the first wanted member to read from it.
    fn is_close(&self) -> bool {
        self.skip_max <= SKIPPED_MAX + 2 * self.reserve
    }

    /// The safety margin to use after another estimate has turned out to be wrong.
    fn larger_reserve(&self) -> u64 {
        (2 * self.reserve + RESERVE).min(RESERVE_MAX)
    }

    /// How many members of the span to skip, given that `outside` members come before the span. `None` if the
    /// first wanted member comes before the span.
    fn left(&self, outside: u64) -> Option<u64> {
        self.position.map_or(Some(self.skip), |position| position.checked_sub(outside))
    }

    /// Turns the answers of masters or parts into the next step. The inner error has the indexes of the
    /// answers with too few members.
    fn finish(&self, answers: &[Answer], count: u64) -> CommandResult<Result<Step, Vec<usize>>> {
        let windows = answers.iter().map(Window::read).collect::<CommandResult<Vec<_>>>()?;
        let Some(left) = self.left(windows.iter().map(|window| window.outside).sum()) else {
            return Ok(Ok(Step::TooFar));
        };
        Ok(match merge(&windows, left, count, self.span.down) {
            Merged::Complete(entries) => Ok(Step::Found(entries)),
            // The estimate was wrong. The next round uses the exact number of members to skip, which is known
            // now.
            Merged::TooShort(_) if left > self.skip_max => {
                let reserve = self.larger_reserve();
                Ok(Step::Closer(Self { skip: left, skip_max: left, reserve, ..self.clone() }))
            }
            Merged::TooShort(short) => Err(short),
        })
    }
}

/// The result of a round of questions.
enum Step {
    /// The wanted members.
    Found(Vec<Entry>),
    /// A start that is closer to the first wanted member.
    Closer(Start),
    /// Reading began after the first wanted member.
    TooFar,
}

impl<M: Masters> PartitionedSet<'_, M> {
    /// A command for a part. `name` goes before the key, `arguments` after it.
    pub fn ask(&self, part: usize, name: &[&str], arguments: &[Vec<u8>], may_repeat: bool) -> Ask {
        let mut args: Vec<Vec<u8>> = name.iter().map(|word| word.as_bytes().to_vec()).collect();
        args.push(self.directory.part_key(part));
        args.extend_from_slice(arguments);
        Ask { slot: self.directory.slot(part), args, may_repeat, may_run_late: true }
    }

    /// Sends the same command to all parts.
    ///
    /// # Errors
    /// The first error of a part.
    pub async fn ask_parts(
        &self,
        name: &[&str],
        arguments: &[Vec<u8>],
        may_repeat: bool,
    ) -> CommandResult<Vec<Answer>> {
        let parts = 0..self.directory.parts;
        self.masters.ask_all(parts.map(|part| self.ask(part, name, arguments, may_repeat)).collect()).await
    }

    /// Asks each master once for all parts that it has; see [`Masters::ask_jointly`].
    async fn ask_jointly(&self, name: &str, arguments: &[Vec<u8>]) -> Option<Vec<Answer>> {
        let mut args = vec![b"HF.PART".to_vec(), name.into()];
        args.extend_from_slice(arguments);
        self.masters.ask_jointly(JointAsk { args, parts: self.directory.part_keys() }).await
    }

    /// The number of members between two places.
    ///
    /// # Errors
    /// The error of a part.
    pub async fn count(&self, span: &Span) -> CommandResult<u64> {
        let places = [span.low.clone(), span.high.clone()];
        if let Some(answers) = self.ask_jointly("COUNT", &places).await {
            return answers.iter().map(number).sum();
        }
        let mut count = 0;
        for answer in self.ask_parts(&["HF.PART", "RANKS"], &places, true).await? {
            let Answer::Array(numbers) = answer else { return Err(unexpected()) };
            let [_, low, high] = &numbers[..] else { return Err(unexpected()) };
            count += number(high)?.saturating_sub(number(low)?);
        }
        Ok(count)
    }

    /// The members of the span in the order of reading: leaves out `skip` of them, and returns the next
    /// `count`.
    ///
    /// # Errors
    /// The error of a part, and when more than [`ENTRIES_MAX`] members would be returned.
    pub async fn select(&self, span: Span, skip: u64, count: u64) -> CommandResult<Vec<Entry>> {
        // `expected` only determines how many members each master should show. So members that are added
        // after the count do no harm.
        let mut expected = count;
        if count > UNCOUNTED_MAX {
            expected = count.min(self.count(&span).await?.saturating_sub(skip));
        }
        if expected > ENTRIES_MAX {
            return Err(CommandError::Text(
                format!(
                    "ERR a partitioned sorted set returns at most {ENTRIES_MAX} members at once: ask for fewer, or use ZSCAN"
                )
                .into(),
            ));
        }
        if expected == 0 {
            return Ok(Vec::new());
        }
        let first = Start { span, skip, skip_max: skip, position: None, reserve: 0 };
        let mut start = first.clone();
        for _ in 0..STEPS_MAX {
            let step = if start.is_close() {
                self.read(&start, expected, count).await?
            } else {
                self.approach(&start, expected, count).await?
            };
            match step {
                Step::Found(entries) => return Ok(entries),
                Step::Closer(closer) => start = closer,
                Step::TooFar => start = Start { reserve: start.larger_reserve(), ..first.clone() },
            }
        }
        Err(CommandError::Text("ERR the set changes faster than it can be read: try again".into()))
    }

    /// Looks for a position that is closer to the first wanted member, but still before that member. If the
    /// position is close enough, reads from there.
    async fn approach(&self, start: &Start, expected: u64, count: u64) -> CommandResult<Step> {
        let share = start.skip / self.directory.parts as u64;
        let [low, high, direction] = start.span.args();
        let (answers, indexes) =
            match self.ask_jointly("SAMPLES", &[low, high, direction, share.to_string().into()]).await {
                Some(answers) => (answers, Vec::new()),
                None => self.samples_of_parts(&start.span, share).await?,
            };
        let curves = Curve::read_all(&answers, &indexes)?;
        let outside = curves.iter().map(|curve| curve.outside).sum();
        let Some(left) = start.left(outside) else { return Ok(Step::TooFar) };
        if left >= curves.iter().map(|curve| curve.inside).sum::<u64>() {
            return Ok(Step::Found(Vec::new()));
        }
        let position = outside + left;
        // The answers show exactly how many members have to be skipped.
        let mut start = Start { skip: left, skip_max: left, position: Some(position), ..start.clone() };
        if start.is_close() {
            return self.read(&start, expected, count).await;
        }
        loop {
            let latest = position - start.reserve;
            let Some(found) = last_beginning(&curves, latest, start.span.down, start.reserve == 0) else {
                // All samples come after the wanted member. The next round asks for samples at half the
                // distance.
                return Ok(Step::Closer(Start { skip: left / 2, ..start }));
            };
            let skip = (position as f64 - found.expected).max(0.0);
            let closer = Start {
                span: start.span.clone().rest(found.place),
                skip: skip as u64,
                skip_max: (skip + found.margin).ceil() as u64,
                ..start
            };
            if !closer.is_close() {
                return Ok(Step::Closer(closer));
            }
            match self.read(&closer, expected, count).await? {
                Step::TooFar if start.reserve == 0 => start.reserve = start.larger_reserve(),
                step => return Ok(step),
            }
        }
    }

    /// Gets samples from each part, for masters that do not answer for all of their parts at once. Also
    /// returns the indexes of the samples within each part; there is one answer for each part and index.
    async fn samples_of_parts(&self, span: &Span, share: u64) -> CommandResult<(Vec<Answer>, Vec<u64>)> {
        let indexes: Vec<u64> =
            sample_indexes(share as usize, SAMPLES_OF_PART).map(|index| index as u64).collect();
        let parts = 0..self.directory.parts;
        let asks = parts.flat_map(|part| indexes.iter().map(move |index| self.window(part, span, *index, 1)));
        Ok((self.masters.ask_all(asks.collect()).await?, indexes))
    }

    /// Reads from the start of the span. About `expected` members exist there, and at most `count` are
    /// wanted.
    async fn read(&self, start: &Start, expected: u64, count: u64) -> CommandResult<Step> {
        let span = &start.span;
        let parts = self.directory.parts;
        let wanted = (start.skip_max + start.reserve + expected) as usize;
        let mut is_long = wanted > READ_TOGETHER_MAX;
        if !is_long {
            let [low, high, direction] = span.args();
            let [wanted, parts] = [wanted, parts].map(|number| number.to_string().into_bytes());
            let answers = self.ask_jointly("FIRST", &[low, high, direction, wanted, parts]).await;
            if let Some(answers) = answers {
                if let Ok(step) = start.finish(&answers, count)? {
                    return Ok(step);
                }
                is_long = true;
            }
        }
        if is_long {
            self.masters.begin_long_read().await?;
        }
        // There are many members, or they are long. Parts answer one after the other, so that the masters can
        // serve other clients in between.
        let mut limits = vec![window_size(wanted, 1, parts) as u64; parts];
        let asks = limits.iter().enumerate().map(|(part, limit)| self.window(part, span, 0, *limit));
        let mut answers = self.masters.ask_all(asks.collect()).await?;
        loop {
            let short = match start.finish(&answers, count)? {
                Ok(step) => return Ok(step),
                Err(short) => short,
            };
            short.iter().for_each(|part| limits[*part] *= 4);
            let asks = short.iter().map(|part| self.window(*part, span, 0, limits[*part])).collect();
            for (part, answer) in short.iter().zip(self.masters.ask_all(asks).await?) {
                answers[*part] = answer;
            }
        }
    }

    fn window(&self, part: usize, span: &Span, skip: u64, limit: u64) -> Ask {
        let [low, high, direction] = span.args();
        let arguments = [low, high, direction, skip.to_string().into(), limit.to_string().into()];
        self.ask(part, &["HF.PART", "RANGE"], &arguments, true)
    }
}
