//! Finds the variables and command options that stop pointing to a service's data, such as a changed `PGDATA`. The
//! mount stays in place, but the program starts on an empty directory.

use std::{collections::BTreeMap, path::Path};

use postroad_api::{
    Failure, endpoint,
    types::{
        Task, WorkloadDefinition, WorkloadSpec,
        comparison::Comparison,
        path_settings::{DATA_OPTION, PathSettings, ServicePaths},
        storage::StorageTask,
    },
};
use postroad_cluster::{
    id::Name,
    printable::printable,
    workload::container::{ContainerSpec, ONLY_SERVICE},
};

use super::{files, holds_data, pinning_host};
use crate::{Client, answer::read, plan::jobs};

/// A new setting counts only if its name contains one of these words. Its previous value was the program's default.
const DATA_WORDS: [&str; 2] = ["data", "db"];

/// The definition that a workload has after a change.
#[derive(Clone, Copy)]
pub enum NextDefinition<'a> {
    Unchanged,
    /// The Base64 encoding of a new definition.
    New(&'a str),
    OfRevision(u32),
}

#[derive(Debug, Default)]
pub struct Findings {
    /// One line for each loss.
    pub losses: Vec<String>,
    /// One line for each source of settings that could not be compared.
    pub warnings: Vec<String>,
}

/// A service that writes to data, and still runs after the change.
struct Writer<'a> {
    service: &'a str,
    /// The service's name after the change.
    heir: &'a str,
    /// The paths of its data, as the program sees them.
    directories: Vec<&'a str>,
}

/// The settings of all services before and after a change, from one source.
#[derive(Default)]
struct Layer {
    before: ServicePaths,
    after: ServicePaths,
}

/// Compares the settings that each service gets from its image, its definition and the workload's options.
pub fn compare(
    client: &Client,
    name: &Name,
    before: &WorkloadSpec,
    after: &WorkloadSpec,
    next: NextDefinition<'_>,
) -> Result<Findings, Failure> {
    let mut findings = Findings::default();
    let writers = writers(before, after);
    let options = Layer { before: own_settings(before), after: own_settings(after) };
    let containers = before.containers.as_ref().zip(after.containers.as_ref());
    let has_new_image = containers
        .is_some_and(|(old, new)| writers.iter().any(|writer| digest(old, writer.service) != digest(new, writer.heir)));
    let has_new_options = options.before != options.after;
    if writers.is_empty() || !has_new_image && !has_new_options && matches!(next, NextDefinition::Unchanged) {
        return Ok(findings);
    }
    let mut definitions = Layer::default();
    let mut images = Layer::default();
    if let Some((old, new)) = containers {
        if old.definition.is_some() {
            definitions = read_definitions(client, name, next, &mut findings.warnings)?;
        }
        if has_new_image || has_new_options || definitions.before != definitions.after {
            images = read_images(client, old, new, &writers, &mut findings.warnings)?;
        }
    }
    for writer in &writers {
        let old = effective([&images.before, &definitions.before, &options.before], writer.service);
        let new = effective([&images.after, &definitions.after, &options.after], writer.heir);
        findings.losses.extend(writer.losses(&old, &new));
    }
    Ok(findings)
}

fn digest<'a>(containers: &'a ContainerSpec, service: &str) -> Option<&'a String> {
    containers.images.get(service).map(|image| &image.digest)
}

fn writers<'a>(before: &'a WorkloadSpec, after: &'a WorkloadSpec) -> Vec<Writer<'a>> {
    let mut writers = Vec::new();
    if !before.data.directories.is_empty() {
        let directories = before.data.directories.iter().map(String::as_str).collect();
        writers.push(Writer { service: ONLY_SERVICE, heir: ONLY_SERVICE, directories });
    }
    let Some((before, after)) = before.containers.as_ref().zip(after.containers.as_ref()) else { return writers };
    for service in before.images.keys() {
        let mut mounts: Vec<_> = before.mounts.iter().filter(|mount| mount.service == *service).collect();
        mounts.retain(|mount| holds_data(mount) && !mount.is_read_only);
        let renamed = after
            .mounts
            .iter()
            .find(|new| !before.images.contains_key(&new.service) && mounts.iter().any(|old| files(old) == files(new)));
        let heir = if after.images.contains_key(service) { Some(service) } else { renamed.map(|new| &new.service) };
        if let Some(heir) = heir
            && !mounts.is_empty()
        {
            let directories = mounts.into_iter().map(|mount| mount.target.as_str()).collect();
            writers.push(Writer { service, heir, directories });
        }
    }
    writers
}

/// The settings from `--env` and `--run`.
fn own_settings(spec: &WorkloadSpec) -> ServicePaths {
    let program = &spec.program;
    let variables: Vec<_> = program.environment.iter().map(|(name, value)| (name.as_str(), value.as_str())).collect();
    let command: Vec<&str> = program.command.iter().map(String::as_str).collect();
    let settings = PathSettings::new(&variables, &command);
    match &spec.containers {
        Some(containers) => containers.images.keys().map(|service| (service.clone(), settings.clone())).collect(),
        None => ServicePaths::from([(ONLY_SERVICE.to_owned(), settings)]),
    }
}

fn read_definitions(
    client: &Client,
    name: &Name,
    next: NextDefinition<'_>,
    warnings: &mut Vec<String>,
) -> Result<Layer, Failure> {
    let submitted = if let NextDefinition::New(definition) = next { definition } else { "" };
    let body = WorkloadDefinition { definition_base64: submitted.to_owned() };
    let mut request = endpoint::WORKLOAD_COMPARE.with(name, &body).query("paths", "1");
    if let NextDefinition::OfRevision(number) = next {
        request = request.query("revision", &number.to_string());
    }
    let compared: Comparison = read(&client.send(request)?)?;
    let Some(before) = compared.stored_paths else {
        warnings.push(unchecked("its definition", "the node runs an earlier release, or cannot read the definition"));
        return Ok(Layer::default());
    };
    Ok(Layer { after: compared.submitted_paths.unwrap_or_else(|| before.clone()), before })
}

/// A service is left out unless both of its images can be inspected.
fn read_images(
    client: &Client,
    before: &ContainerSpec,
    after: &ContainerSpec,
    writers: &[Writer<'_>],
    warnings: &mut Vec<String>,
) -> Result<Layer, Failure> {
    let hosts = jobs::engines(client)?.hosts;
    let inspect = |containers: &ContainerSpec| -> Result<ServicePaths, Failure> {
        let Some(host) = pinning_host(&hosts, &[containers, after, before]) else { return Ok(ServicePaths::new()) };
        let mut images = containers.images.clone();
        images.retain(|name, _| writers.iter().any(|writer| [writer.service, writer.heir].contains(&name.as_str())));
        jobs::run(client, &host.node, Task::Storage(StorageTask::ImagePaths { images }))
    };
    let mut layer = match inspect(before) {
        Ok(found) => Layer { before: found, after: inspect(after)? },
        Err(failure) if jobs::is_too_old(&failure) => {
            warnings.push(unchecked("its images", &failure.message));
            return Ok(Layer::default());
        }
        Err(failure) => return Err(failure),
    };
    for writer in writers {
        if !layer.before.contains_key(writer.service) || !layer.after.contains_key(writer.heir) {
            layer.before.remove(writer.service);
            layer.after.remove(writer.heir);
            if digest(before, writer.service) != digest(after, writer.heir) {
                warnings.push(unchecked("its images", "the host that pinned one of them is down, or no longer has it"));
            }
        }
    }
    Ok(layer)
}

fn unchecked(source: &str, cause: &str) -> String {
    format!("could not check whether a setting such as PGDATA changes in {source}: {cause}")
}

/// The paths that a service gets, by the name of their setting. Later layers take precedence.
fn effective(layers: [&ServicePaths; 3], service: &str) -> BTreeMap<String, String> {
    let mut paths = BTreeMap::new();
    let mut options = None;
    for settings in layers.into_iter().filter_map(|layer| layer.get(service)) {
        paths.extend(settings.variables.clone());
        options = settings.options.as_ref().or(options);
    }
    paths.extend(options.cloned().unwrap_or_default());
    paths
}

impl Writer<'_> {
    fn losses(&self, old: &BTreeMap<String, String>, new: &BTreeMap<String, String>) -> Vec<String> {
        let is_in_data = |path: &str| self.directories.iter().any(|directory| Path::new(path).starts_with(directory));
        let is_same = |one: &str, other: &str| Path::new(one) == Path::new(other);
        let owner = if self.heir.is_empty() { String::new() } else { format!(" of {}", self.heir) };
        let mut losses = Vec::new();
        for (name, path) in old.iter().filter(|(_, path)| is_in_data(path)) {
            match new.get(name) {
                Some(next) if is_same(next, path) => {}
                Some(next) if is_in_data(next) => {
                    losses.push(format!("{name}{owner} will point to {next} instead of {path}"));
                }
                // The setting has been renamed.
                None if new.values().any(|other| is_same(other, path)) => {}
                _ => losses.push(format!("{name}{owner} will no longer point to {path}")),
            }
        }
        for (name, path) in new.iter().filter(|(name, path)| !old.contains_key(*name) && is_in_data(path)) {
            let lowercase = name.to_lowercase();
            let is_about_data = name == DATA_OPTION || DATA_WORDS.iter().any(|word| lowercase.contains(word));
            let is_in_use = old.values().any(|used| is_same(used, path))
                || self.directories.iter().any(|directory| is_same(directory, path));
            if is_about_data && !is_in_use {
                losses.push(format!("{name}{owner} is new, and points to {path}, which may not be where the data is"));
            }
        }
        losses.iter().map(|loss| printable(loss).into_owned()).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Parses `IMAGE | DEFINITION | OPTIONS`, each a list of variables and `--name=PATH` options.
    fn paths(text: &str) -> BTreeMap<String, String> {
        let mut parts = text.split('|');
        let layers: [ServicePaths; 3] = std::array::from_fn(|_| {
            let words = parts.next().unwrap_or_default().split_whitespace();
            let (command, variables): (Vec<&str>, Vec<&str>) = words.partition(|word| word.starts_with('-'));
            let variables: Vec<_> = variables.iter().filter_map(|word| word.split_once('=')).collect();
            ServicePaths::from([("db".to_owned(), PathSettings::new(&variables, &command))])
        });
        effective(layers.each_ref(), "db")
    }

    #[test]
    fn setting_that_stops_pointing_to_the_data_is_a_loss() {
        let writer = Writer { service: "db", heir: "db", directories: vec!["/pg"] };
        for (before, after, expected) in [
            ("PGDATA=/pg/18", "PGDATA=/pg/19", "PGDATA of db will point to /pg/19 instead of /pg/18"),
            ("PGDATA=/pg", "PGDATA=/pg | PGDATA=/pg/new", "will point to /pg/new instead of /pg"),
            ("PGDATA=/pg | PGDATA=/pg/own", "PGDATA=/pg", "will point to /pg instead of /pg/own"),
            ("PGDATA=/pg", "PGDATA=/pg | | PGDATA=/tmp", "will no longer point to /pg"),
            ("| STORE=/pg/files", "", "STORE of db will no longer point to /pg/files"),
            ("| URL=sqlite:////pg/a.db", "| URL=sqlite:////pg/b.db", "will point to /pg/b.db"),
            ("--datadir=/pg/a", "--datadir=/pg/a | --verbose", "--datadir of db will no longer point"),
            ("", "| --datadir=/pg/new", "--datadir of db is new"),
            ("PGDATA=/pg/18 | PGDATA=/pg/own", "PGDATA=/pg/19 | PGDATA=/pg/own", ""),
            ("PGDATA=/pg/18", "PGDATA=/pg/19 | PGDATA=/pg/18/", ""),
            ("PGDATA=/tmp", "PGDATA=/tmp | PGDATA=/pg/data", ""),
            ("DATA=/pg/a", "DATA_DIR=/pg/a", ""),
            ("", "| DATA_DIR=/pg LOG=/pg/log HOME=/root", ""),
        ] {
            let losses = writer.losses(&paths(before), &paths(after));
            let is_expected = losses.len() == usize::from(!expected.is_empty()) && losses.concat().contains(expected);
            assert!(is_expected, "{before} to {after}: {losses:?}");
        }
    }
}
