//! Saved contexts: a file for each cluster in the user's configuration directory, and one that names the current.

use std::{
    env,
    fs::{self, File},
    io::{self, ErrorKind, Write as _},
    path::{self, Path, PathBuf},
};

use postroad_client::ssh::Target;
use postroad_cluster::{id::Name, printable::some};
use postroad_host::{input, output::errors::Failure};
use toml_edit::{ArrayOfTables, DocumentMut, Item, Table, value};

/// A context of the largest cluster has a tenth of this.
const BYTES_MAX: u64 = 1 << 20;

/// The file with the name of the current context.
const CURRENT: &str = "current";

/// The extension of the file that names the host to try first.
const MEMORY: &str = "last";

/// How the operator's machine reaches one cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Saved {
    pub(crate) name: Name,
    /// In the order in which they are tried.
    pub(crate) hosts: Vec<Host>,
    /// The authority's file, if this machine has it.
    pub(crate) authority: Option<PathBuf>,
}

/// A host of a context.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Host {
    pub(crate) target: Target,
    /// The name of its node.
    pub(crate) node: Name,
}

impl Saved {
    /// The context of this name, if there is one.
    pub(crate) fn read(name: &Name) -> Result<Option<Self>, Failure> {
        let Ok(path) = file(name) else { return Ok(None) };
        let Some(text) = read_if_there(&path)? else { return Ok(None) };
        Self::parse(name, &text).map(Some).map_err(|why| unreadable(&path, &why))
    }

    fn parse(name: &Name, text: &str) -> Result<Self, String> {
        let document: DocumentMut = text.parse().map_err(|error: toml_edit::TomlError| error.to_string())?;
        if let Some((key, _)) = document.iter().find(|(key, _)| !matches!(*key, "authority" | "hosts")) {
            return Err(format!("the key {key:?} is unknown"));
        }
        let mut hosts = Vec::new();
        for table in document.get("hosts").and_then(Item::as_array_of_tables).into_iter().flatten() {
            let text = |key: &str| table.get(key).and_then(Item::as_str).ok_or_else(|| format!("a host has no {key}"));
            let target = text("target")?;
            let node = text("node")?;
            hosts.push(Host {
                target: target.parse().map_err(|failure: Failure| failure.message)?,
                node: node.parse().map_err(|_| format!("{node:?} is not a node's name"))?,
            });
        }
        if hosts.is_empty() {
            return Err("it has no [[hosts]]".to_owned());
        }
        let authority = document.get("authority").map(|item| item.as_str().ok_or("authority is not a path in quotes"));
        Ok(Self { name: name.clone(), hosts, authority: authority.transpose()?.map(PathBuf::from) })
    }

    /// Writes the context, in place of one with the same name.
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

    /// Makes it the context of commands that name none.
    pub(crate) fn make_current(&self) -> Result<(), Failure> {
        write(&directory()?.join(CURRENT), &format!("{}\n", self.name))
    }

    /// Where commands note which of the hosts they have chosen.
    pub(crate) fn memory_file(&self) -> Option<PathBuf> {
        Some(file(&self.name).ok()?.with_extension(MEMORY))
    }

    pub(crate) fn targets(&self) -> Vec<Target> {
        self.hosts.iter().map(|host| host.target.clone()).collect()
    }
}

/// The names of all contexts, in order.
pub(crate) fn names() -> Result<Vec<Name>, Failure> {
    let Ok(directory) = directory() else { return Ok(Vec::new()) };
    let entries = match fs::read_dir(&directory) {
        // A service's user often has no home, and sudo may leave that of another user.
        Err(error) if is_absent(&error) || error.kind() == ErrorKind::PermissionDenied => return Ok(Vec::new()),
        entries => entries.map_err(|error| unreadable(&directory, &error.to_string()))?,
    };
    let name = |entry: fs::DirEntry| entry.file_name().to_str()?.strip_suffix(".toml")?.parse().ok();
    let mut names: Vec<Name> = entries.flatten().filter_map(name).collect();
    names.sort_unstable();
    Ok(names)
}

/// The context that was chosen last, even if it was removed since; else the only one.
pub(crate) fn current() -> Result<Option<Name>, Failure> {
    let names = names()?;
    if names.is_empty() {
        return Ok(None);
    }
    let chosen = read_if_there(&directory()?.join(CURRENT))?.and_then(|text| text.trim().parse().ok());
    Ok(chosen.or_else(|| names.first().filter(|_| names.len() == 1).cloned()))
}

/// The context for a command that names none.
pub(crate) fn chosen() -> Result<Name, Failure> {
    current()?.ok_or_else(|| absent("there are several contexts, and none is the current one".to_owned()))
}

/// The context of this name, which must exist.
pub(crate) fn named(text: &str) -> Result<Saved, Failure> {
    let found = text.parse().ok().map(|name| Saved::read(&name)).transpose()?.flatten();
    found.ok_or_else(|| absent(format!("there is no context {text:?}")))
}

fn absent(message: String) -> Failure {
    let names = names().unwrap_or_default();
    Failure::not_found("CONTEXT_UNKNOWN", message).hint(if names.is_empty() {
        "Add one: postroad context add NAME TARGET".to_owned()
    } else {
        format!("Choose among {}: postroad context use NAME", some(names.iter().map(Name::as_str)))
    })
}

/// Removes a context's file. If it was the current one, no other takes its place, since the next command would then
/// change another cluster.
pub(crate) fn remove(name: &Name) -> Result<(), Failure> {
    let path = file(name)?;
    // A context that was never used has no such file.
    let _ = fs::remove_file(path.with_extension(MEMORY));
    fs::remove_file(&path).map_err(|error| unwritable(&path, &error))
}

/// Where contexts are kept.
pub(crate) fn directory() -> Result<PathBuf, Failure> {
    let variable = |name: &str| env::var_os(name).map(PathBuf::from).filter(|path| path.is_absolute());
    let above = variable("XDG_CONFIG_HOME").or_else(|| Some(variable("HOME")?.join(".config")));
    above.map(|above| above.join("postroad/contexts")).ok_or_else(|| {
        Failure::failed("CONTEXT_FILE", "this user has no home directory for contexts").hint("Set XDG_CONFIG_HOME")
    })
}

fn file(name: &Name) -> Result<PathBuf, Failure> {
    Ok(directory()?.join(format!("{name}.toml")))
}

fn is_absent(error: &io::Error) -> bool {
    matches!(error.kind(), ErrorKind::NotFound | ErrorKind::NotADirectory)
}

fn read_if_there(path: &Path) -> Result<Option<String>, Failure> {
    match input::read_text(path, BYTES_MAX) {
        Err(error) if is_absent(&error) => Ok(None),
        read => read.map(Some).map_err(|error| unreadable(path, &error.to_string())),
    }
}

/// A reader finds the old content or the new, also after a crash.
fn write(path: &Path, text: &str) -> Result<(), Failure> {
    let aside = path.with_extension(format!("{}.new", std::process::id()));
    let written = fs::create_dir_all(directory()?).and_then(|()| {
        let mut file = File::create(&aside)?;
        file.write_all(text.as_bytes())?;
        file.sync_all()?;
        fs::rename(&aside, path)
    });
    written.map_err(|error| unwritable(path, &error))
}

fn unreadable(path: &Path, why: &str) -> Failure {
    Failure::failed("CONTEXT_FILE", format!("could not read {}: {}", path.display(), why.trim_end()))
        .hint("Correct it, or remove it and run postroad context add")
}

fn unwritable(path: &Path, error: &io::Error) -> Failure {
    Failure::failed("CONTEXT_FILE", format!("could not write {}: {error}", path.display()))
}
