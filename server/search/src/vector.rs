//! Vectors and their exact distances.

use std::iter::Sum;
use std::ops::{AddAssign, Mul, Sub};

use half::{bf16, f16};
use holdfast_protocol::command_table::arguments::{OptionReader, is};
use holdfast_protocol::command_table::errors::{CommandError, CommandResult};
use holdfast_storage::platform::vectors::with_wide_vectors;
use holdfast_storage::types::prefetch::prefetch_all;
use holdfast_storage::types::relocation::Relocation;

use crate::options::{SearchOptions, unsupported};
use crate::sketch::{QuerySketch, ROUNDING, add_sketch};

const DIMENSIONS_MAX: usize = 32_768;

/// How clients encode a component, little-endian.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Encoding {
    Float32,
    Float64,
    Float16,
    Bfloat16,
    Int8,
    Uint8,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Metric {
    /// The square of the Euclidean distance.
    L2,
    /// 1 minus the inner product.
    InnerProduct,
    /// 1 minus the cosine of the angle.
    Cosine,
}

const ALGORITHMS: [(&str, ()); 2] = [("FLAT", ()), ("HNSW", ())];
const ENCODINGS: [(&str, Encoding); 6] = [
    ("FLOAT32", Encoding::Float32),
    ("FLOAT64", Encoding::Float64),
    ("FLOAT16", Encoding::Float16),
    ("BFLOAT16", Encoding::Bfloat16),
    ("INT8", Encoding::Int8),
    ("UINT8", Encoding::Uint8),
];
const METRICS: [(&str, Metric); 3] =
    [("L2", Metric::L2), ("IP", Metric::InnerProduct), ("COSINE", Metric::Cosine)];

/// One possible value of an option, together with its name in FT.CREATE.
type Named<T> = (&'static str, T);

fn choose<T: Copy>(
    choices: &[Named<T>],
    options: &mut OptionReader<'_>,
    option: &str,
) -> CommandResult<Named<T>> {
    let word = options.value_of(option)?;
    choices
        .iter()
        .copied()
        .find(|(name, _)| is(word, name))
        .ok_or_else(|| unsupported(word, &format!("after {option}")))
}

/// What the vectors of one field have in common.
pub(crate) struct Space {
    /// The name of the algorithm. Only FT.INFO uses it, because every search is exact.
    pub algorithm: &'static str,
    encoding: Named<Encoding>,
    metric: Named<Metric>,
    pub dimensions: usize,
    /// The values of M and EF_CONSTRUCTION. They have no effect, but client libraries read them from FT.INFO
    /// and compare them with their own schema.
    pub hints: [usize; 2],
}

/// A vector. Under the cosine metric it is normalized to length 1, unless all components are 0.
#[derive(PartialEq)]
pub(crate) enum Vector {
    Single(Box<[f32]>),
    Double(Box<[f64]>),
}

impl Space {
    /// Reads what follows VECTOR in FT.CREATE.
    pub fn parse(options: &mut OptionReader<'_>) -> CommandResult<Self> {
        let (algorithm, ()) = choose(&ALGORITHMS, options, "VECTOR")?;
        let mut list = options.list(algorithm)?;
        let mut encoding = None;
        let mut metric = None;
        let mut dimensions = None;
        let mut hints = [16, 200];
        while let Some(word) = list.next_word() {
            match &word.to_ascii_uppercase()[..] {
                b"TYPE" => encoding = Some(choose(&ENCODINGS, &mut list, "TYPE")?),
                b"DISTANCE_METRIC" => metric = Some(choose(&METRICS, &mut list, "DISTANCE_METRIC")?),
                b"DIM" => dimensions = Some(list.count("DIM")?),
                b"M" => hints[0] = list.count("M")?,
                b"EF_CONSTRUCTION" => hints[1] = list.count("EF_CONSTRUCTION")?,
                b"EF_RUNTIME" | b"EPSILON" | b"INITIAL_CAP" | b"BLOCK_SIZE" => _ = list.weight("a hint")?,
                _ => return Err(unsupported(word, "for a vector field")),
            }
        }
        match (encoding, metric, dimensions) {
            (Some(encoding), Some(metric), Some(dimensions @ 1..=DIMENSIONS_MAX)) => {
                Ok(Self { algorithm, encoding, metric, dimensions, hints })
            }
            _ => Err(CommandError::err(format_args!(
                "a vector field needs TYPE, DISTANCE_METRIC, and DIM from 1 to {DIMENSIONS_MAX}"
            ))),
        }
    }

    /// The names of its encoding and its metric.
    pub fn names(&self) -> [&'static str; 2] {
        [self.encoding.0, self.metric.0]
    }

    /// Reads a vector from a hash's field or a query's parameter. The error says what is wrong with it.
    pub fn decode(&self, bytes: &[u8]) -> Result<Vector, String> {
        fn each<const N: usize>(
            space: &Space,
            bytes: &[u8],
            read: impl Fn([u8; N]) -> f64,
        ) -> Result<Vector, String> {
            if bytes.len() == N * space.dimensions {
                space.vector(bytes.as_chunks().0.iter().map(|component| read(*component)).collect())
            } else {
                Err(format!("the vector has {} bytes instead of {}", bytes.len(), N * space.dimensions))
            }
        }
        match self.encoding.1 {
            Encoding::Float32 => each(self, bytes, |bytes| f32::from_le_bytes(bytes).into()),
            Encoding::Float64 => each(self, bytes, f64::from_le_bytes),
            Encoding::Float16 => each(self, bytes, |bytes| f16::from_le_bytes(bytes).into()),
            Encoding::Bfloat16 => each(self, bytes, |bytes| bf16::from_le_bytes(bytes).into()),
            Encoding::Int8 => each(self, bytes, |bytes| i8::from_le_bytes(bytes).into()),
            Encoding::Uint8 => each(self, bytes, |bytes| u8::from_le_bytes(bytes).into()),
        }
    }

    /// Builds a vector from the numbers in a JSON document. The numbers are rounded in the same way as a
    /// client rounds the vector of its query.
    pub fn of_numbers(&self, mut numbers: Vec<f64>) -> Result<Vector, String> {
        if numbers.len() != self.dimensions {
            return Err(format!("the vector has {} numbers instead of {}", numbers.len(), self.dimensions));
        }
        for number in &mut numbers {
            *number = match self.encoding.1 {
                Encoding::Float32 => (*number as f32).into(),
                Encoding::Float64 => *number,
                Encoding::Float16 => f16::from_f64(*number).into(),
                Encoding::Bfloat16 => bf16::from_f64(*number).into(),
                Encoding::Int8 => (*number as i8).into(),
                Encoding::Uint8 => (*number as u8).into(),
            };
        }
        self.vector(numbers)
    }

    fn vector(&self, mut numbers: Vec<f64>) -> Result<Vector, String> {
        let length = numbers.iter().map(|number| number * number).sum::<f64>().sqrt();
        if !length.is_finite() {
            return Err("the vector contains NaN or infinity, or its magnitude is too large".to_owned());
        }
        if self.metric.1 == Metric::Cosine && length > 0.0 {
            numbers.iter_mut().for_each(|number| *number /= length);
        }
        Ok(match self.encoding.1 {
            Encoding::Float64 => Vector::Double(numbers.into()),
            _ => Vector::Single(numbers.iter().map(|number| *number as f32).collect()),
        })
    }

    /// Returns a lower bound on [`Self::distance`].
    #[inline(always)]
    pub fn least_distance(&self, one: &QuerySketch, other: &[u8]) -> f64 {
        let (product, squares) = one.product_max_and_squares(other);
        let least = match self.metric.1 {
            Metric::InnerProduct => 1.0 - product,
            Metric::L2 => (squares - 2.0 * product) * (1.0 - ROUNDING),
            Metric::Cosine => (squares / 2.0 - product) * (1.0 - ROUNDING),
        };
        if least.is_finite() { least } else { f64::NEG_INFINITY }
    }

    /// The distance by the field's metric. It is infinite if it overflows.
    pub fn distance(&self, one: &Vector, other: &Vector) -> f64 {
        let distance = match (one, other) {
            (Vector::Single(one), Vector::Single(other)) => distance(self.metric.1, one, other),
            (Vector::Double(one), Vector::Double(other)) => distance(self.metric.1, one, other),
            _ => unreachable!("the vectors of a field have one encoding"),
        };
        if distance.is_nan() { f64::INFINITY } else { distance }
    }

    /// Converts a distance to a score that is higher for nearer vectors. It is between 0 and 1, except for
    /// inner products of vectors that are longer than 1.
    pub fn similarity(&self, distance: f64) -> f64 {
        match self.metric.1 {
            Metric::L2 => 1.0 / (1.0 + distance),
            Metric::InnerProduct | Metric::Cosine => 1.0 - distance / 2.0,
        }
    }
}

impl Vector {
    /// Moves the components to newly allocated memory.
    pub fn relocate(relocation: &mut Relocation, vector: &mut Self) {
        match vector {
            Self::Single(components) => relocation.slice(components),
            Self::Double(components) => relocation.slice(components),
        }
    }

    fn numbers(&self) -> Vec<f64> {
        match self {
            Self::Single(components) => components.iter().map(|component| f64::from(*component)).collect(),
            Self::Double(components) => components.to_vec(),
        }
    }

    pub fn add_sketch_to(&self, bytes: &mut Vec<u8>) {
        add_sketch(self.numbers(), bytes);
    }

    pub fn query_sketch(&self) -> QuerySketch {
        QuerySketch::of(&self.numbers())
    }

    pub fn prefetch(&self) {
        match self {
            Self::Single(components) => prefetch_all(&**components),
            Self::Double(components) => prefetch_all(&**components),
        }
    }

    pub fn bytes(&self) -> usize {
        match self {
            Self::Single(components) => size_of_val(&**components),
            Self::Double(components) => size_of_val(&**components),
        }
    }
}

trait Component:
    Copy + Default + PartialEq + Into<f64> + Sum + AddAssign + Sub<Output = Self> + Mul<Output = Self>
{
}
impl Component for f32 {}
impl Component for f64 {}

fn distance<T: Component>(metric: Metric, one: &[T], other: &[T]) -> f64 {
    let square = |one: T, other: T| (one - other) * (one - other);
    let is_zero = |vector: &[T]| vector.iter().all(|component| *component == T::default());
    match metric {
        Metric::InnerProduct => 1.0 - sum_of(one, other, T::mul),
        Metric::L2 => sum_of(one, other, square),
        Metric::Cosine if is_zero(one) || is_zero(other) => 1.0,
        // For vectors of length 1, half the squared distance equals 1 minus the inner product. This form is
        // used because rounding cannot make it negative.
        Metric::Cosine => (sum_of(one, other, square) / 2.0).min(2.0),
    }
}

/// Sums `term` over all pairs of components. The order of the additions is fixed, so all machines get the
/// same sum.
fn sum_of<T: Component>(one: &[T], other: &[T], term: impl Fn(T, T) -> T) -> f64 {
    const LANES: usize = 32;
    with_wide_vectors(
        #[inline(always)]
        || {
            let (ones, one_rest) = one.as_chunks::<LANES>();
            let (others, other_rest) = other.as_chunks::<LANES>();
            let mut sums = [T::default(); LANES];
            for (one, other) in ones.iter().zip(others) {
                for lane in 0..LANES {
                    sums[lane] += term(one[lane], other[lane]);
                }
            }
            let rest = one_rest.iter().zip(other_rest).map(|(one, other)| term(*one, *other));
            sums.into_iter().chain(rest).sum::<T>().into()
        },
    )
}

#[cfg(test)]
mod tests {
    use fastrand::Rng;

    use super::*;

    fn space(encoding: Named<Encoding>, metric: Named<Metric>, dimensions: usize) -> Space {
        Space { algorithm: "FLAT", encoding, metric, dimensions, hints: [0; 2] }
    }

    fn sketch(vector: &Vector) -> Vec<u8> {
        let mut bytes = Vec::new();
        vector.add_sketch_to(&mut bytes);
        bytes
    }

    #[test]
    fn no_distance_is_below_what_the_sketches_promise() {
        let mut rng = Rng::with_seed(1);
        for round in 0..20_000 {
            let dimensions = if round % 500 == 0 { DIMENSIONS_MAX } else { rng.usize(1..40) };
            let space = space(rng.choice(ENCODINGS).unwrap(), rng.choice(METRICS).unwrap(), dimensions);
            let mut numbers = || {
                let size = rng.choice([0.0, 1e-170, 1e-42, 1e-20, 1.0, 1.0, -1.0, 100.0, 1e14, 1e25, 1e100]);
                let (size, spread) = (size.unwrap(), rng.choice([0.0, 1e-6, 2.0, 2.0]).unwrap());
                Vec::from_iter((0..dimensions).map(|_| size * (1.0 - spread * rng.f64())))
            };
            let first = numbers();
            let second = if round % 3 == 0 { first.clone() } else { numbers() };
            if let (Ok(one), Ok(other)) = (space.of_numbers(first), space.of_numbers(second)) {
                let least = space.least_distance(&one.query_sketch(), &sketch(&other));
                assert!(least <= space.distance(&one, &other), "round {round}: {least}");
            }
        }
    }

    #[test]
    fn sketches_rule_out_most_vectors_also_if_a_few_components_are_far_larger_than_the_rest() {
        let mut rng = Rng::with_seed(2);
        for (metric, outlier) in METRICS.into_iter().flat_map(|metric| [(metric, 0.0), (metric, -20.0)]) {
            let space = space(ENCODINGS[0], metric, 768);
            let vector = |_| {
                let number = |at| if at % 300 == 7 { outlier } else { rng.f64() - 0.5 };
                space.of_numbers((0..768).map(number).collect()).unwrap()
            };
            let mut vectors = Vec::from_iter((0..300).map(vector));
            let query = vectors.remove(0);
            vectors
                .sort_by(|one, other| space.distance(&query, one).total_cmp(&space.distance(&query, other)));
            let (tenth, own) = (space.distance(&query, &vectors[9]), query.query_sketch());
            let left =
                vectors.iter().filter(|vector| space.least_distance(&own, &sketch(vector)) <= tenth).count();
            assert!((10..50).contains(&left), "{} with {outlier}: {left}", metric.0);
        }
    }
}
