//! Templates of commands and options that Redis 7.0 does not support, each marked with the peer that supports
//! it. [`holdfast_test_support::command_generator`] explains the letters.

use holdfast_test_support::templates;

use crate::peers::Family;

const BOTH: &[Family] = &[Family::Valkey, Family::Redis];
const VALKEY: &[Family] = &[Family::Valkey];
const REDIS: &[Family] = &[Family::Redis];

/// The peers that have a form, and its template.
type Form = (&'static [Family], &'static str);

const STRINGS: &[Form] = &[
    (BOTH, "SET t v IFEQ v [GET] [EX 100000]"),
    (REDIS, "SET t v IFNE v [GET]"),
    (VALKEY, "DELIFEQ t v"),
    (REDIS, "DELEX t [IFEQ|IFNE v]"),
    (REDIS, "DIGEST t"),
    (BOTH, "MSETEX 2 t v t v [NX|XX] [EX|PX 100000|5000000]"),
    (REDIS, "INCREX t [BYINT i] [EX 100000]"),
];

/// The times are absolute and far away, so that all servers answer with the same ones.
const HASHES: &[Form] = &[
    (BOTH, "HEXPIREAT h 4000000000|4100000000|1 [NX|XX|GT|LT] FIELDS #e"),
    (BOTH, "HPEXPIREAT h 4000000000000|4200000000000 [NX|XX|GT|LT] FIELDS #e"),
    (BOTH, "HEXPIRE h 0 FIELDS #e"),
    (BOTH, "HPEXPIRE h 0 FIELDS #e"),
    (BOTH, "HEXPIRETIME h FIELDS #e"),
    (BOTH, "HPEXPIRETIME h FIELDS #e"),
    (BOTH, "HTTL h FIELDS 1 none"),
    (BOTH, "HPTTL h FIELDS 1 none"),
    (BOTH, "HPERSIST h FIELDS #e"),
    (BOTH, "HGETDEL h FIELDS #e"),
    (BOTH, "HGETEX h [EXAT 4000000000] FIELDS #e"),
    (BOTH, "HGETEX h PERSIST FIELDS #e"),
    (BOTH, "HSETEX h [FNX|FXX] [EXAT 4100000000] FIELDS 2 e v e v"),
    (BOTH, "HSETEX h KEEPTTL FIELDS 1 e v"),
    (BOTH, "HSCAN h 0 [MATCH g] COUNT 100000 NOVALUES"),
];

const BITS: &[Form] = &[(VALKEY, "BITCOUNT t i"), (REDIS, "BITOP DIFF|DIFF1|ANDOR|ONE t t+")];

const SORTED_SETS: &[Form] = &[
    (VALKEY, "ZSCAN z 0 COUNT 100000 [MATCH g] NOSCORES"),
    (REDIS, "ZUNION|ZINTER #z [WEIGHTS f*] AGGREGATE COUNT [WITHSCORES]"),
    (REDIS, "ZUNIONSTORE|ZINTERSTORE z #z [WEIGHTS f*] AGGREGATE COUNT"),
];

const GEO_POSITIONS: &[Form] = &[
    (VALKEY, "GEOSEARCH g0|g1|g2 BYPOLYGON 3 X Y X Y X Y ASC|DESC [COUNT n] [WITHCOORD] [WITHHASH]"),
    (VALKEY, "GEOSEARCHSTORE g3 g0|g1|g2 BYPOLYGON 4 X Y X Y X Y X Y"),
];

/// `XADD … IDMP` is missing: it needs the ID `*`, which each server takes from its own clock. CLAIM takes
/// only released entries here, because the servers would disagree about a short idle time.
const STREAMS: &[Form] = &[
    (BOTH, "XREAD [COUNT n] STREAMS y y r +|$"),
    (REDIS, "XNACK y g1|g2 SILENT|FAIL|FATAL IDS #o [RETRYCOUNT n] [FORCE]"),
    (REDIS, "XREADGROUP GROUP g1|g2 k1|k2 [COUNT n] CLAIM 100000000 STREAMS y >"),
    (REDIS, "XCFGSET y IDMP-DURATION 1000|86400|0 [IDMP-MAXSIZE n]"),
    (REDIS, "XIDMPRECORD y p1|p2 i1|i2|i3 o"),
    (REDIS, "XDELEX y [KEEPREF|DELREF|ACKED] IDS #o"),
    (REDIS, "XACKDEL y g1|g2 [KEEPREF|DELREF|ACKED] IDS #o"),
    (REDIS, "XTRIM y MINID o KEEPREF|DELREF|ACKED"),
];

/// The forms that go with each list of older templates.
const FORMS: &[(&[&str], &[Form])] = &[
    (templates::STRINGS, STRINGS),
    (templates::BITS, BITS),
    (templates::SORTED_SETS, SORTED_SETS),
    (templates::GEO_POSITIONS, GEO_POSITIONS),
    (templates::HASHES, HASHES),
    (templates::STREAMS, STREAMS),
];

/// These templates, and the newer forms of their data type that this peer has.
pub fn with_forms_of(peer: Option<Family>, older: &[&'static str]) -> Vec<&'static str> {
    let forms = FORMS.iter().filter(|(beside, _)| *beside == older).flat_map(|(_, forms)| *forms);
    let known = forms.filter(|(peers, _)| peer.is_some_and(|peer| peers.contains(&peer)));
    older.iter().copied().chain(known.map(|(_, template)| *template)).collect()
}
