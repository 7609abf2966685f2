//! Requests as bytes. A run of `#` in an argument is a placeholder for a number, which is written with
//! leading zeros.

use holdfast_harness::client::encode;

/// A request with placeholders for a number.
pub struct Template {
    bytes: Vec<u8>,
    placeholders: Vec<(usize, usize)>,
}

impl Template {
    /// The template of the command with these arguments.
    pub fn of<W: AsRef<[u8]>>(args: &[W]) -> Self {
        let bytes = encode(args);
        let mut placeholders: Vec<(usize, usize)> = Vec::new();
        for (at, _) in bytes.iter().enumerate().filter(|&(_, &byte)| byte == b'#') {
            match placeholders.last_mut() {
                Some((start, width)) if *start + *width == at => *width += 1,
                _ => placeholders.push((at, 1)),
            }
        }
        Self { bytes, placeholders }
    }

    /// Appends the request with this number in all placeholders. A placeholder that is too narrow gets the
    /// last digits.
    pub fn write(&self, out: &mut Vec<u8>, number: u64) {
        let start = out.len();
        out.extend_from_slice(&self.bytes);
        for &(at, width) in &self.placeholders {
            let mut rest = number;
            for digit in out[start + at..start + at + width].iter_mut().rev() {
                *digit = b'0' + (rest % 10) as u8;
                rest /= 10;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_number_replaces_every_placeholder() {
        let mut out = Vec::new();
        Template::of(&["SET", "key:####", "v#"]).write(&mut out, 345);
        assert_eq!(String::from_utf8(out).unwrap(), "*3\r\n$3\r\nSET\r\n$8\r\nkey:0345\r\n$2\r\nv5\r\n");
    }
}
