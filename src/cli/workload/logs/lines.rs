//! Filters and orders a workload's log lines.

use std::iter::repeat;

use postroad_api::types::WorkloadOutput;
use postroad_cluster::printable::plain_line;
use postroad_core::{collect::StableSort as _, time::WallTime};
use postroad_host::output::errors::Failure;
use time::{OffsetDateTime, format_description::well_known::Rfc3339};

/// The maximum number of parts to read from one node. A node keeps 64, but a malicious one might never stop.
const PARTS_MAX: usize = 128;

/// The line that replaces output that was deleted before it could be read.
pub(super) const GAP_MARKER: &str =
    "postroad: some output is missing here: the node rotated its log before these lines could be read";

#[derive(Debug, Default)]
pub(super) struct Filter {
    /// The line prefix of the selected service.
    pub(super) prefix: String,
    /// The search text in lowercase. Nodes search for it themselves, unless they run an older release.
    pub(super) search: String,
    pub(super) since: Option<WallTime>,
    /// The number of recent lines to keep per node.
    pub(super) count: usize,
}

/// A line in the merged log of all nodes.
#[derive(Debug)]
pub(super) struct Line {
    /// The line's timestamp, or the last timestamp before it if it has none.
    pub(super) at: WallTime,
    pub(super) text: String,
}

/// What is printed in front of each line.
#[derive(Clone, Copy, Debug)]
pub(super) struct Prefixes {
    pub(super) has_time: bool,
    pub(super) has_node: bool,
}

/// Formats a time in RFC 3339 with milliseconds, followed by a space.
fn time_prefix(time: WallTime) -> Option<String> {
    let at = OffsetDateTime::from_unix_timestamp_nanos(i128::from(time.0) * 1_000_000).ok()?;
    Some(format!("{}T{:02}:{:02}:{:02}.{:03}Z ", at.date(), at.hour(), at.minute(), at.second(), at.millisecond()))
}

fn timed(part: &mut WorkloadOutput) -> Vec<(String, Option<WallTime>)> {
    let times = std::mem::take(&mut part.times).into_iter().chain(repeat(None));
    std::mem::take(&mut part.lines).into_iter().zip(times).collect()
}

impl Filter {
    fn matches(&self, text: &str) -> bool {
        text.starts_with(&self.prefix)
            && (self.search.is_empty() || plain_line(text).to_lowercase().contains(&self.search))
    }

    /// Filters a node's newest part, and prepends matching lines from earlier parts. Returns warnings.
    pub(super) fn select(
        &self,
        newest: &mut WorkloadOutput,
        earlier: impl Fn(&str) -> Result<WorkloadOutput, Failure>,
    ) -> Vec<String> {
        let node = newest.node.clone();
        let mut warnings = Vec::new();
        if newest.times.len() < newest.lines.len() && !(self.prefix.is_empty() && self.search.is_empty()) {
            warnings.push(format!(
                "only the newest 256 KiB of logs on {node} were searched, because it runs an older release"
            ));
        }
        let mut lines = timed(newest);
        let mut before = newest.earlier.take();
        let mut kept = Vec::new();
        let mut is_past = false;
        let mut has_missing_times = false;
        for _ in 0..PARTS_MAX {
            let is_recent = |time: Option<WallTime>| time >= self.since;
            let is_last = !lines.is_empty() && !lines.iter().any(|(_, time)| is_recent(*time));
            for (text, time) in lines.drain(..).rev() {
                if !is_recent(time) {
                    // A line without a timestamp is certainly too old if a later line is.
                    is_past |= time.is_some();
                    has_missing_times |= !is_past;
                } else if self.matches(&text) {
                    kept.push((text, time));
                }
            }
            match before.take().filter(|_| !is_last && kept.len() < self.count).map(|before| earlier(&before)) {
                Some(Ok(mut part)) => {
                    lines = timed(&mut part);
                    before = part.earlier;
                }
                Some(Err(failure)) => {
                    warnings.push(format!("could not read earlier lines from {node}: {}", failure.message));
                    break;
                }
                None => break,
            }
        }
        if has_missing_times {
            warnings.push(format!("--since skipped lines that an older release recorded without timestamps ({node})"));
        }
        kept.truncate(self.count);
        (newest.lines, newest.times) = kept.into_iter().rev().unzip();
        warnings
    }

    /// Filters a part that was just written. Lines without a timestamp are kept, because they are known to be new.
    /// A gap is marked whatever the filter is, because the missing lines might have matched.
    pub(super) fn select_new(&self, part: &mut WorkloadOutput) {
        let is_selected =
            |(text, time): &(String, Option<WallTime>)| self.matches(text) && (time.is_none() || *time >= self.since);
        let marker = part.has_gap.then(|| (GAP_MARKER.to_owned(), part.times.first().copied().flatten()));
        (part.lines, part.times) = marker.into_iter().chain(timed(part).into_iter().filter(is_selected)).unzip();
    }
}

/// Merges the lines of `parts` into `lines` in timestamp order.
pub(super) fn merge(lines: &mut Vec<Line>, parts: &[WorkloadOutput], prefixes: Prefixes) {
    let latest = lines.last().map_or(WallTime(0), |line| line.at);
    for part in parts {
        let name = if prefixes.has_node { format!("{}: ", part.node) } else { String::new() };
        // Keep a leading line without a timestamp behind the lines that are already waiting.
        let mut at = latest;
        for (index, text) in part.lines.iter().enumerate() {
            let written = part.times.get(index).copied().flatten();
            at = written.unwrap_or(at);
            let time = written.filter(|_| prefixes.has_time).and_then(time_prefix).unwrap_or_default();
            lines.push(Line { at, text: format!("{time}{name}{text}\n") });
        }
    }
    lines.stable_sort_by_key(|line| line.at);
}

/// Parses a `--since` value: a duration before now, a date, or a date and time.
pub(in crate::cli::workload) fn parse_since(text: &str, now: WallTime) -> Result<WallTime, String> {
    let dated = [text.to_owned(), format!("{text}T00:00:00Z")].map(|text| OffsetDateTime::parse(&text, &Rfc3339));
    if let Some(time) = dated.into_iter().flatten().next() {
        return Ok(WallTime(u64::try_from(time.unix_timestamp_nanos() / 1_000_000).unwrap_or(0)));
    }
    let wrong = || "use a format such as 90s, 30min, 1h30m, 2d, 2026-03-01 or 2026-03-01T10:00:00Z".to_owned();
    let mut rest = text;
    let mut ago = 0_u64;
    loop {
        let (number, after) = rest.split_at(rest.bytes().take_while(u8::is_ascii_digit).count());
        let (unit, after) = after.split_at(after.bytes().take_while(u8::is_ascii_alphabetic).count());
        let unit_ms = match unit {
            "s" => 1_000,
            "m" | "min" => 60_000,
            "h" => 3_600_000,
            "d" => 86_400_000,
            "w" => 604_800_000,
            _ => return Err(wrong()),
        };
        ago = ago.saturating_add(number.parse::<u64>().map_err(|_| wrong())?.saturating_mul(unit_ms));
        if after.is_empty() {
            return Ok(WallTime(now.0.saturating_sub(ago)));
        }
        rest = after;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Builds a part from lines such as `db | a@5`, where the timestamp follows the `@`.
    fn part(node: &str, lines: &[&str], earlier: Option<usize>) -> WorkloadOutput {
        let time = |line: &&str| line.split_once('@').map(|(_, time)| WallTime(time.parse().unwrap()));
        let times = lines.iter().map(time).collect();
        let lines = lines.iter().map(ToString::to_string).collect();
        WorkloadOutput {
            node: node.to_owned(),
            position: 0,
            lines,
            times,
            earlier: earlier.map(|earlier| earlier.to_string()),
            file: None,
            has_gap: false,
        }
    }

    #[test]
    fn reads_older_log_parts_only_while_they_may_match_the_filter() {
        let parts: [&[&str]; 4] = [&["db | old"], &["db | @1", "db2 | @2"], &["web | @3", "db | @4"], &["web | @5"]];
        for (service, since, count, expected, asked, warns) in [
            ("", None, 1, "web | @5", 0, false),
            ("", None, 0, "", 0, false),
            ("db | ", None, 2, "db | @1,db | @4", 2, false),
            ("db | ", None, 9, "db | old,db | @1,db | @4", 3, false),
            ("", Some(4), 9, "db | @4,web | @5", 2, false),
            ("db | ", Some(2), 9, "db | @4", 3, false),
            ("db | ", Some(1), 9, "db | @1,db | @4", 3, true),
            ("", Some(6), 9, "", 0, false),
        ] {
            let filter = Filter { prefix: service.to_owned(), since: since.map(WallTime), count, ..Filter::default() };
            let calls = std::cell::Cell::new(0);
            let mut newest = part("a", parts[3], Some(2));
            let warnings = filter.select(&mut newest, |before| {
                calls.set(calls.get() + 1);
                let index: usize = before.parse().unwrap();
                Ok(part("a", parts[index], index.checked_sub(1)))
            });
            let found = (newest.lines.join(","), calls.get(), !warnings.is_empty());
            assert_eq!(found, (expected.to_owned(), asked, warns), "{filter:?}");
        }
    }

    #[test]
    fn merges_node_logs_by_time_and_keeps_untimed_lines_in_place() {
        let mut lines = Vec::new();
        let parts = [part("a", &["@1", "@4", "then"], None), part("b", &["old", "@2", "@5"], None)];
        merge(&mut lines, &parts, Prefixes { has_time: false, has_node: true });
        let text: String = lines.into_iter().map(|line| line.text).collect();
        assert_eq!(text, "b: old\na: @1\nb: @2\na: @4\na: then\nb: @5\n");
    }

    #[test]
    fn gap_is_marked_even_if_no_line_matches_the_search() {
        let filter = Filter { search: "error".to_owned(), ..Filter::default() };
        let mut newer = WorkloadOutput { has_gap: true, ..part("a", &["ok@7", "ERROR@61005", "error"], None) };
        filter.select_new(&mut newer);
        let mut lines = Vec::new();
        merge(&mut lines, &[newer], Prefixes { has_time: true, has_node: false });
        let text: String = lines.into_iter().map(|line| line.text).collect();
        assert_eq!(
            text,
            format!("1970-01-01T00:00:00.007Z {GAP_MARKER}\n1970-01-01T00:01:01.005Z ERROR@61005\nerror\n")
        );
    }

    #[test]
    fn since_accepts_a_duration_or_a_date() {
        let since = |text| parse_since(text, WallTime(100_000_000)).ok().map(|time| time.0);
        for (text, expected) in [
            ("90s", Some(99_910_000)),
            ("1h30m", Some(94_600_000)),
            ("30min", Some(98_200_000)),
            ("99999999999999d", Some(0)),
            ("1970-01-02", Some(86_400_000)),
            ("1970-01-01T02:00:00.5+01:00", Some(3_600_500)),
        ] {
            assert_eq!(since(text), expected, "{text}");
        }
        for wrong in ["", "5", "h", "1h5", "-1h", "1.5h", "1ü", "1970-01-01T10:00"] {
            assert_eq!(since(wrong), None, "{wrong}");
        }
    }
}
