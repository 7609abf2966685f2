//! A sketch is a compressed vector with one byte per component, plus a bound on the error of the compression.
//! The speed of a scan is limited by memory access. So a scan reads the sketches, and reads only those few
//! full vectors that the sketches cannot rule out. The result is still exact.
//!
//! The idea is that of the VA-file (Weber, Schek and Blott, 1998).

use holdfast_storage::platform::vectors::sum_of_products;

/// The number of largest components that are kept as floats. Many models make a few components far larger
/// than the rest, which would leave hardly any precision for the rest.
const OUTLIERS: usize = 4;
/// The size of a sketch's header. The header has four bytes for each of the [`Measures`], followed by the
/// values of the [`OUTLIERS`] largest components, and then by their positions.
const HEAD_BYTES: usize = 4 * (3 + 2 * OUTLIERS);
/// An upper bound on the relative rounding error of a distance or product that is summed in 32-bit floats.
pub(crate) const ROUNDING: f64 = 1e-4;
/// An upper bound on the error that the underflow of floats causes.
const UNDERFLOW: f64 = 1e-25;
/// The greatest Euclidean length of a vector for which the error bounds hold. Inner products of longer
/// vectors may overflow.
const LENGTH_MAX: f64 = 1e15;

/// The sketch of a query's vector, with two bytes for each component.
pub(crate) struct QuerySketch(Measures, Box<[i16]>);

struct Measures {
    /// The value that one unit of a sketch's component represents.
    scale: f64,
    /// The length of the vector.
    length: f64,
    /// The distance between the vector and its sketch.
    error: f64,
}

fn length_of(numbers: impl Iterator<Item = f64>) -> f64 {
    numbers.map(|number| number * number).sum::<f64>().sqrt()
}

/// Scales and rounds `numbers` to integers of at most `most`. The numbers are part of a vector whose length
/// is `length`.
fn round(numbers: &[f64], most: i16, length: f64) -> (Measures, Vec<i16>) {
    let most = f64::from(most);
    let scale =
        f64::from((numbers.iter().fold(0.0, |largest, number| number.abs().max(largest)) / most) as f32);
    let integer = |number: &f64| (number / scale + 0.5_f64.copysign(*number)).clamp(-most, most) as i16;
    let integers = Vec::from_iter(numbers.iter().map(integer));
    let error = length_of(
        numbers.iter().zip(&integers).map(|(number, integer)| number - scale * f64::from(*integer)),
    );
    (Measures { scale, length, error: if length > LENGTH_MAX { f64::INFINITY } else { error } }, integers)
}

/// Appends a sketch: [`HEAD_BYTES`], and then the components.
pub(crate) fn add_sketch(mut numbers: Vec<f64>, bytes: &mut Vec<u8>) {
    let length = length_of(numbers.iter().copied());
    let outliers = [(); OUTLIERS].map(|()| {
        let largest = numbers.iter().enumerate().max_by_key(|(_, number)| number.abs().to_bits());
        let (position, _) = largest.expect("a vector has a component");
        (position as u32, std::mem::take(&mut numbers[position]))
    });
    let (Measures { scale, error, .. }, integers) = round(&numbers, i8::MAX.into(), length);
    let floats = [scale, length, error].into_iter().chain(outliers.map(|(_, value)| value));
    let floats = floats.flat_map(|number| (number as f32).to_ne_bytes());
    let positions = outliers.iter().flat_map(|(position, _)| position.to_ne_bytes());
    bytes.reserve(HEAD_BYTES + integers.len());
    bytes.extend(floats.chain(positions));
    bytes.extend(integers.iter().map(|integer| *integer as u8));
}

impl QuerySketch {
    pub fn of(numbers: &[f64]) -> Self {
        // The sum of all products has to fit into 32 bits.
        let most = i16::try_from(i32::MAX as usize / i8::MAX as usize / numbers.len()).unwrap_or(i16::MAX);
        let (measures, integers) = round(numbers, most, length_of(numbers.iter().copied()));
        Self(measures, integers.into())
    }

    /// The size in bytes of the sketch of a document's vector that this query can be compared with.
    pub fn other_bytes(&self) -> usize {
        HEAD_BYTES + self.1.len()
    }

    /// Returns an upper bound on the inner product of the two vectors, and the sum of their squared lengths.
    /// The bound is infinite or NaN if no bound is known.
    #[inline(always)]
    pub fn product_max_and_squares(&self, other: &[u8]) -> (f64, f64) {
        let Self(own, integers) = self;
        let (head, bytes) = other.split_first_chunk::<HEAD_BYTES>().expect("it has a head");
        let word = |at: usize| u32::from_ne_bytes(head.as_chunks().0[at]);
        let float = |at: usize| f64::from(f32::from_bits(word(at)));
        let other = Measures { scale: float(0), length: float(1), error: float(2) };
        let sum = sum_of_products(integers, bytes);
        let of_outlier = |at: usize| f64::from(integers[word(3 + OUTLIERS + at) as usize]) * float(3 + at);
        let product = own.scale * (other.scale * f64::from(sum) + (0..OUTLIERS).map(of_outlier).sum::<f64>());
        // An upper bound on the error of the inner product, which follows from the Cauchy-Schwarz inequality.
        let lost = (own.length + own.error) * other.error + own.error * other.length;
        let rounded = ROUNDING * (own.length + own.error) * other.length + UNDERFLOW;
        (product + lost + rounded, own.length * own.length + other.length * other.length)
    }
}
