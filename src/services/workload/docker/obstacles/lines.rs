//! Finds the line of a service's key in a project's files. The result is only a pointer for the user, because only the
//! Compose tool interprets the files.

use std::path::PathBuf;

use postroad_host::input::read_text;

/// No manually maintained Compose file comes close to this size.
const FILE_BYTES_MAX: u64 = 4 << 20;

/// The names and contents of a project's files, in override order.
#[derive(Default)]
pub(crate) struct Lines(pub(crate) Vec<(String, String)>);

impl Lines {
    /// Reads the files. Unreadable files are skipped, because the Compose tool reports them. Pipes are also left to the
    /// tool, because they can be read only once.
    pub(crate) fn read(files: &[PathBuf]) -> Self {
        let read = |path: &PathBuf| Some((path.display().to_string(), read_text(path, FILE_BYTES_MAX).ok()?));
        Self(files.iter().filter(|path| path.is_file()).filter_map(read).collect())
    }

    /// Returns a location such as `services.web.volumes (compose.yaml:7)`. A key that comes from a YAML anchor gets the
    /// line of its service, and a service from an included file gets no line.
    pub(crate) fn place(&self, service: &str, key: &str) -> String {
        let find = |path: &[&str]| self.0.iter().rev().find_map(|(file, text)| Some((file, line(text, path)?)));
        match find(&["services", service, key]).or_else(|| find(&["services", service])) {
            Some((file, line)) => format!("services.{service}.{key} ({file}:{line})"),
            None => format!("services.{service}.{key}"),
        }
    }
}

/// Returns the line number of the last key in `path`, assuming that each key starts a line.
fn line(text: &str, path: &[&str]) -> Option<usize> {
    let mut open: Vec<(usize, &str)> = Vec::new();
    for (number, line) in text.lines().enumerate() {
        let words = line.trim_start();
        let Some((key, _)) = words.split_once(':') else { continue };
        if words.starts_with('#') {
            continue;
        }
        let indent = line.len() - words.len();
        open.retain(|(outer, _)| *outer < indent);
        open.push((indent, key.trim_end().trim_matches(['"', '\''])));
        if open.iter().map(|(_, key)| key).eq(path) {
            return Some(number + 1);
        }
    }
    None
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_key_is_found_in_the_last_file_that_has_it() {
        let base = "volumes:\r\n  web:\r\nservices:\r\n  db:\r\n    ports: []\r\n# web:\r\n  'web':\r\n    labels:\r\n      \
                    ports: a\r\n    ports:\r\n    - 1:2\r\n    pid: host\r\n";
        let more = "services:\n    web:\n        pid: host\n";
        let lines = Lines(vec![("a.yaml".to_owned(), base.to_owned()), ("b.yaml".to_owned(), more.to_owned())]);
        assert_eq!(lines.place("web", "ports"), "services.web.ports (a.yaml:10)");
        assert_eq!(lines.place("web", "pid"), "services.web.pid (b.yaml:3)");
        assert_eq!(lines.place("db", "volumes"), "services.db.volumes (a.yaml:4)");
        assert_eq!(lines.place("cache", "volumes"), "services.cache.volumes");
    }
}
