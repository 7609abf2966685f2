//! Reads from a certificate when it ends, so that an operator sees it before clients do. Only as much of
//! X.509 as that needs.

/// When a certificate (DER) ends, in seconds since 1970; `None` if it cannot be read.
pub fn seconds(certificate: &[u8]) -> Option<u64> {
    let certificate = element(certificate)?.contents;
    let mut fields = element(certificate)?.contents;
    // The version may be missing. Serial number, algorithm and authority come before the dates.
    if element(fields)?.tag == 0xa0 {
        fields = element(fields)?.rest;
    }
    for _ in 0..3 {
        fields = element(fields)?.rest;
    }
    let begin = element(element(fields)?.contents)?;
    let end = element(begin.rest)?;
    let text = str::from_utf8(end.contents).ok()?;
    match end.tag {
        // UTCTime has two digits of the year: 50 is 1950.
        0x17 => {
            let year: u64 = text.get(..2)?.parse().ok()?;
            seconds_at(if year < 50 { 2000 + year } else { 1900 + year }, text.get(2..)?)
        }
        0x18 => seconds_at(text.get(..4)?.parse().ok()?, text.get(4..)?),
        _ => None,
    }
}

/// An element of DER.
struct Element<'a> {
    tag: u8,
    contents: &'a [u8],
    rest: &'a [u8],
}

fn element(der: &[u8]) -> Option<Element<'_>> {
    let (&[tag, length], rest) = der.split_first_chunk()?;
    let (length, rest) = match length {
        0..=0x7f => (usize::from(length), rest),
        // The length has this many bytes.
        0x81..=0x84 => {
            let (bytes, rest) = rest.split_at_checked(usize::from(length - 0x80))?;
            (bytes.iter().fold(0, |sum, byte| sum << 8 | usize::from(*byte)), rest)
        }
        _ => return None,
    };
    let (contents, rest) = rest.split_at_checked(length)?;
    Some(Element { tag, contents, rest })
}

/// The time of a year and `MMDDhhmmssZ`.
fn seconds_at(year: u64, text: &str) -> Option<u64> {
    let number = |at: usize| text.get(at..at + 2)?.parse::<u64>().ok();
    let (month, day) = (number(0)?, number(2)?);
    // Years that begin in March have the leap day at their end.
    let (year, month) = if month <= 2 { (year.checked_sub(1)?, month + 9) } else { (year, month - 3) };
    let days = 365 * year + year / 4 - year / 100 + year / 400 + (153 * month + 2) / 5 + day;
    let days = days.checked_sub(719_469)?;
    Some(days * 86_400 + number(4)? * 3600 + number(6)? * 60 + number(8)?)
}

#[cfg(test)]
mod tests {
    use rustls::pki_types::CertificateDer;
    use rustls::pki_types::pem::PemObject;

    use super::*;

    /// Made by `openssl req -x509`: notAfter=Dec 23 06:53:19 2027 GMT
    const CERTIFICATE: &[u8] = b"-----BEGIN CERTIFICATE-----\n\
MIIBbTCCAROgAwIBAgIUSbdx++539PYIVIwqfa9JDzeE9DIwCgYIKoZIzj0EAwIw\n\
DDEKMAgGA1UEAwwBYTAeFw0yNjEyMjMwNjUzMTlaFw0yNzEyMjMwNjUzMTlaMAwx\n\
CjAIBgNVBAMMAWEwWTATBgcqhkjOPQIBBggqhkjOPQMBBwNCAAQnJAkzmUqDwPue\n\
GO9xNPHbBnmkmdbFRa7KXSSE4luHE2O2ggBaS/wiLW+HS4LW3jHmeef6yvejsDS+\n\
WRUk3mXQo1MwUTAdBgNVHQ4EFgQUicObgONnCHtmj51yJfg7Yr4WGPUwHwYDVR0j\n\
BBgwFoAUicObgONnCHtmj51yJfg7Yr4WGPUwDwYDVR0TAQH/BAUwAwEB/zAKBggq\n\
hkjOPQQDAgNIADBFAiBhSGjNO7m+HSmQMlAmTaJDHwRNFy2vyJHWIgF3T+LG8QIh\n\
AN0rQl6tVKUsYEHXKymk++5l+2aIn2vsD9izkx5NpA6M\n\
-----END CERTIFICATE-----";

    #[test]
    fn the_end_of_a_certificate_is_read_and_damaged_ones_are_refused() {
        let certificate = CertificateDer::from_pem_slice(CERTIFICATE).unwrap();
        assert_eq!(seconds(&certificate), Some(1_829_544_799));
        for length in 0..100 {
            assert_eq!(seconds(&certificate[..length]), None, "{length}");
        }
        assert_eq!(seconds_at(2000, "0229000000Z"), Some(951_782_400));
        assert_eq!(seconds_at(1970, "0101000001Z"), Some(1));
    }
}
