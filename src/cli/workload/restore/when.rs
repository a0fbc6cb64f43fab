//! Parses the times that `workload restore --at` accepts, and formats times for the list of restore points.

use std::time::Duration;

use postroad_api::{Failure, restore_points::Selector};
use postroad_cluster::{printable::cleaned, workload::backup::is_snapshot_id};
use postroad_core::time::WallTime;
use time::OffsetDateTime;

use super::spellings;
use crate::cli::workload::logs::lines::parse_since;

/// How far ahead of this machine's clock a time may be, to allow for clock skew.
const CLOCK_SKEW_MAX: Duration = Duration::from_mins(1);

pub(super) fn parse(text: &str, now: WallTime) -> Result<Selector, Failure> {
    let word = text.trim().to_ascii_lowercase();
    if word == "latest" || word == "now" {
        return Ok(Selector::Latest);
    }
    if is_snapshot_id(&word) || is_copy_id(&word) {
        return Ok(Selector::Id(word));
    }
    let is_date = word.as_bytes().get(4) == Some(&b'-');
    let written = if is_date { to_rfc_3339(&word) } else { to_short_age(&word) };
    let shown = cleaned(text, 64);
    // Try the formats of 0.4.0 first, so that they keep their meaning.
    let Some(time) = parse_since(&written, now).ok().or_else(|| spellings::parse(text, now)) else {
        return Err(Failure::usage(format!("{shown:?} is not a valid time or restore point ID")).hint(
            "Use a value such as latest, \"1 hour ago\", 90m, 9:47, \"2026-03-01 10:00\" or 2026-03-01T10:00+01:00. \
             Times are in UTC unless they have a numeric offset",
        ));
    };
    // A future time would select the latest restore point, which is wrong for a user who entered a local time.
    if time > now.after(CLOCK_SKEW_MAX) {
        return Err(Failure::usage(format!("{shown:?} is in the future: the current time is {}", date(now)))
            .hint("Times are in UTC unless they have an offset, such as 2026-03-01T10:00+01:00"));
    }
    Ok(Selector::At(time))
}

/// Whether the backups must be listed. Listing can be slow, so it is skipped when restoring a copy.
pub(super) fn may_mean_backup(selector: &Selector) -> bool {
    match selector {
        Selector::Latest | Selector::At(_) | Selector::NewestGood => true,
        Selector::Id(id) => is_snapshot_id(id),
        Selector::Undo | Selector::StandbyCopy => false,
    }
}

fn is_copy_id(word: &str) -> bool {
    let Some((node, time)) = word.strip_prefix('c').and_then(|rest| rest.split_once('-')) else { return false };
    node.parse::<u64>().is_ok() && u64::from_str_radix(time, 16).is_ok()
}

/// Adds the parts of a date and time that users omit: the seconds and the UTC offset.
fn to_rfc_3339(text: &str) -> String {
    let text = text.strip_suffix("utc").unwrap_or(text).trim_end().to_ascii_uppercase();
    let Some((day, clock)) = text.split_once(['T', ' ']) else { return text };
    let clock = clock.replace(' ', "");
    let (time, offset) = clock.split_at(clock.find(['Z', '+', '-']).unwrap_or(clock.len()));
    let seconds = if time.len() == "10:00".len() { ":00" } else { "" };
    let offset = if offset.is_empty() { "Z" } else { offset };
    format!("{day}T{time}{seconds}{offset}")
}

/// Converts an age in words, such as `1 hour 30 minutes ago`, to `1h30m`.
fn to_short_age(text: &str) -> String {
    let mut short = String::new();
    for word in text.strip_suffix(" ago").unwrap_or(text).split_whitespace() {
        let (number, unit) = word.split_at(word.bytes().take_while(u8::is_ascii_digit).count());
        // Do not merge two consecutive numbers. The space makes the result invalid instead.
        if !number.is_empty() && short.ends_with(|ch: char| ch.is_ascii_digit()) {
            short.push(' ');
        }
        short.push_str(number);
        short.push_str(match unit {
            "a" | "an" if number.is_empty() && short.is_empty() => "1",
            "sec" | "secs" | "second" | "seconds" => "s",
            "mins" | "minute" | "minutes" => "m",
            "hour" | "hours" => "h",
            "day" | "days" => "d",
            "week" | "weeks" => "w",
            other => other,
        });
    }
    short
}

/// Formats a date and time in UTC. Rounds up to a second, so that passing the text to `--at` finds the restore point.
pub(super) fn date(time: WallTime) -> String {
    let seconds = i64::try_from(time.0.div_ceil(1_000)).unwrap_or(i64::MAX);
    let Ok(time) = OffsetDateTime::from_unix_timestamp(seconds) else { return "an invalid time".to_owned() };
    format!("{} {:02}:{:02}:{:02} UTC", time.date(), time.hour(), time.minute(), time.second())
}

/// Like [`date`], but shows the milliseconds instead of rounding them up.
pub(super) fn exact_date(time: WallTime) -> String {
    let milliseconds = time.0 % 1_000;
    let whole = date(WallTime(time.0 - milliseconds));
    if milliseconds == 0 { whole } else { whole.replace(" UTC", &format!(".{milliseconds:03} UTC")) }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MINUTE: u64 = 60_000;
    const HOUR: u64 = 60 * MINUTE;
    const DAY: u64 = 24 * HOUR;

    /// 1970-01-31 00:00 UTC.
    const NOW: WallTime = WallTime(30 * DAY);

    #[test]
    fn parses_relative_and_absolute_times() {
        for (text, expected) in [
            ("1 hour ago", NOW.0 - HOUR),
            ("An hour ago", NOW.0 - HOUR),
            ("90m", NOW.0 - 90 * MINUTE),
            ("1h30m ago", NOW.0 - 90 * MINUTE),
            ("1 h 30 min ago", NOW.0 - 90 * MINUTE),
            (" 2 days 5 seconds ", NOW.0 - 2 * DAY - 5_000),
            ("2 weeks ago", NOW.0 - 14 * DAY),
            ("1970-01-02", DAY),
            ("1970-01-02 10:00", DAY + 10 * HOUR),
            ("1970-01-02 10:00:05 UTC", DAY + 10 * HOUR + 5_000),
            ("1970-01-02T10:00+01:00", DAY + 9 * HOUR),
            ("1970-01-02 10:00:00.5 -01:00", DAY + 11 * HOUR + 500),
            ("1970-01-02T10:00:00Z", DAY + 10 * HOUR),
            ("1970-01-02 10:00:00.612807+00", DAY + 10 * HOUR + 612),
            ("yesterday", NOW.0 - DAY),
        ] {
            assert_eq!(parse(text, NOW), Ok(Selector::At(WallTime(expected))), "{text}");
        }
    }

    #[test]
    fn id_is_never_parsed_as_a_duration() {
        assert_eq!(parse("Latest", NOW), Ok(Selector::Latest));
        for (id, is_backup) in [("1234567d", true), ("c0ffee12", true), ("c3-19b76daa800", false)] {
            let when = parse(id, NOW).unwrap();
            assert_eq!(when, Selector::Id(id.to_owned()));
            assert_eq!(may_mean_backup(&when), is_backup, "{id}");
        }
    }

    #[test]
    fn rejects_ambiguous_invalid_and_future_times() {
        for wrong in ["", "5", "ago", "1 30 minutes", "in 1 hour", "1.5 hours ago", "1 month ago", "1970-13-01"] {
            assert!(parse(wrong, NOW).unwrap_err().message.contains("is not a valid time"), "{wrong}");
        }
        assert!(parse("1970-01-31 02:00", NOW).unwrap_err().message.contains("in the future"));
        assert!(parse("10:00", NOW).unwrap_err().message.contains("in the future"));
        assert!(parse("1970-üü üüü", NOW).is_err());
    }

    #[test]
    fn displayed_time_rounds_up_so_it_selects_its_restore_point() {
        let shown = date(WallTime(DAY + 400));
        assert_eq!(shown, "1970-01-02 00:00:01 UTC");
        assert_eq!(parse(&shown, NOW), Ok(Selector::At(WallTime(DAY + 1_000))));
        assert_eq!(date(WallTime(u64::MAX)), "an invalid time");
    }

    #[test]
    fn requested_time_is_shown_without_rounding() {
        assert_eq!(exact_date(WallTime(DAY + 40)), "1970-01-02 00:00:00.040 UTC");
        assert_eq!(exact_date(WallTime(DAY)), "1970-01-02 00:00:00 UTC");
    }
}
