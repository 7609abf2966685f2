//! Formats a script's numbers as text. Scripts compare and store these texts, so they must match Redis's.

use holdfast_storage::number::format_f64;
use smallvec::SmallVec;

/// Formats a number as a command argument: the shortest text that parses back to the same number.
pub fn argument(number: f64) -> SmallVec<[u8; 32]> {
    // Unlike in a reply, zero has no sign here, and NaN has one.
    if number.is_nan() && number.is_sign_negative() {
        return SmallVec::from_slice(b"-nan");
    }
    SmallVec::from_slice(&format_f64(if number == 0.0 { 0.0 } else { number }))
}

/// Formats `number` with at most `digits` significant digits, as C's `%.{digits}g`.
pub fn general(number: f64, digits: usize) -> String {
    if !number.is_finite() || number == 0.0 {
        let sign = if number.is_sign_negative() { "-" } else { "" };
        let name = if number.is_nan() {
            "nan"
        } else if number == 0.0 {
            "0"
        } else {
            "inf"
        };
        return format!("{sign}{name}");
    }
    let scientific = format!("{:.*e}", digits - 1, number);
    let (mantissa, exponent) = scientific.split_once('e').expect("scientific notation has an exponent");
    let exponent: i32 = exponent.parse().expect("the exponent is an integer");
    if exponent < -4 || exponent >= digits as i32 {
        let sign = if exponent < 0 { '-' } else { '+' };
        return format!("{}e{sign}{:02}", without_zeros(mantissa), exponent.abs());
    }
    without_zeros(&format!("{:.*}", (digits as i32 - 1 - exponent) as usize, number)).to_owned()
}

fn without_zeros(text: &str) -> &str {
    if text.contains('.') { text.trim_end_matches('0').trim_end_matches('.') } else { text }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn doubles_read_as_c_prints_them() {
        for (number, digits, text) in [
            (0.1, 17, "0.10000000000000001"),
            (0.1, 14, "0.1"),
            (3.0, 17, "3"),
            (-2.5, 17, "-2.5"),
            (1e20, 14, "1e+20"),
            (1e-7, 14, "1e-07"),
            (123_456_789_012_345_680.0, 17, "1.2345678901234568e+17"),
            (12_345_678_901_234_568.0, 17, "12345678901234568"),
            (0.0001, 14, "0.0001"),
            (0.0, 14, "0"),
            (f64::INFINITY, 17, "inf"),
        ] {
            assert_eq!(general(number, digits), text);
        }
    }
}
