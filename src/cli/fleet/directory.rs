//! Reads a fleet directory, and reports the errors in all of its files together.

use std::{
    collections::BTreeMap,
    fs, io,
    path::{Path, PathBuf},
};

use postroad_api::{
    Failure, closest_match,
    types::{BalancerSet, ServerSpec},
};
use postroad_client::{
    options::{balancer, link::LinkOptions, server},
    plan::draft::Draft,
};
use postroad_cluster::{id::Name, media::table::Table, printable::printable};
use postroad_host::{
    config::{ConfigError, file, invalid, media::table},
    output::shell::quoted_path,
};

use super::forms::{BALANCER, CLUSTER, CLUSTER_FILE, Kind, LINK, MEDIA_FILE, SERVER};
use crate::cli::{options::file::Source, workload};

/// The resources of one kind, each with its file.
pub(super) type Declared<T> = BTreeMap<Name, (Source, T)>;

/// The parsed contents of a fleet directory.
#[derive(Default)]
pub(super) struct Files {
    pub(super) cluster: Option<Source>,
    pub(super) links: Declared<LinkOptions>,
    pub(super) balancers: Declared<BalancerSet>,
    pub(super) servers: Declared<ServerSpec>,
    pub(super) workloads: Declared<Draft>,
    pub(super) media: Option<(PathBuf, Table)>,
    /// Warnings about ignored files that were probably meant to be read.
    pub(super) warnings: Vec<String>,
}

/// Combines the errors in the files into one failure.
pub(super) fn to_config_error(errors: &[ConfigError]) -> Failure {
    invalid(errors, "").hint("Nothing was changed")
}

/// Converts a failure into an error that points to the relevant key.
pub(super) fn located(source: &Source, failure: &Failure) -> ConfigError {
    let hint = failure.hint.as_deref().unwrap_or_default();
    source.error(source.guess_value(&failure.message, hint), &failure.message, hint)
}

fn unreadable(path: &Path, error: &io::Error) -> Failure {
    Failure::failed("CONFIG_UNREADABLE", printable(&format!("could not read {}: {error}", path.display())))
        .hint("Fix the problem, or move it out of the fleet directory")
}

/// Lists a folder's entries by name, skipping hidden files and editor lock files.
fn listed(folder: &Path) -> Result<Vec<(String, PathBuf)>, Failure> {
    let entries = fs::read_dir(folder).and_then(Iterator::collect::<io::Result<Vec<_>>>);
    let mut found = BTreeMap::new();
    for entry in entries.map_err(|error| unreadable(folder, &error))? {
        let name = entry.file_name().to_string_lossy().into_owned();
        if !name.starts_with(['.', '#', '~']) {
            found.insert(name, entry.path());
        }
    }
    Ok(found.into_iter().collect())
}

fn is_toml(name: &str) -> bool {
    Path::new(name).extension().is_some_and(|extension| extension.eq_ignore_ascii_case("toml"))
}

fn text(path: &Path) -> Result<String, Failure> {
    file::read_text(path).map_err(|error| unreadable(path, &error))
}

impl Files {
    /// Like [`Self::read`], but fails if the directory has no fleet files.
    pub(super) fn read_to_apply(directory: &Path) -> Result<Self, Failure> {
        let files = if directory.is_dir() { Self::read(directory)? } else { Self::default() };
        if files.sources().next().is_some() || files.media.is_some() {
            return Ok(files);
        }
        let path = quoted_path(directory);
        let (found, hint) = if directory.is_file() {
            (
                "is a file",
                format!("Pass the fleet directory. To apply a single workload: postroad workload apply {path}"),
            )
        } else {
            ("contains no fleet files", format!("To create them: postroad export {path}"))
        };
        Err(Failure::failed("CONFIG_UNREADABLE", format!("{path} {found}")).hint(hint))
    }

    pub(super) fn read(directory: &Path) -> Result<Self, Failure> {
        let mut files = Self::default();
        let mut errors = Vec::new();
        let mut media = None;
        let folders = Kind::WITH_FOLDER.map(Kind::folder);
        for (name, path) in listed(directory)? {
            // Ignore case, so that a fleet means the same on case-insensitive file systems.
            let lower = name.to_lowercase();
            if let Some(kind) = Kind::WITH_FOLDER.into_iter().find(|kind| kind.folder() == lower) {
                files.read_folder(kind, &path, &mut errors)?;
            } else if lower == CLUSTER_FILE && files.cluster.is_none() {
                let source = CLUSTER.parse(&path, &text(&path)?).finish();
                files.cluster = source.map_err(|found| errors.extend(found)).ok();
            } else if lower == MEDIA_FILE && media.is_none() {
                media = Some(path);
            } else if path.is_dir() {
                // Reject a misspelled folder, because `--prune` would remove everything that it describes.
                let meant = closest_match(&lower, folders.iter().map(String::as_str));
                let has_files = || listed(&path).is_ok_and(|all| all.iter().any(|(name, _)| is_toml(name)));
                if let Some(meant) = meant.filter(|meant| !directory.join(meant).exists() && has_files()) {
                    let message = format!("directory {} would be ignored; did you mean {meant}?", path.display());
                    return Err(Failure::failed("CONFIG_INVALID", printable(&message)).hint("Rename it"));
                }
            } else if is_toml(&name) {
                let places = format!("{CLUSTER_FILE}, {MEDIA_FILE} and the files in {}", folders.join(", "));
                files.warn(&path, &format!("a fleet consists of {places}"));
            }
        }
        if !errors.is_empty() {
            return Err(to_config_error(&errors));
        }
        if let Some(path) = media {
            let table = table::parse(&path, &text(&path)?)?;
            files.media = Some((path, table));
        }
        Ok(files)
    }

    fn warn(&mut self, path: &Path, why: &str) {
        self.warnings.push(printable(&format!("ignoring {}: {why}", path.display())).into_owned());
    }

    /// Reads the files of one kind. Subfolders are ignored, so operators can use them for Compose projects and the
    /// like.
    fn read_folder(&mut self, kind: Kind, folder: &Path, errors: &mut Vec<ConfigError>) -> Result<(), Failure> {
        for (name, path) in listed(folder)? {
            if is_toml(&name) && !path.is_dir() {
                errors.extend(self.add_resource(kind, &path, &text(&path)?).err().unwrap_or_default());
            } else if name.to_lowercase().strip_suffix(".txt").is_some_and(is_toml) {
                self.warn(&path, "its name ends in .txt, probably added by an editor");
            }
        }
        Ok(())
    }

    /// Parses one resource's file and adds the resource.
    pub(super) fn add_resource(&mut self, kind: Kind, path: &Path, text: &str) -> Result<(), Vec<ConfigError>> {
        match kind {
            Kind::Link => declare(&mut self.links, LINK.parse(path, text).finish()?, |_, source| {
                LinkOptions::read(&source.given())
            }),
            Kind::Balancer => declare(&mut self.balancers, BALANCER.parse(path, text).finish()?, |_, source| {
                balancer::read(&source.given())
            }),
            Kind::Server => declare(&mut self.servers, SERVER.parse(path, text).finish()?, |name, source| {
                server::change(name, &ServerSpec::default(), &source.given())
            }),
            Kind::Workload => declare(&mut self.workloads, workload::file::source(path, text)?, |name, source| {
                Draft::declared(name, &source.given().into())
            }),
            Kind::Setting | Kind::Acme | Kind::Media => Ok(()),
        }
    }

    /// Iterates over all files except the media table.
    pub(super) fn sources(&self) -> impl Iterator<Item = &Source> {
        self.cluster.iter().chain(self.resources().map(|(_, _, source)| source))
    }

    pub(super) fn resources(&self) -> impl Iterator<Item = (Kind, &Name, &Source)> {
        fn with_kind<T>(kind: Kind, all: &Declared<T>) -> impl Iterator<Item = (Kind, &Name, &Source)> {
            all.iter().map(move |(name, (source, _))| (kind, name, source))
        }
        with_kind(Kind::Link, &self.links)
            .chain(with_kind(Kind::Balancer, &self.balancers))
            .chain(with_kind(Kind::Server, &self.servers))
            .chain(with_kind(Kind::Workload, &self.workloads))
    }

    pub(super) fn source(&self, kind: Kind, name: &str) -> Option<&Source> {
        fn find<'a, T>(all: &'a Declared<T>, name: &str) -> Option<&'a Source> {
            all.get(&name.parse::<Name>().ok()?).map(|(source, _)| source)
        }
        match kind {
            Kind::Setting | Kind::Acme => self.cluster.as_ref(),
            Kind::Link => find(&self.links, name),
            Kind::Balancer => find(&self.balancers, name),
            Kind::Server => find(&self.servers, name),
            Kind::Workload => find(&self.workloads, name),
            Kind::Media => None,
        }
    }
}

fn declare<T>(
    all: &mut Declared<T>,
    source: Source,
    read: fn(&Name, &Source) -> Result<T, Failure>,
) -> Result<(), Vec<ConfigError>> {
    let name = source.name.clone().expect("a file without a name has an error");
    if let Some((other, _)) = all.get(&name) {
        let message = format!("the name {name} is already used in {}", other.path.display());
        let error = source.error(None, &message, "remove one of the files, or use a different name");
        return Err(vec![error]);
    }
    let value = read(&name, &source).map_err(|failure| vec![located(&source, &failure)])?;
    all.insert(name, (source, value));
    Ok(())
}
