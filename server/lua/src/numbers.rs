//! Formats a script's numbers as text. Scripts compare and store these texts, so they must match Redis's.

use std::io::Write;

use holdfast_storage::number::format_f64;
use smallvec::SmallVec;

/// Formats a number as a command argument: the shortest text that parses back to the same number.
pub fn argument(number: f64) -> SmallVec<u8, 32> {
    // In a command argument, unlike in a reply, zero is written without a sign, and a negative NaN is written
    // with one.
    if number.is_nan() && number.is_sign_negative() {
        return SmallVec::from(b"-nan");
    }
    SmallVec::from(&format_f64(if number == 0.0 { 0.0 } else { number })[..])
}

/// Appends a finite `number` with at most `digits` significant digits, from 1 to 15, as C's `%.{digits}g`.
pub fn write_general(number: f64, digits: usize, out: &mut Vec<u8>) {
    if number.is_sign_negative() {
        out.push(b'-');
    }
    let number = number.abs();
    let mut buffer = itoa::Buffer::new();
    if number as u64 as f64 == number && (number as u64) < 10u64.pow(digits as u32) {
        return out.extend_from_slice(buffer.format(number as u64).as_bytes());
    }
    // The shortest representation is much faster to compute than a rounded one. A normal number has 15 exact
    // digits, so if the shortest digits fit into `digits`, they equal the rounded digits.
    let (mut figures, mut exponent) = significant_digits(format_args!("{number:e}"));
    if figures.len() > digits || !number.is_normal() {
        (figures, exponent) = significant_digits(format_args!("{number:.*e}", digits - 1));
    }
    let is_scientific = exponent < -4 || exponent >= digits as i32;
    let whole = if is_scientific { 1 } else { exponent + 1 };
    let figure = |place: i32| {
        usize::try_from(place).ok().and_then(|place| figures.get(place)).map_or(b'0', |figure| *figure)
    };
    out.extend((whole.min(1) - 1..whole).map(figure));
    if whole < figures.len() as i32 {
        out.push(b'.');
        out.extend((whole..figures.len() as i32).map(figure));
    }
    if is_scientific {
        write!(out, "e{exponent:+03}").expect("a vector takes everything");
    }
}

/// The digits of a number in Rust's scientific notation, without trailing zeros, and its exponent.
fn significant_digits(scientific: std::fmt::Arguments<'_>) -> (SmallVec<u8, 32>, i32) {
    let mut buffer = [0; 32];
    let mut rest = &mut buffer[..];
    rest.write_fmt(scientific).expect("17 digits and an exponent fit");
    let length = 32 - rest.len();
    let text = std::str::from_utf8(&buffer[..length]).expect("a number is ASCII");
    let (mantissa, exponent) = text.split_once('e').expect("scientific notation has an exponent");
    let figures = mantissa.trim_end_matches(['0', '.']).bytes().filter(u8::is_ascii_digit).collect();
    (figures, exponent.parse().expect("the exponent is an integer"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn doubles_read_as_c_prints_them() {
        let mut rng = fastrand::Rng::with_seed(1);
        let usual = [
            0.0,
            -0.0,
            0.1,
            0.25,
            2.5,
            1e-4,
            1e-5,
            99.95,
            1e14,
            1e15,
            999_999.999_999_999_9,
            5e-324,
            f64::MAX,
        ];
        let random = (0..3000).map(|round| match round % 3 {
            0 => f64::from_bits(rng.u64(..)),
            1 => f64::from(rng.i32(..) >> rng.u8(..32)) / 10f64.powi(rng.i32(0..12)),
            _ => (rng.i64(..) >> rng.u8(..64)) as f64,
        });
        // Lua's `string.format` calls the C library.
        let lua = mlua::Lua::new();
        let format: mlua::Function = lua.load("return string.format").eval().unwrap();
        for number in usual.into_iter().chain(random).filter(|number| number.is_finite()) {
            for digits in 1..=15 {
                let mut text = Vec::new();
                write_general(number, digits, &mut text);
                let expected: String = format.call((format!("%.{digits}g"), number)).unwrap();
                assert_eq!(String::from_utf8(text).unwrap(), expected, "{number:e}, {digits} digits");
            }
        }
    }
}
