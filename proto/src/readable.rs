//! Numbers, sizes and times in the form that people read and write.

use std::time::Duration;

use jiff::Timestamp;

/// Formats a number with separators: `34,924`.
#[must_use]
pub fn count(number: u64) -> String {
    let digits = number.to_string();
    let mut text = String::with_capacity(digits.len() + digits.len() / 3);
    for (at, digit) in digits.chars().enumerate() {
        if at > 0 && (digits.len() - at).is_multiple_of(3) {
            text.push(',');
        }
        text.push(digit);
    }
    text
}

/// Formats a number with its noun, in singular or plural: `1 record`, `34,924 records`.
#[must_use]
pub fn counted(number: u64, noun: &str) -> String {
    format!("{} {noun}{}", count(number), if number == 1 { "" } else { "s" })
}

/// Formats a number of bytes: `1.5 MiB`, `512 MiB`.
#[must_use]
pub fn size(bytes: u64) -> String {
    let mut size = bytes as f64;
    let mut units = ["B", "KiB", "MiB", "GiB", "TiB"].into_iter();
    let mut unit = units.next().unwrap_or_default();
    while size >= 1023.5
        && let Some(next) = units.next()
    {
        size /= 1024.0;
        unit = next;
    }
    let tenths = (size * 10.0).round();
    if tenths >= 1000.0 || tenths % 10.0 == 0.0 { format!("{size:.0} {unit}") } else { format!("{size:.1} {unit}") }
}

/// Formats a time span with its two largest units: `1 min 5 s`.
#[must_use]
pub fn span(ms: u64) -> String {
    let s = ms / 1000;
    match s {
        0 => format!("{ms} ms"),
        1..10 if ms % 1000 >= 100 => format!("{s}.{} s", ms % 1000 / 100),
        1..60 => format!("{s} s"),
        60..3600 => format!("{} min {} s", s / 60, s % 60),
        3600..86_400 => format!("{} h {} min", s / 3600, s % 3600 / 60),
        _ => format!("{} d {} h", s / 86_400, s % 86_400 / 3600),
    }
}

/// Reads a time span such as `500ms`, `5s`, `2m` or `1h`. A number without a unit means seconds.
///
/// # Errors
/// A sentence about the fault. The time must be above zero and at most 24 hours.
pub fn parse_span(text: &str) -> Result<Duration, String> {
    parse_time(text, &UNITS[..5], "ms, s, m or h", (86_400.0, "24h"))
}

/// Reads the lifetime of a value. Unlike other times, it can have days, as in `30d`.
///
/// # Errors
/// A sentence about the fault. The time must be above zero and at most 100 years.
pub fn parse_lifetime(text: &str) -> Result<Duration, String> {
    parse_time(text, &UNITS, "ms, s, m, h or d", (36_500.0 * 86_400.0, "36500d"))
}

/// The seconds of each unit.
const UNITS: [(&str, f64); 6] = [("ms", 0.001), ("", 1.0), ("s", 1.0), ("m", 60.0), ("h", 3600.0), ("d", 86_400.0)];

fn parse_time(
    text: &str,
    units: &[(&str, f64)],
    names: &str,
    (most, shown): (f64, &str),
) -> Result<Duration, String> {
    let is_numeric = |c: char| c.is_ascii_digit() || c == '.';
    let malformed = || format!("{text:?} is not a time: expected a number and a unit, as in 5s or 1h30m");
    let mut seconds = 0.0;
    let mut rest = text;
    loop {
        let (number, after) = rest.split_at(rest.find(|c| !is_numeric(c)).unwrap_or(rest.len()));
        let (unit, after) = after.split_at(after.find(is_numeric).unwrap_or(after.len()));
        let Some((_, seconds_per_unit)) = units.iter().find(|(name, _)| *name == unit) else {
            return Err(format!("{text:?} has an unknown unit: expected {names}, as in 5s"));
        };
        // The end of `1h30` may mean minutes or seconds.
        if unit.is_empty() && number != text {
            return Err(malformed());
        }
        seconds += number.parse::<f64>().map_err(|_| malformed())? * seconds_per_unit;
        rest = after;
        if rest.is_empty() {
            break;
        }
    }
    match Duration::try_from_secs_f64(seconds) {
        Ok(time) if !time.is_zero() && seconds <= most => Ok(time),
        _ => Err(format!("{text:?} is out of range: expected a time above zero and up to {shown}")),
    }
}

/// Formats the time that is left, in days, or in hours if it is less than two days.
#[must_use]
pub fn left(seconds: i64) -> String {
    match seconds / 3600 {
        ..1 => "less than an hour".to_owned(),
        1 => "1 hour".to_owned(),
        hours @ ..48 => format!("{hours} hours"),
        hours => format!("{} days", hours / 24),
    }
}

/// Formats milliseconds since 1970 as date and time in UTC: `2025-11-21 18:40:00`.
#[must_use]
pub fn moment(ms: u64) -> String {
    match i64::try_from(ms).ok().and_then(|ms| Timestamp::from_millisecond(ms).ok()) {
        Some(time) => time.strftime("%F %T").to_string(),
        None => format!("{ms} ms after 1970"),
    }
}

/// Formats a change of the clocks: `forward by 3 h 0 min`.
#[must_use]
pub fn clock_change(ahead_ms: i64) -> String {
    let direction = if ahead_ms > 0 { "forward" } else { "back" };
    format!("{direction} by {}", span(ahead_ms.unsigned_abs()))
}

/// Returns a text as one word of a shell command.
#[must_use]
pub fn shell_word(text: &str) -> String {
    // Only a zero byte could be refused.
    shlex::Quoter::new().allow_nul(true).quote(text).unwrap_or_default().into_owned()
}

/// Escapes bytes into a line of text without tabs. Options with `--escaped` read it back.
#[must_use]
pub fn escape(bytes: &[u8]) -> String {
    let mut text = String::with_capacity(bytes.len());
    for chunk in bytes.utf8_chunks() {
        for c in chunk.valid().chars() {
            match c {
                '\\' => text.push_str("\\\\"),
                '\t' => text.push_str("\\t"),
                '\n' => text.push_str("\\n"),
                '\r' => text.push_str("\\r"),
                // At the beginning of a file, a reader would skip the mark.
                c if c.is_control() || c == '\u{feff}' => {
                    let mut utf8 = [0; 4];
                    c.encode_utf8(&mut utf8).bytes().for_each(|b| text.push_str(&format!("\\x{b:02x}")));
                }
                c => text.push(c),
            }
        }
        chunk.invalid().iter().for_each(|b| text.push_str(&format!("\\x{b:02x}")));
    }
    text
}

/// Returns a key in quotes, for messages. Bytes that are no text are escaped, and a long key is cut.
#[must_use]
pub fn quoted(key: &[u8]) -> String {
    const SHOWN: usize = 80;
    let text = escape(key).replace('"', "\\x22");
    let rest = if text.chars().count() > SHOWN { "…" } else { "" };
    format!("\"{}{rest}\"", text.chars().take(SHOWN).collect::<String>())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_time_may_have_several_units() {
        assert_eq!(parse_span("1h30m"), Ok(Duration::from_secs(5400)));
        assert_eq!(parse_lifetime("1d1m500ms"), Ok(Duration::from_millis(86_460_500)));
        for text in ["1h30", "h30m", "1h 30m", "23h61m", "1h1d"] {
            assert!(parse_span(text).is_err(), "{text}");
        }
    }

    #[test]
    fn counts_have_separators() {
        assert_eq!([count(0), count(999), count(34_924), count(1_000_000)], ["0", "999", "34,924", "1,000,000"]);
        assert_eq!([0, 1, 1000].map(|number| counted(number, "record")), ["0 records", "1 record", "1,000 records"]);
    }

    #[test]
    fn sizes_have_a_unit() {
        assert_eq!([size(12), size(1536), size(5 << 30)], ["12 B", "1.5 KiB", "5 GiB"]);
        assert_eq!([size(106_377_216), size(512 << 20), size(3 << 40)], ["101 MiB", "512 MiB", "3 TiB"]);
    }

    #[test]
    fn times_have_a_unit() {
        assert_eq!([left(3599), left(7199), left(172_799)], ["less than an hour", "1 hour", "47 hours"]);
        assert_eq!([left(172_800), left(30 * 86_400 - 1)], ["2 days", "29 days"]);
        assert_eq!([span(12), span(61_000), span(90_000_000)], ["12 ms", "1 min 1 s", "1 d 1 h"]);
        assert_eq!([span(1500), span(5000), span(28_783_542)], ["1.5 s", "5 s", "7 h 59 min"]);
    }

    #[test]
    fn times_are_read_with_their_unit() {
        for (text, ms) in [("500ms", 500), ("5s", 5000), ("2", 2000), ("1.5m", 90_000), ("24h", 86_400_000)] {
            assert_eq!(parse_span(text), Ok(Duration::from_millis(ms)), "{text}");
        }
        for text in ["", "s", "0s", "25h", "5 s", "5d", "-1s", "1.2.3s"] {
            assert!(parse_span(text).is_err(), "{text}");
        }
    }

    #[test]
    fn moments_are_dates() {
        for (ms, text) in [
            (0, "1970-01-01 00:00:00"),
            (951_827_696_789, "2000-02-29 12:34:56"),
            (1_763_750_400_000, "2025-11-21 18:40:00"),
            (4_102_444_799_999, "2099-12-31 23:59:59"),
            (u64::MAX, "18446744073709551615 ms after 1970"),
        ] {
            assert_eq!(moment(ms), text);
        }
    }
}
