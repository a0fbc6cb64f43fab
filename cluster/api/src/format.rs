//! Formats times and numbers for commands and pages: `3 min ago`, `71 h 58 min`, `4.1 ms`, `48,212`, `256 MiB`.

use std::time::Duration;

use postroad_cluster::failure_domain::FailureDomain;
use postroad_core::time::WallTime;

/// Formats a duration using at most its two largest useful units.
pub fn duration(duration: Duration) -> String {
    let seconds = duration.as_secs();
    match seconds {
        0 => format!("{} ms", duration.as_millis()),
        1..60 => format!("{seconds} s"),
        60..3_600 => format!("{} min", seconds / 60),
        3_600..345_600 => match seconds % 3_600 / 60 {
            0 => format!("{} h", seconds / 3_600),
            minutes => format!("{} h {minutes} min", seconds / 3_600),
        },
        _ => format!("{} d", seconds / 86_400),
    }
}

/// Formats a past or future time relative to `now`.
pub fn relative_time(time: WallTime, now: WallTime) -> String {
    match (now.since(time), time.since(now)) {
        (past, future) if past < Duration::from_secs(1) && future < Duration::from_secs(1) => "now".to_owned(),
        (past, future) if past > future => format!("{} ago", duration(past)),
        (_, future) => format!("in {}", duration(future)),
    }
}

/// Formats the time of day in UTC.
pub fn time_of_day(time: WallTime) -> String {
    let seconds = time.0 / 1_000 % 86_400;
    format!("{:02}:{:02}:{:02} UTC", seconds / 3_600, seconds / 60 % 60, seconds % 60)
}

/// Formats an integer with thousands separators.
pub fn count(number: u64) -> String {
    let digits = number.to_string();
    let groups: Vec<&str> =
        digits.as_bytes().rchunks(3).rev().map(|group| str::from_utf8(group).unwrap_or("")).collect();
    groups.join(",")
}

/// Formats a count with its noun: `1 relay`, `2 relays`.
pub fn plural(number: u64, one: &str) -> String {
    format!("{} {one}{}", count(number), if number == 1 { "" } else { "s" })
}

/// Formats a size in binary units.
pub fn bytes(bytes: u64) -> String {
    const UNITS: [&str; 6] = ["KiB", "MiB", "GiB", "TiB", "PiB", "EiB"];
    if bytes < 1_024 {
        return format!("{bytes} B");
    }
    let mut value = bytes as f64 / 1_024.0;
    let mut unit = 0;
    while value >= 1_024.0 && unit + 1 < UNITS.len() {
        value /= 1_024.0;
        unit += 1;
    }
    if value < 10.0 && value.fract() >= 0.05 {
        format!("{value:.1} {}", UNITS[unit])
    } else {
        format!("{value:.0} {}", UNITS[unit])
    }
}

/// Formats a duration given in nanoseconds. Negligible durations are shown as `<1 µs`.
pub fn nanoseconds(ns: u64) -> String {
    match ns {
        0..1_000 => "<1 µs".to_owned(),
        1_000..1_000_000 => format!("{} µs", ns / 1_000),
        1_000_000..1_000_000_000 => format!("{}.{} ms", ns / 1_000_000, ns % 1_000_000 / 100_000),
        _ => duration(Duration::from_nanos(ns)),
    }
}

/// Formats a duration given in microseconds. It accepts any value without overflow, because some values come from other
/// nodes.
pub fn microseconds(us: u64) -> String {
    nanoseconds(us.saturating_mul(1_000))
}

pub fn rate(rate: f64) -> String {
    match rate {
        _ if rate <= 0.0 => "·".to_owned(),
        _ if rate < 9.95 => format!("{rate:.1}"),
        _ => count(rate.round() as u64),
    }
}

/// Formats a fraction as a percentage, without the percent sign.
pub fn percent(share: f64) -> String {
    match share * 100.0 {
        share if share <= 0.0 => "·".to_owned(),
        share if share < 0.1 => "<0.1".to_owned(),
        share if share < 9.95 => format!("{share:.1}"),
        share => format!("{share:.0}"),
    }
}

/// Formats a number, or returns a dot if it is zero.
pub fn nonzero(number: u64) -> String {
    if number == 0 { "·".to_owned() } else { count(number) }
}

/// Formats a failure domain for display.
pub fn describe_domain(domain: &FailureDomain) -> String {
    let parts =
        [("host", &domain.host), ("power", &domain.power), ("network", &domain.network), ("zone", &domain.zone)];
    let labelled = parts.iter().filter_map(|(word, name)| Some(format!("{word} {}", name.as_ref()?)));
    let labelled = labelled.collect::<Vec<_>>().join(", ");
    if labelled.is_empty() { "not declared".to_owned() } else { labelled }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn durations_show_at_most_two_units() {
        let cases = [
            (0, "0 ms"),
            (58, "58 ms"),
            (1_500, "1 s"),
            (240_000, "4 min"),
            (3_600_000, "1 h"),
            (71 * 3_600_000 + 58 * 60_000, "71 h 58 min"),
            (12 * 86_400_000, "12 d"),
        ];
        for (ms, expected) in cases {
            assert_eq!(duration(Duration::from_millis(ms)), expected);
        }
    }

    #[test]
    fn relative_times_cover_past_and_future() {
        let now = WallTime(1_000_000_000);
        assert_eq!(relative_time(now.before(Duration::from_mins(3)), now), "3 min ago");
        assert_eq!(relative_time(now.after(Duration::from_secs(30)), now), "in 30 s");
        assert_eq!(relative_time(now, now), "now");
        assert_eq!(
            [0, 86_399_999, 1_000_000_000].map(|ms| time_of_day(WallTime(ms))),
            ["00:00:00 UTC", "23:59:59 UTC", "13:46:40 UTC"]
        );
    }

    #[test]
    fn counts_use_thousands_separators_and_bytes_use_binary_units() {
        assert_eq!([0, 999, 1_000, 48_212, 1_234_567].map(count), ["0", "999", "1,000", "48,212", "1,234,567"]);
        assert_eq!(
            [1_023, 1_024, 1_536, 256 << 20, 5 << 30].map(bytes),
            ["1023 B", "1 KiB", "1.5 KiB", "256 MiB", "5 GiB"]
        );
    }

    #[test]
    fn numbers_are_compact_and_zero_is_shown_as_a_dot() {
        assert_eq!([999, 84_500, 1_250_000, 3_000_000_000].map(nanoseconds), ["<1 µs", "84 µs", "1.2 ms", "3 s"]);
        assert_eq!([0, 128, 8_192].map(microseconds), ["<1 µs", "128 µs", "8.1 ms"]);
        assert_eq!(microseconds(u64::MAX), "213503 d", "the largest value should be formatted");
        assert_eq!([0.0, 2.04, 1_234.4].map(rate), ["·", "2.0", "1,234"]);
        assert_eq!([0.0, 0.000_2, 0.025, 0.8].map(percent), ["·", "<0.1", "2.5", "80"]);
        assert_eq!([0, 12_345].map(nonzero), ["·", "12,345"]);
    }
}
