//! Prints and parses times. The log stores milliseconds since 1970. People read and write dates, in UTC
//! unless they give a time zone.

use chrono::{DateTime, NaiveDate, SecondsFormat, Utc};

use crate::platform::wall_clock_ms;

const DAY_MS: u64 = 86_400_000;
/// A bare number with at least this many digits is milliseconds since 1970.
const MS_DIGITS_MIN: usize = 9;

/// Milliseconds since 1970 as `2026-11-23T20:00:00.000Z`.
pub fn utc(ms: u64) -> String {
    // A damaged record can contain any time, but chrono supports dates only up to the year 262142.
    let time = i64::try_from(ms).ok().and_then(DateTime::from_timestamp_millis);
    time.unwrap_or(DateTime::<Utc>::MAX_UTC).to_rfc3339_opts(SecondsFormat::Millis, true)
}

/// Parses a time from the command line: `2026-11-23`, `2026-11-23T22:00`, `2026-11-23T22:00:00.5Z`,
/// `…+01:00`, milliseconds since 1970, or `-10m` for ten minutes ago.
///
/// # Errors
/// When the text is not a time. The message lists what is valid.
pub fn parse(text: &str) -> Result<u64, String> {
    parse_at(text, wall_clock_ms())
}

fn parse_at(text: &str, now_ms: u64) -> Result<u64, String> {
    let text = text.trim().trim_end_matches(" UTC");
    let found = if let Some(ago) = text.strip_prefix('-') {
        milliseconds(ago).map(|ago_ms| now_ms.saturating_sub(ago_ms))
    } else if text.len() >= MS_DIGITS_MIN && text.bytes().all(|byte| byte.is_ascii_digit()) {
        text.parse().ok()
    } else {
        date_and_time(text)
    };
    found.ok_or_else(|| {
        format!(
            "'{text}' is not a valid time: give 2026-11-23, 2026-11-23T22:00:00 (UTC, or with +01:00), milliseconds since 1970, \
             or -90s, -10m, -2h, -1d for a time before now"
        )
    })
}

/// Parses a duration such as `10m` or `2h`.
fn milliseconds(text: &str) -> Option<u64> {
    let digits = text.bytes().take_while(u8::is_ascii_digit).count();
    let unit_ms = match &text[digits..] {
        "ms" => 1,
        "s" => 1000,
        "m" => 60_000,
        "h" => 3_600_000,
        "d" => DAY_MS,
        _ => return None,
    };
    text[..digits].parse::<u64>().ok()?.checked_mul(unit_ms)
}

fn date_and_time(text: &str) -> Option<u64> {
    let (date, time) = match text.split_once(['T', 't', ' ']) {
        Some((date, time)) => (date, Some(time)),
        None => (text, None),
    };
    let mut parts = date.splitn(3, '-');
    let year = number(parts.next()?, 4)?;
    let month = number(parts.next()?, 2)?;
    let day = number(parts.next()?, 2)?;
    let date = NaiveDate::from_ymd_opt(year as i32, month as u32, day as u32)?;
    let midnight_ms = u64::try_from(date.and_hms_opt(0, 0, 0)?.and_utc().timestamp_millis()).ok()?;
    let Some(time) = time else { return Some(midnight_ms) };
    let (time, east_ms) = without_zone(time)?;
    let local_ms = midnight_ms + in_day_ms(time)?;
    local_ms.checked_add_signed(-east_ms)
}

/// Parses a number that has exactly this many digits.
fn number(text: &str, digits: usize) -> Option<u64> {
    (text.len() == digits && text.bytes().all(|byte| byte.is_ascii_digit())).then(|| text.parse().ok())?
}

/// The time without `Z` or `+01:00`, and the zone's offset to the east in milliseconds.
fn without_zone(time: &str) -> Option<(&str, i64)> {
    if let Some(time) = time.strip_suffix(['Z', 'z']) {
        return Some((time, 0));
    }
    let Some(at) = time.find(['+', '-']) else { return Some((time, 0)) };
    let (hours, minutes) = time[at + 1..].split_once(':')?;
    let hours = number(hours, 2)?;
    let minutes = number(minutes, 2)?;
    if hours > 23 || minutes > 59 {
        return None;
    }
    let east_ms = ((hours * 60 + minutes) * 60_000) as i64;
    Some((&time[..at], if time.as_bytes()[at] == b'-' { -east_ms } else { east_ms }))
}

/// Milliseconds since midnight, from `22:00`, `22:00:05` or `22:00:05.25`.
fn in_day_ms(time: &str) -> Option<u64> {
    let mut parts = time.splitn(3, ':');
    let hours = number(parts.next()?, 2)?;
    let minutes = number(parts.next()?, 2)?;
    let (seconds, fraction) = match parts.next() {
        Some(seconds) => seconds.split_once('.').unwrap_or((seconds, "0")),
        None => ("00", "0"),
    };
    let seconds = number(seconds, 2)?;
    if hours > 23 || minutes > 59 || seconds > 59 {
        return None;
    }
    let padded = format!("{fraction:0<3}");
    let millis = number(padded.get(..3)?, 3)?;
    fraction.bytes().all(|byte| byte.is_ascii_digit()).then_some(())?;
    Some(((hours * 60 + minutes) * 60 + seconds) * 1000 + millis)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn times_are_printed_in_utc() {
        assert_eq!(utc(0), "1970-01-01T00:00:00.000Z");
        assert_eq!(utc(951_782_400_123), "2000-02-29T00:00:00.123Z");
        assert_eq!(utc(1_700_000_000_000), "2023-11-14T22:13:20.000Z");
    }

    #[test]
    fn a_printed_time_is_parsed_as_the_same_time() {
        // Every 11th hour of 140 years.
        for ms in (0..140 * 365 * DAY_MS).step_by(11 * 3_600_000 + 1) {
            assert_eq!(parse_at(&utc(ms), 0), Ok(ms), "{}", utc(ms));
        }
    }

    #[test]
    fn times_can_be_written_in_several_forms() {
        const MOMENT_MS: u64 = 1_700_000_000_000;
        for (text, ms) in [
            ("2023-11-14", 1_699_920_000_000),
            ("2023-11-14T22:13:20", MOMENT_MS),
            ("2023-11-14 22:13:20", MOMENT_MS),
            ("2023-11-14T22:13:20Z", MOMENT_MS),
            ("2023-11-14T23:13:20+01:00", MOMENT_MS),
            ("2023-11-14T16:43:20-05:30", MOMENT_MS),
            ("2023-11-14T22:13:20.5", MOMENT_MS + 500),
            ("2023-11-14T22:13:20.123456789Z", MOMENT_MS + 123),
            ("2023-11-14T22:13", MOMENT_MS - 20_000),
            ("1700000000000", MOMENT_MS),
            ("-10m", 10_000_000 - 600_000),
            ("-90s", 10_000_000 - 90_000),
            ("-1h", 10_000_000 - 3_600_000),
            ("-250ms", 10_000_000 - 250),
            ("-7d", 0),
        ] {
            assert_eq!(parse_at(text, 10_000_000), Ok(ms), "{text}");
        }
    }

    #[test]
    fn an_invalid_time_is_refused_with_examples() {
        for text in [
            "",
            "-",
            "-10",
            "-m",
            "10m",
            "2023",
            "2023-13-01",
            "2023-02-29",
            "2023-11-31",
            "2023-1-1",
            "23-01-01",
            "2023-11-14T",
            "2023-11-14T25:00",
            "2023-11-14T22:60",
            "2023-11-14T22:13:60",
            "2023-11-14T22:13:20.x",
            "2023-11-14T22:13:20+1",
            "1960-01-01",
            "yesterday",
            "-99999999999999999999d",
            "2023-11-14T22:13:20.é",
        ] {
            let refusal = parse_at(text, 10_000_000).expect_err(text);
            assert!(refusal.contains("is not a valid time") && refusal.contains("-10m"), "{refusal}");
        }
    }
}
