//! Estimates the memory of an index from a sample of the keys, before the index is built.
//!
//! The estimate errs on the low side, because an index that fits must not be refused. If an index is accepted
//! although it does not fit, its build stops when the memory is used up.

use holdfast_commands::context::DataContext;

use crate::document::Document;
use crate::index::{Index, Vocabulary};
use crate::indexes::ALWAYS_LISTED_BYTES;
use crate::schema::Schema;

const SAMPLES: usize = 256;
/// The sample is also limited by size, because some keys have megabytes of text.
const SAMPLED_BYTES_MAX: usize = 16 << 20;
/// The part of the extrapolated size that is taken as certain.
const CERTAIN_PART: f64 = 0.9;

/// A number of bytes that the index is very likely to take at least, if that is more than `free_bytes`.
pub(crate) fn excessive_bytes(
    call: &mut DataContext<'_, '_>,
    schema: &Schema,
    free_bytes: u64,
) -> Option<u64> {
    if least_bytes(call, schema, SAMPLES) <= free_bytes {
        return None;
    }
    // A small sample often misses that texts repeat. If each text occurs twice, a sample of this size is
    // expected to contain more than a hundred pairs of equal texts.
    let samples = SAMPLES.max(16 * (call.data.key_count() as f64).sqrt() as usize);
    Some(least_bytes(call, schema, samples)).filter(|bytes| *bytes > free_bytes)
}

fn least_bytes(
    DataContext { data, rng, .. }: &mut DataContext<'_, '_>,
    schema: &Schema,
    samples: usize,
) -> u64 {
    let mut sample = Index::default();
    let mut drawn = foldhash::HashSet::<Box<[u8]>>::default();
    // For each distinct key of the sample, the memory of its document. That is 0 if it is not in the index.
    let mut sizes = Vec::new();
    for _ in 0..samples {
        let Some(id) = data.slot_of_random_key(rng) else { break };
        data.visit(id, |keys| {
            let Some(key) = keys.random_key(rng, data.now_ms()).filter(|key| drawn.insert((*key).into()))
            else {
                return;
            };
            let value = keys.find(key, 0).filter(|_| schema.covers(key)).map(|found| found.read());
            let document = value.and_then(|value| Document::read(schema, key, value.get(), None)?.ok());
            sizes.push(document.as_ref().map_or(0, Document::memory_bytes) as f64);
            // A large document needs no postings when memory is short.
            sample.put_within(schema, key, document, ALWAYS_LISTED_BYTES);
        });
        if sample.memory_bytes() > SAMPLED_BYTES_MAX {
            break;
        }
    }
    extrapolate(&sample, &sizes, data.key_count() as f64) as u64
}

/// The least memory of an index over `keys` keys, of which `sample` holds those with these `sizes`.
fn extrapolate(sample: &Index, sizes: &[f64], keys: f64) -> f64 {
    let (drawn, total) = (sizes.len() as f64, sizes.iter().sum::<f64>());
    if total == 0.0 {
        return 0.0;
    }
    let keys = keys.max(drawn);
    // Allow for three standard errors, so that one huge key in the sample does not stand for thousands.
    let squares: f64 = sizes.iter().map(|size| (size - total / drawn).powi(2)).sum();
    let luck = 3.0 * (squares * (1.0 - drawn / keys)).sqrt() / total;
    // All memory but that of the distinct terms grows in proportion to the number of keys.
    let term_bytes: usize = sample.vocabularies().map(|vocabulary| vocabulary.bytes).sum();
    let of_keys = (sample.memory_bytes() - term_bytes) as f64 * keys / drawn;
    let of_terms: f64 = sample.vocabularies().map(|it| vocabulary_bytes(&it, drawn, keys)).sum();
    CERTAIN_PART * (1.0 - luck).max(0.0) * (of_keys + of_terms)
}

/// The memory of the distinct terms in `keys` keys, given the terms in `drawn` of these keys. The terms that
/// were seen only once or twice give a lower bound on the terms that were not seen (Chao and Lin, 2012).
fn vocabulary_bytes(vocabulary: &Vocabulary, drawn: f64, keys: f64) -> f64 {
    let (once, twice) = (vocabulary.in_one_document as f64, vocabulary.in_two_documents as f64);
    if once == 0.0 || keys <= drawn {
        return vocabulary.bytes as f64;
    }
    let unseen = once * once / (2.0 * twice + once * drawn / (keys - drawn));
    vocabulary.bytes as f64 * (1.0 + unseen / vocabulary.terms as f64)
}

#[cfg(test)]
mod tests {
    use fastrand::Rng;
    use holdfast_json::{Json, Text};
    use holdfast_storage::types::ValueRef;

    use super::*;

    #[test]
    fn the_estimate_is_below_the_real_size_but_not_far_below() {
        const KEYS: usize = 4000;
        let schema =
            Schema::parse("", &["ON", "JSON", "SCHEMA", "$", "TEXT", "NOSTEM"].map(str::as_bytes)).unwrap();
        // Each case has the number of distinct words, the words of the first key, and the least accuracy.
        for (vocabulary, first_words, accuracy) in
            [(20, 8, 0.7), (3000, 8, 0.7), (u64::MAX, 8, 0.7), (u64::MAX, 20_000, 0.0)]
        {
            let (mut rng, mut index, mut sizes) = (Rng::with_seed(1), Index::default(), Vec::new());
            let mut estimate = 0.0;
            for key in 0..KEYS {
                let words = (0..if key == 0 { first_words } else { 8 }).map(|_| rng.u64(..vocabulary));
                let json = Json::of(&Text::string(&String::from_iter(words.map(|it| format!("w{it} ")))));
                let key = key.to_string().into_bytes();
                let document = Document::read(&schema, &key, ValueRef::Json(&json), None).unwrap().unwrap();
                sizes.push(document.memory_bytes() as f64);
                index.put(&schema, &key, Some(document));
                if sizes.len() == 100 {
                    estimate = extrapolate(&index, &sizes, KEYS as f64);
                }
            }
            let ratio = estimate / index.memory_bytes() as f64;
            assert!((accuracy..1.0).contains(&ratio), "{vocabulary} {first_words}: {ratio}");
        }
    }
}
