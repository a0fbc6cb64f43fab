//! Stores contexts in the user's configuration directory: one file per cluster, and one for the current context's name.

use std::{
    env,
    fs::{self, File},
    io::{self, ErrorKind, Write as _},
    path::{self, Path, PathBuf},
    time::SystemTime,
};

use postroad_client::ssh::Target;
use postroad_cluster::{id::Name, printable::some};
use postroad_host::{input, output::errors::Failure};
use toml_edit::{ArrayOfTables, DocumentMut, Item, Table, value};

/// Ten times the size of a context for the largest supported cluster.
const BYTES_MAX: u64 = 1 << 20;

/// The file with the name of the current context.
const CURRENT: &str = "current";

/// The extension of the file that records which host to try first.
const LAST_HOST_EXTENSION: &str = "last";

/// The extension of the file that records which of the cluster's addresses have been compared with the context.
const CHECKED_EXTENSION: &str = "checked";

/// The connection details for one cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct SavedContext {
    pub(crate) name: Name,
    /// The hosts, in the order to try them.
    pub(crate) hosts: Vec<Host>,
    /// The path of the authority file, if it is on this machine.
    pub(crate) authority: Option<PathBuf>,
}

/// A host of a context.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Host {
    pub(crate) target: Target,
    /// The name of its node.
    pub(crate) node: Name,
}

/// Why a context file is invalid.
#[derive(Debug, thiserror::Error)]
enum ParseError {
    #[error(transparent)]
    Toml(#[from] toml_edit::TomlError),
    #[error("unknown key {0:?}")]
    UnknownKey(String),
    #[error("a host is missing {0}")]
    MissingHostKey(&'static str),
    #[error("{}", .0.message)]
    InvalidTarget(Failure),
    #[error("{0:?} is not a valid node name")]
    InvalidNodeName(String),
    #[error("it has no [[hosts]]")]
    NoHosts,
    #[error("authority must be a quoted path")]
    InvalidAuthority,
}

impl SavedContext {
    /// Reads the context with this name, if it exists.
    pub(crate) fn read(name: &Name) -> Result<Option<Self>, Failure> {
        let Ok(path) = file(name) else { return Ok(None) };
        let Some(text) = read_if_exists(&path)? else { return Ok(None) };
        Self::parse(name, &text).map(Some).map_err(|error| unreadable(&path, &error.to_string()))
    }

    fn parse(name: &Name, text: &str) -> Result<Self, ParseError> {
        let document: DocumentMut = text.parse()?;
        if let Some((key, _)) = document.iter().find(|(key, _)| !matches!(*key, "authority" | "hosts")) {
            return Err(ParseError::UnknownKey(key.to_owned()));
        }
        let mut hosts = Vec::new();
        for table in document.get("hosts").and_then(Item::as_array_of_tables).into_iter().flatten() {
            let text = |key: &'static str| table.get(key).and_then(Item::as_str).ok_or(ParseError::MissingHostKey(key));
            let target = text("target")?;
            let node = text("node")?;
            hosts.push(Host {
                target: target.parse().map_err(ParseError::InvalidTarget)?,
                node: node.parse().map_err(|_| ParseError::InvalidNodeName(node.to_owned()))?,
            });
        }
        if hosts.is_empty() {
            return Err(ParseError::NoHosts);
        }
        let authority = document.get("authority").map(|item| item.as_str().ok_or(ParseError::InvalidAuthority));
        Ok(Self { name: name.clone(), hosts, authority: authority.transpose()?.map(PathBuf::from) })
    }

    /// Saves the context, replacing any context with the same name.
    pub(crate) fn save(&self) -> Result<(), Failure> {
        let path = file(&self.name)?;
        let mut document = DocumentMut::new();
        if let Some(authority) = &self.authority {
            let authority = path::absolute(authority).map_err(|error| unwritable(&path, &error))?;
            document["authority"] = value(authority.display().to_string());
        }
        let mut hosts = ArrayOfTables::new();
        for host in &self.hosts {
            let mut table = Table::new();
            table["target"] = value(host.target.as_str());
            table["node"] = value(host.node.as_str());
            hosts.push(table);
        }
        document["hosts"] = Item::ArrayOfTables(hosts);
        write(&path, &document.to_string())
    }

    /// Makes this the current context.
    pub(crate) fn make_current(&self) -> Result<(), Failure> {
        write(&directory()?.join(CURRENT), &format!("{}\n", self.name))
    }

    /// Returns the file in which commands record the host that they chose.
    pub(crate) fn last_host_file(&self) -> Option<PathBuf> {
        Some(file(&self.name).ok()?.with_extension(LAST_HOST_EXTENSION))
    }

    /// Returns the time of the last change to the context.
    pub(super) fn modified(&self) -> Option<SystemTime> {
        fs::metadata(file(&self.name).ok()?).and_then(|metadata| metadata.modified()).ok()
    }

    /// Returns the lines of the last [`Self::set_checked`]. They only save time, so errors are ignored.
    pub(super) fn checked(&self) -> Vec<String> {
        let text = file(&self.name).and_then(|path| read_if_exists(&path.with_extension(CHECKED_EXTENSION)));
        text.ok().flatten().map_or_default(|text| text.lines().map(str::to_owned).collect())
    }

    pub(super) fn set_checked(&self, lines: &[String]) {
        let _ = file(&self.name).and_then(|path| write(&path.with_extension(CHECKED_EXTENSION), &lines.join("\n")));
    }

    pub(crate) fn targets(&self) -> Vec<Target> {
        self.hosts.iter().map(|host| host.target.clone()).collect()
    }
}

/// Returns the sorted names of all contexts.
pub(crate) fn names() -> Result<Vec<Name>, Failure> {
    let Ok(directory) = directory() else { return Ok(Vec::new()) };
    let entries = match fs::read_dir(&directory) {
        // A service user often has no home directory, and sudo may keep another user's `HOME`.
        Err(error) if is_absent(&error) || error.kind() == ErrorKind::PermissionDenied => return Ok(Vec::new()),
        entries => entries.map_err(|error| unreadable(&directory, &error.to_string()))?,
    };
    let name = |entry: fs::DirEntry| entry.file_name().to_str()?.strip_suffix(".toml")?.parse().ok();
    let mut names: Vec<Name> = entries.flatten().filter_map(name).collect();
    names.sort_unstable();
    Ok(names)
}

/// Returns the most recently selected context, even if it has been removed. Falls back to the only context.
pub(crate) fn current() -> Result<Option<Name>, Failure> {
    let names = names()?;
    if names.is_empty() {
        return Ok(None);
    }
    let chosen = read_if_exists(&directory()?.join(CURRENT))?.and_then(|text| text.trim().parse().ok());
    Ok(chosen.or_else(|| names.first().filter(|_| names.len() == 1).cloned()))
}

/// Returns the context to use when a command does not specify one.
pub(crate) fn chosen() -> Result<Name, Failure> {
    current()?.ok_or_else(|| not_found_error("there are several contexts, but none is selected".to_owned()))
}

/// Reads the context with this name, and fails if it does not exist.
pub(crate) fn named(text: &str) -> Result<SavedContext, Failure> {
    let found = text.parse().ok().map(|name| SavedContext::read(&name)).transpose()?.flatten();
    found.ok_or_else(|| not_found_error(format!("context {text:?} not found")))
}

fn not_found_error(message: String) -> Failure {
    let names = names().unwrap_or_default();
    Failure::not_found("CONTEXT_UNKNOWN", message).hint(if names.is_empty() {
        "Add one: postroad context add NAME TARGET".to_owned()
    } else {
        format!("Select one of {}: postroad context use NAME", some(names.iter().map(Name::as_str)))
    })
}

/// Deletes a context's file. If it was current, no other context becomes current, because the next command would then
/// change a different cluster.
pub(crate) fn remove(name: &Name) -> Result<(), Failure> {
    let path = file(name)?;
    // These files are missing if the context was never used.
    for extension in [LAST_HOST_EXTENSION, CHECKED_EXTENSION] {
        let _ = fs::remove_file(path.with_extension(extension));
    }
    fs::remove_file(&path).map_err(|error| unwritable(&path, &error))
}

/// Returns the directory in which contexts are stored.
pub(crate) fn directory() -> Result<PathBuf, Failure> {
    let variable = |name: &str| env::var_os(name).map(PathBuf::from).filter(|path| path.is_absolute());
    let above = variable("XDG_CONFIG_HOME").or_else(|| Some(variable("HOME")?.join(".config")));
    above.map(|above| above.join("postroad/contexts")).ok_or_else(|| {
        Failure::failed("CONTEXT_FILE", "cannot store contexts, because this user has no home directory")
            .hint("Set XDG_CONFIG_HOME")
    })
}

fn file(name: &Name) -> Result<PathBuf, Failure> {
    Ok(directory()?.join(format!("{name}.toml")))
}

fn is_absent(error: &io::Error) -> bool {
    matches!(error.kind(), ErrorKind::NotFound | ErrorKind::NotADirectory)
}

fn read_if_exists(path: &Path) -> Result<Option<String>, Failure> {
    match input::read_text(path, BYTES_MAX) {
        Err(error) if is_absent(&error) => Ok(None),
        read => read.map(Some).map_err(|error| unreadable(path, &error.to_string())),
    }
}

/// Replaces the file atomically. Readers see either the old or the new content, even after a crash.
fn write(path: &Path, text: &str) -> Result<(), Failure> {
    let temporary = path.with_extension(format!("{}.new", std::process::id()));
    let written = fs::create_dir_all(directory()?).and_then(|()| {
        let mut file = File::create(&temporary)?;
        file.write_all(text.as_bytes())?;
        file.sync_all()?;
        fs::rename(&temporary, path)
    });
    written.map_err(|error| unwritable(path, &error))
}

fn unreadable(path: &Path, why: &str) -> Failure {
    Failure::failed("CONTEXT_FILE", format!("could not read {}: {}", path.display(), why.trim_end()))
        .hint("Fix the file, or move it away and run postroad context add")
}

fn unwritable(path: &Path, error: &io::Error) -> Failure {
    Failure::failed("CONTEXT_FILE", format!("could not write {}: {error}", path.display()))
}
