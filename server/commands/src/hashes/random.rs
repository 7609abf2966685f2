//! HRANDFIELD: random fields of a hash.

use foldhash::{HashSet, HashSetExt};
use holdfast_protocol::command_table::arguments::is;
use holdfast_protocol::command_table::errors::CommandError;
use holdfast_protocol::resp::ReplyWriter;
use holdfast_storage::types::LiveHash;

use crate::context::{CommandResult, DataContext, TypedValues};
use crate::sampling::{SampleSize, distinct_indexes, sample_size};

/// `HRANDFIELD key [count [WITHVALUES]]`
pub fn hrandfield(context: &mut DataContext<'_, '_>) -> CommandResult {
    let DataContext { arguments, data, reply, rng, .. } = context;
    let key = arguments[1];
    let Some(&count) = arguments.get(2) else {
        reply.bulk_or_null(data.hash(key)?.map(|hash| hash.random(rng).0));
        return Ok(());
    };
    let size = sample_size(count)?;
    let with_values = match &arguments[3..] {
        [] => false,
        [word] if is(word, "WITHVALUES") => true,
        _ => return Err(CommandError::Syntax),
    };
    if with_values && size.count > usize::MAX / 4 {
        return Err(CommandError::OutOfRange);
    }
    let Some(hash) = data.hash(key)?.filter(|_| size.count > 0) else {
        reply.array(0);
        return Ok(());
    };
    let mut pairs = Pairs { reply, with_values };
    if size.may_repeat {
        pairs.begin(size.count);
        // Nearly all fields may have expired, so collect the live ones once instead of sampling repeatedly.
        let live: Option<Vec<_>> = hash.has_expired().then(|| hash.iter().collect());
        for _ in 0..size.count {
            pairs.push(match &live {
                Some(live) => live[rng.usize(..live.len())],
                None => hash.random(rng),
            });
        }
    } else {
        distinct(hash, size, rng, &mut pairs);
    }
    Ok(())
}

/// Chooses distinct fields, uniformly at random.
fn distinct(hash: LiveHash<'_>, size: SampleSize, rng: &mut fastrand::Rng, pairs: &mut Pairs<'_, '_>) {
    let length = hash.len();
    let count = size.count.min(length);
    pairs.begin(count);
    if count == length {
        hash.iter().for_each(|pair| pairs.push(pair));
    } else if count > length / 3 || hash.has_expired() {
        let all: Vec<_> = hash.iter().collect();
        distinct_indexes(length, count, rng).into_iter().for_each(|index| pairs.push(all[index]));
    } else {
        // At most a third of the fields are wanted, so a random draw rarely repeats a field.
        let mut seen = HashSet::with_capacity(count);
        while seen.len() < count {
            let (field, value) = hash.random(rng);
            if seen.insert(field) {
                pairs.push((field, value));
            }
        }
    }
}

/// Writes fields, or fields with their values, for the client's protocol: one array of both in RESP2, an
/// array of pairs in RESP3.
struct Pairs<'r, 'w> {
    reply: &'r mut ReplyWriter<'w>,
    with_values: bool,
}

impl Pairs<'_, '_> {
    fn begin(&mut self, count: usize) {
        let flat = self.with_values && !self.reply.is_resp3();
        self.reply.array(if flat { count * 2 } else { count });
    }

    fn push(&mut self, (field, value): (&[u8], &[u8])) {
        if self.with_values && self.reply.is_resp3() {
            self.reply.array(2);
        }
        self.reply.bulk(field);
        if self.with_values {
            self.reply.bulk(value);
        }
    }
}
