//! Parsing and formatting helpers shared by workload options. An empty string means the default value.

use postroad_api::types::WorkloadSpec;
use postroad_cluster::printable::printable;

use crate::options::{Field, Line};

/// One option of a workload.
pub type Entry = Field<WorkloadSpec>;

/// Stores a parsed value, or returns the parse error.
pub(super) fn put<T>(place: &mut T, parsed: Result<T, String>) -> Result<(), String> {
    *place = parsed?;
    Ok(())
}

/// The value list of a single-valued option.
pub(super) fn one(value: Option<impl ToString>) -> Vec<String> {
    value.map_or_else(Vec::new, |value| vec![value.to_string()])
}

/// The `show` lines of an option that prints at most one line.
pub(super) fn line(label: &'static str, text: Option<impl AsRef<str>>) -> Vec<Line> {
    text.map_or_else(Vec::new, |text| vec![(label, printable(text.as_ref()).into_owned())])
}

pub(super) fn non_empty(text: &str) -> Option<String> {
    (!text.is_empty()).then(|| text.to_owned())
}

/// Reads the value of a key in a file, trimming surrounding whitespace.
#[allow(clippy::unnecessary_wraps, reason = "every reader of a key has this type")]
pub(super) fn trimmed(text: &str) -> Result<Vec<String>, String> {
    Ok(vec![text.trim().to_owned()])
}

/// Splits a string on commas and whitespace.
pub(super) fn items(text: &str) -> Vec<String> {
    let items = text.split(|ch: char| ch == ',' || ch.is_whitespace());
    items.filter_map(non_empty).collect()
}

/// The part before the first `=`.
pub(super) fn name_of(text: &str) -> &str {
    text.split_once('=').map_or(text, |(name, _)| name)
}

/// Splits a command as a shell does.
pub(super) fn words(text: &str) -> Result<Vec<String>, String> {
    shlex::split(text).ok_or_else(|| "a closing quote is missing".to_owned())
}

/// Joins words with shell quoting.
pub fn quoted(words: &[String]) -> String {
    // Quoting only fails on a NUL byte, which no command contains.
    shlex::try_join(words.iter().map(String::as_str)).unwrap_or_default()
}

/// Splits a command that runs on a host, where it must start with an absolute path.
pub fn command(text: &str) -> Result<Vec<String>, String> {
    let words = words(text)?;
    let reason = match words.first() {
        Some(path) if path.starts_with('/') => return Ok(words),
        Some(path) if path.starts_with('~') || path.starts_with("$HOME/") => {
            "use an absolute path: ~ and $HOME are not expanded, because the program runs on another host"
        }
        _ => "it must start with the absolute path of a program, such as \"/usr/bin/python3 /srv/api.py\"",
    };
    Err(reason.to_owned())
}

pub(super) fn number(text: &str) -> Result<Option<u32>, String> {
    if text.is_empty() {
        return Ok(None);
    }
    text.parse().map(Some).map_err(|_| "it must be a number, such as 30".to_owned())
}

/// Parses a number. The default is not stored, so that passing it explicitly starts no rollout and works at format
/// level 1.
pub(super) fn number_unless(default: u32, text: &str) -> Result<Option<u32>, String> {
    Ok(number(text)?.filter(|number| *number != default))
}

pub(super) fn positive(text: &str) -> Result<Option<u32>, String> {
    match text.trim_end_matches('%').parse() {
        Ok(number @ 1..) => Ok(Some(number)),
        _ if text.is_empty() => Ok(None),
        _ => Err("it must be a whole number above 0, such as 50".to_owned()),
    }
}

/// Parses a size such as `512M` or `2G` into bytes.
pub(super) fn size(text: &str) -> Result<Option<u64>, String> {
    if text.is_empty() {
        return Ok(None);
    }
    let text = text.trim().trim_end_matches(['B', 'b', 'i', 'I']);
    let units = [(['k', 'K'], 10), (['m', 'M'], 20), (['g', 'G'], 30), (['t', 'T'], 40)];
    let with_unit = units.into_iter().find_map(|(unit, shift)| Some((text.strip_suffix(unit)?, shift)));
    let (number, shift) = with_unit.unwrap_or((text, 0));
    let bytes = || {
        let (whole, fraction) = number.trim_end().split_once('.').unwrap_or((number.trim_end(), ""));
        // At most two decimals are accepted, because in many countries 1.024 means 1024.
        let divisor = [1, 10, 100].get(fraction.len())?;
        format!("{whole}{fraction}").parse::<u64>().ok()?.checked_mul(1 << shift).map(|bytes| bytes / divisor)
    };
    bytes().filter(|bytes| *bytes > 0).map(Some).ok_or_else(|| "expected a size such as 512M or 1.5G".to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_sizes_and_commands_in_common_formats() {
        for (text, expected) in [
            ("512M", Some(Some(512 << 20))),
            ("2GiB", Some(Some(2 << 30))),
            ("4096", Some(Some(4_096))),
            (" 512 MB", Some(Some(512 << 20))),
            ("1.5g", Some(Some(3 << 29))),
            ("1.024M", None),
            ("", Some(None)),
            ("M", None),
            ("-1", None),
        ] {
            assert_eq!(size(text).ok(), expected, "{text}");
        }
        assert_eq!(command("/bin/sh -c 'echo $HOME; sleep 9'").unwrap(), ["/bin/sh", "-c", "echo $HOME; sleep 9"]);
        for text in ["~/x.sh", "~ann/x.sh", "$HOME/x.sh"] {
            assert!(command(text).is_err_and(|error| error.contains("runs on another host")), "{text}");
        }
        assert!(command("api --port 1").is_err() && command("/bin/sh 'x").is_err());
        assert_eq!((positive("150%"), positive(""), positive("0").is_err()), (Ok(Some(150)), Ok(None), true));
        assert!(positive("0.5").unwrap_err().contains("a whole number"));
    }
}
