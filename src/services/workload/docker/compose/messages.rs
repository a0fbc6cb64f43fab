//! Extracts and redacts the Compose tool's errors and warnings. They quote the values that the tool could not parse,
//! which may be passwords.

use postroad_cluster::printable::cleaned;
use postroad_core::collect::StableSort;

/// Quoted text that follows one of these words is a name, and is safe to show.
const BEFORE_NAMES: [&str; 13] = [
    "The",
    "attribute",
    "config",
    "container",
    "file",
    "key",
    "network",
    "properties",
    "property",
    "secret",
    "service",
    "type",
    "volume",
];

/// The prefixes of progress lines.
const PROGRESS: [&str; 4] = ["Container ", "Image ", "Network ", "Volume "];

const MESSAGE_CHARS_MAX: usize = 400;

/// Extracts the error from the tool's standard error. Only the first line is used, because a value that failed
/// interpolation follows on its own line.
pub(super) fn error(errors: &str) -> Option<String> {
    let is_error = |line: &&str| {
        !line.is_empty() && !line.starts_with("time=") && !PROGRESS.iter().any(|start| line.starts_with(start))
    };
    let mut lines = errors.lines().map(str::trim).filter(is_error);
    let first = lines.next()?;
    // A line that ends in a colon only introduces a list of errors.
    let full =
        if first.ends_with(':') { format!("{first} {}", lines.next().unwrap_or_default()) } else { first.into() };
    Some(without_values(full.trim_end_matches('.')))
}

/// Extracts warnings, such as unset variables, from the tool's standard error. They are sorted and deduplicated,
/// because the tool repeats some and prints them in any order.
pub(super) fn warnings(errors: &str) -> Vec<String> {
    let warning = |line: &str| {
        let (_, quoted) = line.split_once("level=warning msg=")?;
        let text: String = serde_json::Deserializer::from_str(quoted).into_iter().next()?.ok()?;
        (!text.contains("`version` is obsolete")).then(|| without_values(text.trim_end_matches('.')))
    };
    let mut warnings: Vec<String> = errors.lines().filter_map(warning).collect();
    warnings.stable_sort();
    warnings.dedup();
    warnings
}

/// Returns the name of the variable if a warning reports that it is not set.
pub(super) fn unset_variable(warning: &str) -> Option<&str> {
    Some(warning.strip_prefix("The \"")?.split_once("\" variable is not set")?.0)
}

/// Truncates a message at the first quoted string that is not a name.
fn without_values(message: &str) -> String {
    let mut at = 0;
    while let Some(found) = message[at..].find(['"', '\'', '`']) {
        let (before, rest) = message.split_at(at + found);
        let is_apostrophe = rest.starts_with('\'') && before.ends_with(char::is_alphabetic);
        let word = before.trim_end().rsplit(' ').next().unwrap_or_default();
        match rest[1..].find(&rest[..1]) {
            _ if is_apostrophe => at += found + 1,
            Some(length) if BEFORE_NAMES.contains(&word) || rest[1..].starts_with("services[") => {
                at += found + length + 2;
            }
            _ => return cleaned(&format!("{before}…"), MESSAGE_CHARS_MAX),
        }
    }
    cleaned(message, MESSAGE_CHARS_MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    const UNSET: &str = r#"time="2026-01-05T17:59:15Z" level=warning msg="The \"NOPE\" variable is not set. Defaulting to a blank string.""#;

    #[test]
    fn error_keeps_names_and_redacts_values() {
        for (message, expected) in [
            (
                "invalid interpolation format for services.a.environment.P.\nYou may need to escape any $\nhush${",
                "invalid interpolation format for services.a.environment.P",
            ),
            (
                "failed to read /srv/e.env: line 2: unterminated quoted value \"hush",
                "failed to read /srv/e.env: line 2: unterminated quoted value …",
            ),
            (
                "failed to read e.env: line 1: unexpected character \"$\" in variable name \"A B$=hush\"",
                "failed to read e.env: line 1: unexpected character …",
            ),
            (
                "yaml: unmarshal errors:\n  line 3: cannot unmarshal !!str `hush` into a map",
                "yaml: unmarshal errors: line 3: cannot unmarshal !!str …",
            ),
            (
                "service \"a\" depends on undefined service \"b\": it can't start",
                "service \"a\" depends on undefined service \"b\": it can't start",
            ),
            (
                " Network a Creating\nadditional properties 'imagee' not allowed",
                "additional properties 'imagee' not allowed",
            ),
            (
                "Error response from daemon: Conflict. The container name \"/a\" is",
                "Error response from daemon: Conflict. The container name …",
            ),
        ] {
            assert_eq!(error(&format!("{UNSET}\n{message}\n")).unwrap(), expected);
        }
        assert_eq!(error(UNSET), None);
    }

    #[test]
    fn deduplicates_warnings() {
        let expected = "The \"NOPE\" variable is not set. Defaulting to a blank string";
        assert_eq!(warnings(&format!("{UNSET}\n Network a Creating\n{UNSET}\n")), [expected]);
        assert_eq!(unset_variable(expected), Some("NOPE"));
    }
}
