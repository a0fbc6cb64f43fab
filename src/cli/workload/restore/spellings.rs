//! Parses times that users copy from a log or type from memory. A time without an offset is in UTC.
//!
//! Ambiguous input is rejected, such as `01/02/2026` or a time zone like `CST`.

use jiff::{
    Timestamp, ToSpan as _,
    civil::{Date, Time},
    fmt::{rfc2822, strtime, temporal::Pieces},
    tz::Offset,
};
use postroad_core::time::WallTime;

/// The accepted formats. `{clock}` stands for the time of day, if there is one. Each may be followed by an offset.
const LAYOUTS: [&str; 14] = [
    "%Y-%m-%d {clock}",
    "%Y-%m-%dT{clock}",
    "%Y/%m/%d {clock}",
    "%Y/%m/%d",
    "%d.%m.%Y {clock}",
    "%d.%m.%Y",
    // Redis
    "%d %b %Y {clock}",
    "%d %b %Y",
    "%b %d %Y {clock}",
    "%b %d, %Y {clock}",
    // The access logs of nginx and Apache
    "%d/%b/%Y:{clock}",
    // `date` and `git log`
    "%a %b %d {clock} %Y",
    // systemctl
    "%a %Y-%m-%d {clock}",
    // journalctl and syslog
    "%b %d {clock}",
];

const CLOCKS: [&str; 5] = ["%H:%M:%S%.f", "%H:%M", "%I:%M:%S %p", "%I:%M %p", "%I:%M%p"];
const OFFSETS: [&str; 5] = ["", "%z", " %z", "%:::z", " %:::z"];

pub(super) fn parse(text: &str, now: WallTime) -> Option<WallTime> {
    let now = Timestamp::from_millisecond(now.0.try_into().ok()?).ok()?;
    let time = parse_timestamp(&normalize(text), now)?;
    time.as_millisecond().try_into().ok().map(WallTime)
}

/// Collapses whitespace, and removes the words `UTC`, `GMT` and `at` and the brackets of a log line.
fn normalize(text: &str) -> String {
    let words = text.trim().trim_matches(['[', ']']).split_whitespace();
    let is_filler = |word: &&str| ["utc", "gmt", "at"].iter().any(|filler| word.eq_ignore_ascii_case(filler));
    words.filter(|word| !is_filler(word)).collect::<Vec<_>>().join(" ")
}

fn parse_timestamp(text: &str, now: Timestamp) -> Option<Timestamp> {
    if let Some(seconds) = text.strip_prefix('@') {
        return Timestamp::from_second(seconds.parse().ok()?).ok();
    }
    let today = Offset::UTC.to_datetime(now).date();
    let lowercase = text.to_ascii_lowercase();
    let (first_word, rest) = lowercase.split_once(' ').unwrap_or((&lowercase, ""));
    match first_word {
        // As in `date` and `git log`, this means the same time of day. Midnight would roll back more data.
        "yesterday" if rest.is_empty() => now.checked_sub(24.hours()).ok(),
        "yesterday" => parse_layouts(&format!("{} {rest}", today.yesterday().ok()?), today),
        "today" => parse_layouts(&format!("{today} {rest}"), today),
        _ => parse_iso_8601(text)
            .or_else(|| parse_rfc_2822(text))
            .or_else(|| parse_layouts(text, today))
            .or_else(|| parse_layouts(&format!("{today} {text}"), today)),
    }
}

fn parse_iso_8601(text: &str) -> Option<Timestamp> {
    let pieces = Pieces::parse(text).ok()?;
    // Without an offset, the time zone name would be ignored.
    if pieces.time_zone_annotation().is_some() && pieces.offset().is_none() {
        return None;
    }
    at_offset(pieces.date(), pieces.time(), pieces.to_numeric_offset())
}

/// Parses the HTTP and email format. Only numeric offsets are accepted, because unknown zone names would count as UTC.
fn parse_rfc_2822(text: &str) -> Option<Timestamp> {
    if !text.ends_with(|last: char| last.is_ascii_digit()) {
        return None;
    }
    let parsed = rfc2822::parse(text).or_else(|_| rfc2822::parse(&format!("{text} +0000")));
    parsed.ok().map(|time| time.timestamp())
}

fn parse_layouts(text: &str, today: Date) -> Option<Timestamp> {
    let formats = LAYOUTS.iter().flat_map(|layout| CLOCKS.map(|clock| layout.replace("{clock}", clock)));
    let mut formats = formats.flat_map(|format| OFFSETS.map(|offset| format!("{format}{offset}")));
    formats.find_map(|format| {
        let mut fields = strtime::parse(format, text).ok()?;
        match fields.year() {
            // A two-digit year could also be a day.
            Some(year) if year < 1970 => return None,
            Some(_) => {}
            None => {
                let is_last_year = (fields.month()?, fields.day()?) > (today.month(), today.day());
                fields.set_year(Some(today.year() - i16::from(is_last_year))).ok()?;
            }
        }
        at_offset(fields.to_date().ok()?, Some(fields.to_time().ok()?), fields.offset())
    })
}

fn at_offset(date: Date, time: Option<Time>, offset: Option<Offset>) -> Option<Timestamp> {
    offset.unwrap_or(Offset::UTC).to_timestamp(date.to_datetime(time.unwrap_or_default())).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parsed(text: &str) -> Option<String> {
        let now: Timestamp = "2027-01-04T21:30:00Z".parse().unwrap();
        let time = parse(text, WallTime(now.as_millisecond().cast_unsigned()))?;
        Some(Timestamp::from_millisecond(time.0.cast_signed()).unwrap().to_string())
    }

    #[test]
    fn parses_log_timestamps_and_informal_times() {
        for (text, expected) in [
            ("2027-01-04 20:05:31.612807+00", "2027-01-04T20:05:31.612Z"),
            ("2027-01-04 20:05:31,612", "2027-01-04T20:05:31.612Z"),
            ("2027-01-04T20:05:31+0100", "2027-01-04T19:05:31Z"),
            ("2027-01-04 20:05:31 +0100", "2027-01-04T19:05:31Z"),
            ("2027-01-04 20:05:31.5 +0000 UTC", "2027-01-04T20:05:31.5Z"),
            ("2027-01-04 20:05 -05", "2027-01-05T01:05:00Z"),
            ("2027-01-04  9:47:05", "2027-01-04T09:47:05Z"),
            ("2027-1-4 9:47", "2027-01-04T09:47:00Z"),
            ("20270104T200531Z", "2027-01-04T20:05:31Z"),
            ("2027/01/04 20:05:31", "2027-01-04T20:05:31Z"),
            ("04.01.2027 20:05", "2027-01-04T20:05:00Z"),
            ("04.01.2027", "2027-01-04T00:00:00Z"),
            ("04 Jan 2027 20:05:31.612", "2027-01-04T20:05:31.612Z"),
            ("Jan 4, 2027 8:05 PM", "2027-01-04T20:05:00Z"),
            ("[04/Jan/2027:20:05:31 +0100]", "2027-01-04T19:05:31Z"),
            ("Mon Jan  4 20:05:31 UTC 2027", "2027-01-04T20:05:31Z"),
            ("Mon Jan 4 20:05:31 2027 +0100", "2027-01-04T19:05:31Z"),
            ("Mon 2027-01-04 20:05:31 UTC", "2027-01-04T20:05:31Z"),
            ("Mon, 04 Jan 2027 20:05:31 GMT", "2027-01-04T20:05:31Z"),
            ("Mon, 04 Jan 2027 20:05:31 +0100", "2027-01-04T19:05:31Z"),
            ("Jan 04 20:05:31", "2027-01-04T20:05:31Z"),
            ("Dec 31 20:05:31", "2026-12-31T20:05:31Z"),
            ("@1799093131", "2027-01-04T20:05:31Z"),
            ("9:47", "2027-01-04T09:47:00Z"),
            ("9:47pm", "2027-01-04T21:47:00Z"),
            ("09:47:05 +01:00", "2027-01-04T08:47:05Z"),
            ("today 9:47", "2027-01-04T09:47:00Z"),
            ("Yesterday", "2027-01-03T21:30:00Z"),
            ("yesterday at 9:47", "2027-01-03T09:47:00Z"),
        ] {
            assert_eq!(parsed(text).as_deref(), Some(expected), "{text}");
        }
    }

    #[test]
    fn ambiguous_and_impossible_times_are_rejected() {
        for text in [
            "",
            "9",
            "today",
            "01/02/2027",
            "01/02/03 10:00",
            "04.01.27",
            "2027-01-04 20:05 CST",
            "Mon, 04 Jan 2027 20:05:31 CET",
            "2027-01-04T20:05[Europe/Berlin] ",
            "2027-02-30 10:00",
            "Tue Jan 4 20:05:31 2027",
            "25:00",
            "@-1",
            "@99999999999999999999",
        ] {
            assert_eq!(parsed(text), None, "{text}");
        }
    }
}
