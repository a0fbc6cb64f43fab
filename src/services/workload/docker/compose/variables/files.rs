//! Chooses the files that Compose reads a workload's variables from. A workload keeps its files until `--variables`
//! names others, because two environments often share one project directory.

use std::{
    fs,
    path::{self, Path, PathBuf},
};

use postroad_api::types::comparison::VariableSources;
use postroad_cluster::printable::printable;
use postroad_core::collect::StableSort as _;
use postroad_host::output::{errors::Failure, shell::quoted_path};

use super::super::{shell::relative, tool::ENV_FILES};
use crate::workload::docker::{mounts::described::cleaned_path, obstacles::COMPOSE_INVALID};

/// The file that Compose reads by default, in the project's directory.
pub(super) const DEFAULT_FILE: &str = ".env";

/// Parts of the names of files that only show which variables exist.
const TEMPLATE_WORDS: [&str; 4] = ["dist", "example", "sample", "template"];

/// Each alternative file costs a full read of the project. Few projects have more environments than this.
const ALTERNATIVES_MAX: usize = 16;

/// The variables files of one project.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct VariableFiles {
    /// The project's directory, without symbolic links.
    directory: PathBuf,
    /// The names that the workload stores. Empty for the default file.
    names: Vec<String>,
}

impl VariableFiles {
    /// `paths` are absolute, or relative to the current directory.
    pub(in super::super) fn new(directory: &Path, paths: &[PathBuf]) -> Self {
        let mut files = Self { directory: resolved(directory), names: Vec::new() };
        files.names = paths.iter().map(|path| files.name_of(path)).collect();
        if files.names == [DEFAULT_FILE] {
            files.names.clear();
        }
        files
    }

    /// Chooses the files for the project in `compose_files`. `explicit` comes from `--variables`, `inherited` from
    /// `COMPOSE_ENV_FILES`, and `recorded` from the workload's current definition.
    ///
    /// # Errors
    /// Fails if a file does not exist, or if `inherited` differs from the files that the workload uses.
    pub fn choose(
        compose_files: &[PathBuf],
        explicit: &[PathBuf],
        inherited: &[PathBuf],
        recorded: Option<&VariableSources>,
    ) -> Result<Self, Failure> {
        let directory =
            Path::new(".").join(compose_files.first().and_then(|file| file.parent()).unwrap_or(Path::new("")));
        let requested = if explicit.is_empty() { inherited } else { explicit };
        if let Some(missing) = requested.iter().find(|path| !path.exists()) {
            let message = format!("the variables file {} does not exist", missing.display());
            return Err(rejection(
                &message,
                "Correct the path. A flag is relative to the current directory, and a key to its file",
            ));
        }
        let chosen = Self::new(&directory, requested);
        if !explicit.is_empty() {
            return Ok(chosen);
        }
        let Some(recorded) = recorded else { return Ok(chosen) };
        let kept = Self { names: recorded.files.clone(), ..chosen.clone() };
        if !inherited.is_empty() && chosen != kept {
            let message = format!(
                "the workload reads its variables from {}, but {ENV_FILES} is set to {}",
                kept.describe(),
                chosen.describe()
            );
            let hint = format!(
                "Unset {ENV_FILES} to keep {}. If the workload should use the other file from now on, run workload \
                 set or workload apply with {}",
                kept.describe(),
                flags(inherited)
            );
            return Err(rejection(&message, &hint));
        }
        if let Some(missing) = kept.paths().iter().find(|path| !path.exists()) {
            let message = format!("the workload reads its variables from {}, which does not exist", missing.display());
            let hint = "Put the file there, or give its new location to workload set or workload apply with \
                        --variables FILE. If the shell provides all variables, use --variables /dev/null";
            return Err(rejection(&message, hint));
        }
        Ok(kept)
    }

    /// The files to pass to Compose. Empty for the default file.
    pub fn paths(&self) -> Vec<PathBuf> {
        self.names.iter().map(|name| self.directory.join(name)).collect()
    }

    /// The files that Compose reads, including the default file.
    pub(super) fn read_paths(&self) -> Vec<PathBuf> {
        if self.names.is_empty() { vec![self.directory.join(DEFAULT_FILE)] } else { self.paths() }
    }

    pub(super) fn directory(&self) -> &Path {
        &self.directory
    }

    pub(super) fn names(&self) -> &[String] {
        &self.names
    }

    pub fn describe(&self) -> String {
        if self.names.is_empty() { DEFAULT_FILE.to_owned() } else { self.names.join(" and ") }
    }

    /// The error for an update that would read these files, although the stored settings match other files better.
    pub fn worse_match_than(&self, better: &Self) -> Failure {
        let message = format!(
            "the workload's current settings match {} better than {}, which this update would read",
            better.describe(),
            self.describe()
        );
        let hint = format!(
            "To keep them, run workload set or workload apply with {}, or set the key variables in the workload's file. If \
             the new values are intended, use {}",
            better.flags(),
            self.flags()
        );
        rejection(&message, &hint)
    }

    /// The flags that select these files.
    fn flags(&self) -> String {
        let paths = self.read_paths();
        if paths.iter().all(|path| path.exists()) { flags(&paths) } else { flags(&["/dev/null".into()]) }
    }

    /// Lists the other files in the project's directory that look like variables files, such as `.env.staging`.
    pub fn alternatives(&self) -> Vec<Self> {
        let mut paths = Vec::new();
        for entry in fs::read_dir(&self.directory).into_iter().flatten().flatten() {
            let name = entry.file_name().to_string_lossy().into_owned();
            let parts: Vec<&str> = name.split(['.', '-', '_']).collect();
            let is_template = parts.iter().any(|part| TEMPLATE_WORDS.contains(part));
            if parts.contains(&"env") && !is_template && name != DEFAULT_FILE && entry.path().is_file() {
                paths.push(entry.path());
            }
        }
        paths.stable_sort();
        paths.into_iter().take(ALTERNATIVES_MAX).map(|path| Self::new(&self.directory, &[path])).collect()
    }

    /// Returns the name under which a file is stored. It is relative to the project's directory, so that it is valid in
    /// another checkout. Only an absolute path outside of that directory stays absolute.
    pub(super) fn name_of(&self, path: &Path) -> String {
        let parent = Path::new(".").join(path.parent().unwrap_or(Path::new("")));
        let full = resolved(&parent).join(path.file_name().unwrap_or_default());
        if path.is_absolute() && !full.starts_with(&self.directory) {
            return cleaned_path(&path.to_string_lossy());
        }
        let name = relative(&self.directory.to_string_lossy(), &full.to_string_lossy());
        name.strip_prefix("./").unwrap_or(&name).to_owned()
    }
}

/// Returns the absolute path, without symbolic links if it exists.
pub(super) fn resolved(path: &Path) -> PathBuf {
    path.canonicalize().or_else(|_| path::absolute(path)).unwrap_or_else(|_| path.to_owned())
}

fn flags(paths: &[PathBuf]) -> String {
    paths.iter().map(|path| format!("--variables {}", quoted_path(path))).collect::<Vec<_>>().join(" ")
}

pub(super) fn rejection(message: &str, hint: &str) -> Failure {
    Failure::refused(COMPOSE_INVALID, printable(message)).hint(printable(hint))
}

#[cfg(test)]
mod tests {
    use tempfile::TempDir;

    use super::*;

    fn project(files: &str) -> TempDir {
        let directory = TempDir::new().unwrap();
        for name in files.split(' ') {
            fs::write(directory.path().join(name), "A=1\n").unwrap();
        }
        directory
    }

    #[test]
    fn workload_keeps_its_files_until_the_flag_names_others() {
        let directory = project(".env .env.staging .env.test");
        let paths = |names: &str| names.split_whitespace().map(|name| directory.path().join(name)).collect::<Vec<_>>();
        for (explicit, inherited, recorded, expected) in [
            ("", "", None, Ok("")),
            ("", ".env.staging", None, Ok(".env.staging")),
            ("", ".env .env.staging", None, Ok(".env .env.staging")),
            ("", "", Some(".env.staging"), Ok(".env.staging")),
            ("", "./.env.staging", Some(".env.staging"), Ok(".env.staging")),
            ("", ".env", Some(""), Ok("")),
            ("", ".env.test", Some(".env.staging"), Err("is set to .env.test")),
            ("", ".env.staging", Some(""), Err("is set to .env.staging")),
            ("", ".env", Some(".env.staging"), Err("is set to .env")),
            (".env.test", ".env", Some(".env.staging"), Ok(".env.test")),
            (".env", "", Some(".env.staging"), Ok("")),
            ("/dev/null", "", Some(".env.gone"), Ok("/dev/null")),
            ("", "", Some(".env.gone"), Err(".env.gone, which does not exist")),
            (".env.gone", "", None, Err(".env.gone does not exist")),
        ] {
            let recorded = recorded.map(|names: &str| VariableSources {
                files: names.split_whitespace().map(Into::into).collect(),
                ..VariableSources::default()
            });
            let chosen =
                VariableFiles::choose(&paths("compose.yaml"), &paths(explicit), &paths(inherited), recorded.as_ref());
            let case = format!("{explicit:?} {inherited:?} {recorded:?}: {chosen:?}");
            match expected {
                Ok(names) => assert_eq!(chosen.unwrap().names.join(" "), names, "{case}"),
                Err(end) => assert!(chosen.unwrap_err().message.ends_with(end), "{case}"),
            }
        }
    }

    #[test]
    fn alternatives_exclude_templates_and_other_files() {
        let directory = project(".env .env.staging .env.example .envrc test.env compose.yaml");
        let alternatives = VariableFiles::new(directory.path(), &[]).alternatives();
        assert_eq!(alternatives.iter().map(VariableFiles::describe).collect::<Vec<_>>(), [".env.staging", "test.env"]);
    }
}
