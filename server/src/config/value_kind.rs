//! The kinds of values that directives hold. Validates a value and converts it to the canonical form that
//! CONFIG GET shows.

use std::net::IpAddr;

use holdfast_archive::platform::Location;
use holdfast_storage::number::{parse_f64, parse_i64};

use super::key_events::KeyEvents;

/// The kind of value that a directive holds.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum ValueKind {
    /// `yes` or `no`.
    Bool,
    /// An integer between two inclusive bounds.
    Integer {
        /// The smallest value.
        min: i64,
        /// The largest value.
        max: i64,
    },
    /// A port, or an offset from `port` such as `+100`, so that several nodes can share one file.
    PortOrDistance,
    /// Bytes, with units (`64mb`, `1gb`, `512k`).
    Memory {
        /// The smallest value, bytes.
        min: u64,
        /// The largest value, bytes.
        max: u64,
    },
    /// Bytes with units, or a percentage.
    MemoryOrPercent,
    /// One of these names.
    OneOf(&'static [&'static str]),
    /// The letters of `notify-keyspace-events`, each of which stands for a class of keyspace notifications.
    KeyEvents,
    /// An IP address, or nothing.
    IpAddress,
    /// `s3://bucket/path` or `file:///path`, or nothing.
    ArchiveUrl,
    /// An IP address or a host name, or nothing.
    Host,
    /// Hosts, each with a port or without.
    Hosts,
    /// Three numbers below 256, such as `7.4.0`.
    Version,
    /// The permissions of a file, in octal.
    FileMode,
    /// Any text.
    Text,
    /// Words, at least one of them (which may be empty).
    Words,
    /// Percentages, any number of them.
    Percentiles,
    /// Pairs of seconds and changes. Further lines add pairs; an empty text removes all.
    SavePoints,
    /// Limits by class of client. A further line changes only the classes that it names.
    OutputLimits,
}

fn is_version(word: &str) -> bool {
    let is_number = |part: &str| !part.starts_with('+') && part.parse::<u8>().is_ok();
    word.split('.').count() == 3 && word.split('.').all(is_number)
}

impl ValueKind {
    /// Checks the words after a directive's name and joins them to one text. `before` is the present value.
    ///
    /// # Errors
    /// What is wrong with the words, in the text of Redis's error.
    pub fn normalize(self, words: &[String], before: &str) -> Result<String, String> {
        match self {
            Self::Words if !words.is_empty() => return Ok(words.join(" ").trim().to_owned()),
            Self::Hosts => return hosts(words),
            Self::Percentiles => return percentiles(words),
            Self::SavePoints => return save_points(words),
            Self::OutputLimits => return output_limits(words, before),
            _ => {}
        }
        let [word] = words else { return Err("wrong number of arguments".to_owned()) };
        match self {
            Self::Bool => match word.to_ascii_lowercase() {
                truth if truth == "yes" || truth == "no" => Ok(truth),
                _ => Err("argument must be 'yes' or 'no'".to_owned()),
            },
            Self::Integer { min, max } => match parse_i64(word.as_bytes()) {
                None => Err("argument couldn't be parsed into an integer".to_owned()),
                Some(number) if number < min || number > max => {
                    Err(format!("argument must be between {min} and {max} inclusive"))
                }
                Some(number) => Ok(number.to_string()),
            },
            Self::PortOrDistance => {
                let digits = word.strip_prefix('+').unwrap_or(word);
                match digits.bytes().all(|byte| byte.is_ascii_digit()).then(|| digits.parse::<u16>()) {
                    Some(Ok(_)) => Ok(word.clone()),
                    _ => Err("argument must be a port, or + followed by the distance from 'port'".to_owned()),
                }
            }
            Self::Memory { min, max } => match memory(word) {
                None => Err("argument must be a memory value".to_owned()),
                Some(bytes) if bytes < min || bytes > max => {
                    Err(format!("argument must be between {min} and {max} inclusive"))
                }
                Some(bytes) => Ok(bytes.to_string()),
            },
            Self::MemoryOrPercent => {
                match word.strip_suffix('%').and_then(|percent| parse_i64(percent.as_bytes())) {
                    Some(0..=100) => Ok(word.clone()),
                    Some(101..) => Err("percentage argument must be less or equal to 100".to_owned()),
                    _ => memory(word)
                        .map(|bytes| bytes.to_string())
                        .ok_or_else(|| "argument must be a memory or percent value".to_owned()),
                }
            }
            Self::OneOf(names) => names
                .iter()
                .find(|name| name.eq_ignore_ascii_case(word))
                .map(|&name| name.to_owned())
                .ok_or_else(|| format!("argument(s) must be one of the following: {}", names.join(", "))),
            Self::KeyEvents => KeyEvents::parse(word)
                .map(|events| events.to_string())
                .ok_or_else(|| "Invalid event class character. Use 'Ag$lshzxeKEtmdnocaSTIV'.".to_owned()),
            Self::IpAddress if !word.is_empty() && word.parse::<IpAddr>().is_err() => {
                Err("argument must be an IP address".to_owned())
            }
            Self::ArchiveUrl if !word.is_empty() => {
                Location::parse(word).map(|_| word.clone()).map_err(str::to_owned)
            }
            Self::Version if !is_version(word) => {
                Err("argument must be three numbers below 256, such as 7.4.0".to_owned())
            }
            Self::FileMode => match u32::from_str_radix(word, 8) {
                Ok(mode @ 0..=0o777) => Ok(format!("{mode:o}")),
                _ => Err("argument must be an octal number between 0 and 777, such as 770".to_owned()),
            },
            Self::Host if !is_host(word) => {
                Err("Hostnames may only contain alphanumeric characters, hyphens or dots".to_owned())
            }
            _ => Ok(word.clone()),
        }
    }

    /// Splits a value that was set at run time into words.
    pub fn split(self, text: &str) -> Vec<String> {
        match self {
            Self::Words | Self::Hosts | Self::Percentiles | Self::SavePoints | Self::OutputLimits
                if !text.trim().is_empty() =>
            {
                text.split_whitespace().map(str::to_owned).collect()
            }
            _ => vec![text.to_owned()],
        }
    }

    /// Returns the configuration lines that set this value, each without the directive's name.
    pub fn lines(self, value: &str) -> Vec<String> {
        match self {
            Self::OutputLimits => {
                let words: Vec<&str> = value.split(' ').collect();
                words.chunks(4).map(|limit| limit.join(" ")).collect()
            }
            // Each word is quoted by itself. Otherwise one that contains a quote or the end of a line would
            // be read as something else.
            Self::Words | Self::Hosts | Self::Percentiles | Self::SavePoints if !value.is_empty() => {
                vec![value.split(' ').map(quoted_if_needed).collect::<Vec<_>>().join(" ")]
            }
            _ => vec![quoted_if_needed(value)],
        }
    }
}

fn quoted_if_needed(value: &str) -> String {
    let plain = |byte: u8| byte.is_ascii_graphic() && !matches!(byte, b'"' | b'\'' | b'\\' | b'#');
    if !value.is_empty() && value.bytes().all(plain) {
        value.to_owned()
    } else {
        holdfast_protocol::resp::quoting::quoted(value.as_bytes())
    }
}

/// Reads a size in bytes: `1k` is 1000 bytes, `1kb` is 1024, and so on up to `gb` (Redis: `memtoull`).
pub fn memory(text: &str) -> Option<u64> {
    let digits = text.bytes().take_while(u8::is_ascii_digit).count();
    let unit = match text[digits..].to_ascii_lowercase().as_str() {
        "" | "b" => 1,
        "k" => 1000,
        "kb" => 1 << 10,
        "m" => 1_000_000,
        "mb" => 1 << 20,
        "g" => 1_000_000_000,
        "gb" => 1 << 30,
        _ => return None,
    };
    text[..digits].parse::<u64>().ok()?.checked_mul(unit)
}

/// Whether this is empty, an IP address, or made of the characters of host names.
fn is_host(word: &str) -> bool {
    let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || matches!(byte, b'-' | b'.' | b'_');
    word.parse::<IpAddr>().is_ok() || word.len() < 256 && word.bytes().all(is_allowed)
}

/// Reads `host`, `host:port` or `[address]:port`.
pub fn host_and_port(text: &str) -> Option<(&str, Option<u16>)> {
    let (host, port) = match text.rsplit_once(':') {
        Some((host, port)) if text.parse::<IpAddr>().is_err() => (host, Some(port.parse().ok()?)),
        _ => (text, None),
    };
    let host = host.strip_prefix('[').and_then(|host| host.strip_suffix(']')).unwrap_or(host);
    (is_host(host) && !host.is_empty() && port != Some(0)).then_some((host, port))
}

fn hosts(words: &[String]) -> Result<String, String> {
    let words: Vec<&str> = words.iter().flat_map(|word| word.split_whitespace()).collect();
    match words.iter().find(|word| host_and_port(word).is_none()) {
        Some(word) => Err(format!("'{word}' is neither a host nor HOST:PORT")),
        None => Ok(words.join(" ")),
    }
}

fn percentiles(words: &[String]) -> Result<String, String> {
    let one = |word: &String| match parse_f64(word.as_bytes()) {
        Some(number) if (0.0..=100.0).contains(&number) => Ok(number.to_string()),
        Some(_) => {
            Err("latency-tracking-info-percentiles should contain values between 0.0 and 100.0".to_owned())
        }
        None => Err("invalid latency-tracking-info-percentiles argument".to_owned()),
    };
    let words: Result<Vec<String>, String> = words.iter().filter(|word| !word.is_empty()).map(one).collect();
    words.map(|words| words.join(" "))
}

fn save_points(words: &[String]) -> Result<String, String> {
    // Both `save ""` and `save` mean no save points.
    let words = match words {
        [word] if word.is_empty() => &words[1..],
        _ => words,
    };
    let numbers: Option<Vec<i64>> = words.iter().map(|word| parse_i64(word.as_bytes())).collect();
    match numbers {
        Some(numbers)
            if numbers.len().is_multiple_of(2)
                && numbers.chunks(2).all(|pair| pair[0] >= 1 && pair[1] >= 0) =>
        {
            Ok(words.join(" "))
        }
        _ => Err("Invalid save parameters".to_owned()),
    }
}

fn output_limits(words: &[String], before: &str) -> Result<String, String> {
    if words.is_empty() || !words.len().is_multiple_of(4) {
        return Err("Wrong number of arguments in buffer limit configuration.".to_owned());
    }
    let mut limits: Vec<String> = before.split(' ').map(str::to_owned).collect();
    for limit in words.chunks(4) {
        let class = match limit[0].to_ascii_lowercase().as_str() {
            "normal" => "normal",
            "slave" | "replica" => "slave",
            "pubsub" => "pubsub",
            _ => return Err("Invalid client class specified in buffer limit configuration.".to_owned()),
        };
        let numbers =
            (memory(&limit[1]), memory(&limit[2]), parse_i64(limit[3].as_bytes()).filter(|&s| s >= 0));
        let (Some(hard), Some(soft), Some(seconds)) = numbers else {
            return Err(
                "Error in hard, soft or soft_seconds setting in buffer limit configuration.".to_owned()
            );
        };
        let numbers = [hard.to_string(), soft.to_string(), seconds.to_string()];
        match limits.iter().position(|word| word == class) {
            Some(index) => limits[index + 1..index + 4].clone_from_slice(&numbers),
            None => {
                limits.push(class.to_owned());
                limits.extend(numbers);
            }
        }
    }
    Ok(limits.join(" "))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn normalized(kind: ValueKind, text: &str, before: &str) -> Result<String, String> {
        kind.normalize(&kind.split(text), before)
    }

    #[test]
    fn memory_has_decimal_and_binary_units() {
        for (text, bytes) in [
            ("0", 0),
            ("10", 10),
            ("5B", 5),
            ("1k", 1000),
            ("1kb", 1024),
            ("2Mb", 2 << 20),
            ("1g", 1_000_000_000),
        ] {
            assert_eq!(memory(text), Some(bytes), "{text}");
        }
        for text in ["", "kb", "-1", "1tb", "1.5gb", "99999999999gb", "1 kb"] {
            assert_eq!(memory(text), None, "{text}");
        }
    }

    #[test]
    fn refusals_have_redis_words() {
        let range = ValueKind::Integer { min: 0, max: 65535 };
        for (kind, text, refusal) in [
            (ValueKind::Bool, "on", "argument must be 'yes' or 'no'"),
            (range, "1.5", "argument couldn't be parsed into an integer"),
            (range, "65536", "argument must be between 0 and 65535 inclusive"),
            (ValueKind::Memory { min: 0, max: u64::MAX }, "lots", "argument must be a memory value"),
            (ValueKind::MemoryOrPercent, "101%", "percentage argument must be less or equal to 100"),
            (ValueKind::MemoryOrPercent, "-1%", "argument must be a memory or percent value"),
            (ValueKind::OneOf(&["a", "b"]), "c", "argument(s) must be one of the following: a, b"),
            (
                ValueKind::Percentiles,
                "50 101",
                "latency-tracking-info-percentiles should contain values between 0.0 and 100.0",
            ),
            (ValueKind::Percentiles, "50 x", "invalid latency-tracking-info-percentiles argument"),
            (ValueKind::SavePoints, "3600", "Invalid save parameters"),
            (ValueKind::IpAddress, "localhost", "argument must be an IP address"),
            (
                ValueKind::OutputLimits,
                "normal 0 0",
                "Wrong number of arguments in buffer limit configuration.",
            ),
        ] {
            assert_eq!(normalized(kind, text, ""), Err(refusal.to_owned()));
        }
        let two = ["1".to_owned(), "2".to_owned()];
        assert_eq!(range.normalize(&two, ""), Err("wrong number of arguments".to_owned()));
    }

    #[test]
    fn values_are_put_into_one_form() {
        assert_eq!(normalized(ValueKind::Bool, "YES", "").unwrap(), "yes");
        assert_eq!(normalized(ValueKind::MemoryOrPercent, "5%", "").unwrap(), "5%");
        assert_eq!(normalized(ValueKind::SavePoints, "", "1 1").unwrap(), "");
        assert_eq!(ValueKind::SavePoints.normalize(&[], "1 1").unwrap(), "");
        assert_eq!(
            normalized(ValueKind::OutputLimits, "replica 1mb 0 5", "normal 0 0 0 slave 9 9 9").unwrap(),
            "normal 0 0 0 slave 1048576 0 5"
        );
    }

    #[test]
    fn a_written_line_is_read_back() {
        for (kind, value) in [
            (ValueKind::Text, "with \"quotes\" and space"),
            (ValueKind::Text, ""),
            (ValueKind::Text, "#hash"),
            (ValueKind::Text, "plain"),
            (ValueKind::Words, "127.0.0.1 -::1"),
            (ValueKind::Words, "\"now 'then \\ #"),
            (ValueKind::SavePoints, ""),
            (ValueKind::SavePoints, "3600 1 300 10"),
            (ValueKind::OutputLimits, "normal 0 0 0 slave 1 2 3"),
        ] {
            let mut read = "normal 5 5 5 slave 5 5 5".to_owned();
            for line in kind.lines(value) {
                let words = holdfast_protocol::resp::quoting::split(line.as_bytes()).unwrap();
                let words: Vec<String> =
                    words.into_iter().map(|word| String::from_utf8(word).unwrap()).collect();
                read = kind.normalize(&words, &read).unwrap();
            }
            assert_eq!(read, value);
        }
    }
}
