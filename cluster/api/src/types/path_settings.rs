//! Finds the environment variables and command options that can tell a program where its data is, such as `PGDATA` and
//! `--datadir`.

use std::{collections::BTreeMap, path::Path};

use serde::{Deserialize, Serialize};

/// An option counts only if its name contains one of these words, because a command may also be a shell script.
const OPTION_WORDS: [&str; 4] = ["data", "db", "dir", "path"];

/// PostgreSQL's option for its data directory.
pub const DATA_OPTION: &str = "-D";

/// The [`PathSettings`] of each service.
pub type ServicePaths = BTreeMap<String, PathSettings>;

/// The settings of an image, a definition or a workload whose value is an absolute path, by name.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct PathSettings {
    pub variables: BTreeMap<String, String>,
    /// `None` if no command is set.
    pub options: Option<BTreeMap<String, String>>,
}

impl PathSettings {
    #[must_use]
    pub fn new(variables: &[(&str, &str)], command: &[&str]) -> Self {
        let mut settings = Self::default();
        for (name, value) in variables {
            if let Some(path) = path_in(value) {
                settings.variables.insert((*name).to_owned(), path.to_owned());
            }
        }
        if !command.is_empty() {
            settings.options = Some(options(command));
        }
        settings
    }

    /// Replaces each value outside of these directories with an empty string. A password may start with a slash too.
    pub fn hide_outside(&mut self, directories: &[&str]) {
        let options = self.options.iter_mut().flat_map(BTreeMap::values_mut);
        for value in self.variables.values_mut().chain(options) {
            if !directories.iter().any(|directory| Path::new(value.as_str()).starts_with(directory)) {
                value.clear();
            }
        }
    }
}

/// Returns the absolute path that a value names, either directly or as a URL such as `sqlite:///data/app.db`.
fn path_in(value: &str) -> Option<&str> {
    let path = match value.split_once(':') {
        None => value,
        Some((scheme, rest)) if scheme == "file" || scheme.starts_with("sqlite") => rest.split('?').next()?,
        // This is another URL, or a list such as `PATH`.
        Some(_) => return None,
    };
    let slashes = path.len() - path.trim_start_matches('/').len();
    path.get(slashes.checked_sub(1)?..)
}

/// Reads `--name PATH`, `--name=PATH` and `name=PATH`.
fn options(command: &[&str]) -> BTreeMap<String, String> {
    let mut found = BTreeMap::new();
    let mut previous = "";
    for word in command.iter().flat_map(|argument| argument.split_whitespace()) {
        let (name, value) = word.split_once('=').unwrap_or((previous, word));
        let lowercase = name.to_lowercase();
        if (name == DATA_OPTION || OPTION_WORDS.iter().any(|known| lowercase.contains(known)))
            && let Some(path) = path_in(value.trim_matches(['"', '\'']))
        {
            found.insert(name.to_owned(), path.to_owned());
        }
        previous = if word.starts_with('-') && !word.contains('=') { word } else { "" };
    }
    found
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_absolute_paths_and_their_urls_are_paths() {
        for (value, expected) in [
            ("/pg/data", Some("/pg/data")),
            ("sqlite:////data/app.db", Some("/data/app.db")),
            ("file:/data/app.db?password=hush", Some("/data/app.db")),
            ("postgres://ann:hush@db/shop", None),
            ("/data/bin:/usr/bin", None),
            ("data", None),
            ("", None),
        ] {
            assert_eq!(path_in(value), expected, "{value}");
        }
    }

    #[test]
    fn options_are_read_in_each_spelling() {
        for (command, expected) in [
            (&["mysqld", "--datadir=/db", "--user=mysql"][..], "--datadir /db"),
            (&["sh", "-c", "exec mongod --dbpath '/db'"], "--dbpath /db"),
            (&["postgres", "-D", "/a", "-c", "data_directory=/b"], "-D /a data_directory /b"),
            (&["sh", "-c", "mkdir -p /db/a; rmdir /db/b"], ""),
        ] {
            let found: Vec<String> = options(command).iter().map(|(name, path)| format!("{name} {path}")).collect();
            assert_eq!(found.join(" "), expected);
        }
    }
}
