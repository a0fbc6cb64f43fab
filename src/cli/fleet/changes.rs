//! Computes the differences between the files and the cluster, and finds references to things that do not exist.

use std::{fs, path::Path};

use data_encoding::{BASE64, HEXLOWER};
use postroad_api::{
    Failure, closest_match, endpoint,
    types::{CertificateEnable, MediaContent, MediaPublish, ServerAdd, WorkloadSpec},
};
use postroad_client::{
    options::{
        self, Adding, Argument, Given, balancer,
        link::{self, LinkOptions},
        workload::{containers::pinned, export, mounts::describe},
    },
    plan::{Present, Step, Wanted, plan},
};
use postroad_cluster::{
    id::Name,
    media::table::Table,
    printable::{printable, some},
    refusal,
    setting::shown_name,
};
use postroad_core::collect::Collect as _;
use postroad_host::{
    config::{ConfigError, media::table},
    input::pem,
};
use postroad_trust::sha256;

use super::{
    cluster::Cluster,
    directory::{Files, located, to_config_error},
    forms::{self, Kind, MEDIA_FILE},
    needs,
};
use crate::cli::{
    Context,
    options::file::{Source, write::Entry},
    workload::file::{
        FORM,
        declared::{self, Prepared},
    },
};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Action {
    Add,
    Change,
    Remove,
}

/// The requests that implement a change. This is not `Debug`, because a container definition may contain secrets.
#[derive(Clone)]
pub(super) enum Operation {
    Setting(u64),
    /// `None` disables ACME.
    Acme(Option<CertificateEnable>),
    Steps(Vec<Step>),
    Media(MediaPublish),
    Workload(Box<Prepared>),
    /// Adds the links that were deferred until their targets existed.
    Links(Name, Box<WorkloadSpec>),
    RemoveWorkload(Name),
}

#[derive(Clone)]
pub(super) struct Change {
    pub(super) kind: Kind,
    pub(super) name: String,
    pub(super) action: Action,
    /// The lines of the diff, each prefixed with its sign.
    pub(super) lines: Vec<String>,
    /// Details that `lines` abbreviates or omits. They are included in the plan id.
    pub(super) hidden: String,
    pub(super) operation: Operation,
}

impl Change {
    fn new(kind: Kind, name: &str, exists: bool, lines: Vec<String>, operation: Operation) -> Self {
        let action = if exists { Action::Change } else { Action::Add };
        Self { kind, name: name.to_owned(), action, lines, hidden: String::new(), operation }
    }

    fn removal(kind: Kind, name: &str, lines: Vec<String>, operation: Operation) -> Self {
        Self { action: Action::Remove, ..Self::new(kind, name, true, lines, operation) }
    }

    pub(super) fn title(&self) -> String {
        self.kind.title(&self.name)
    }
}

/// Returns the additions and changes needed to match the files. Removals are not included, and the order is not final.
/// `warnings` receives the warnings about workloads that do not change.
pub(super) fn find(
    context: &Context,
    files: &Files,
    cluster: &Cluster,
    sends: bool,
    warnings: &mut Vec<String>,
) -> Result<Vec<Change>, Failure> {
    let mut changes = Vec::new();
    let mut errors = missing(files, cluster);
    if let Some(source) = &files.cluster {
        changes.extend(settings(source, cluster, &mut errors));
        changes.extend(acme(source, cluster).unwrap_or_else(|error| {
            errors.push(error);
            None
        }));
    }
    // Validate the files before asking any host for images.
    if !errors.is_empty() {
        return Err(to_config_error(&errors));
    }
    changes.extend(resources(files, cluster)?);
    if let Some((path, table)) = &files.media {
        changes.extend(media(context, path, table, cluster.configuration.media.as_ref())?);
    }
    for (name, (source, _)) in &files.workloads {
        let mut notes = Vec::new();
        let before = cluster.configuration.workloads.get(name);
        let prepared = declared::prepare(context, name, source, before, sends, &mut notes);
        warnings.extend(notes.iter().map(|note| format!("workload {name}: {note}")));
        match prepared {
            Ok(prepared) => changes.extend(prepared.map(|prepared| workload(source, prepared))),
            Err(failure) if is_about_file(&failure) => errors.push(workload_error(source, &failure)),
            Err(failure) => {
                return Err(Failure { message: format!("workload {name}: {}", failure.message), ..failure });
            }
        }
    }
    if errors.is_empty() { Ok(changes) } else { Err(to_config_error(&errors)) }
}

/// Returns whether editing the files could fix a failure. An unreachable host or container engine is not such a case.
fn is_about_file(failure: &Failure) -> bool {
    !matches!(failure.kind, refusal::Kind::Unreachable | refusal::Kind::TimedOut) && failure.code != "ENGINE_FAILED"
}

/// Converts a failure to prepare a workload into an error in its file. The error points to `image` or `compose`, unless
/// the failure mentions another key.
fn workload_error(source: &Source, failure: &Failure) -> ConfigError {
    // An error in a file has one line for its hint.
    let hint: Vec<&str> = failure.hint.iter().flat_map(|hint| hint.lines()).map(str::trim).collect();
    let hint = hint.join(" ");
    let origin = || source.all("image").chain(source.all("compose")).next();
    let is_origin_error = ["IMAGE", "COMPOSE", "MOUNT_KIND_REQUIRED"].iter().any(|word| failure.code.contains(word));
    let flag_value = if is_origin_error { origin() } else { source.guess_value(&failure.message, "").or_else(origin) };
    flag_value.map_or_else(
        || located(source, failure),
        |flag_value| source.error(Some(flag_value), &format!("{} ({})", failure.message, failure.code), &hint),
    )
}

/// Returns an error for each reference to a node, secret or file that does not exist.
fn missing(files: &Files, cluster: &Cluster) -> Vec<ConfigError> {
    let mut errors = Vec::new();
    let current = &cluster.configuration;
    let nodes = || cluster.nodes.nodes.iter().map(|node| node.name.as_str());
    for source in files.sources() {
        for flag_value in &source.values {
            let mut report_missing =
                |message: String, step: String| errors.push(source.error(Some(flag_value), &message, &step));
            let secret = match flag_value.flag {
                "secret-file" => flag_value.value.split('=').next(),
                "secret-env" => flag_value.value.rsplit('=').next(),
                _ => None,
            };
            if let Some(node) = flag_value.node().filter(|node| nodes().all(|known| known != *node)) {
                let step = closest_match(node, nodes()).map_or_else(
                    || format!("available nodes: {}", some(nodes())),
                    |near| format!("did you mean {near}?"),
                );
                report_missing(format!("{} has no node {node}", cluster.name), step);
            } else if let Some(secret) =
                secret.filter(|secret| cluster.secrets.iter().all(|known| known.as_str() != *secret))
            {
                report_missing(format!("secret {secret} is not set"), format!("set it: postroad secret set {secret}"));
            } else if flag_value.flag == "compose" && !Path::new(&flag_value.value).is_file() {
                let step =
                    "copy the project there, including its .env and the files that it mounts, or correct the path here";
                report_missing(format!("file {} does not exist", flag_value.value), step.to_owned());
            } else if flag_value.flag == "adopted"
                && let Ok(name) = flag_value.value.parse::<Name>()
                && files.workloads.contains_key(&name)
                && !current.workloads.contains_key(&name)
            {
                let message =
                    format!("{name} was an adopted container, so its file does not include its variables and mounts");
                let step =
                    format!("start the container and run postroad workload adopt {name}, or remove it from this file");
                report_missing(message, step);
            }
        }
    }
    errors
}

fn settings(source: &Source, cluster: &Cluster, errors: &mut Vec<ConfigError>) -> Vec<Change> {
    let all = &cluster.configuration.settings;
    let mut changes = Vec::new();
    let mut seen = Vec::new();
    for flag_value in source.all("settings") {
        let (name, text) = flag_value.value.split_once('=').unwrap_or_default();
        let name = shown_name(name);
        let mut wrong = |message: &str, step: &str| errors.push(source.error(Some(flag_value), message, step));
        let Some(setting) = all.get(name) else {
            let near = closest_match(name, all.keys().map(String::as_str));
            let step =
                near.map_or_else(|| "see: postroad setting list".to_owned(), |near| format!("did you mean {near}?"));
            wrong("unknown setting", &step);
            continue;
        };
        match text.trim().parse().ok().filter(|value| (setting.min..=setting.max).contains(value)) {
            _ if seen.contains(&name) => wrong(&format!("{name} is set under both of its names"), "remove one"),
            None => {
                wrong(
                    &format!("must be between {} and {}, but is {text}", setting.min, setting.max),
                    &setting.description,
                );
            }
            Some(value) if value == setting.value => {}
            Some(value) => {
                let lines = vec![format!("- {}", setting.value), format!("+ {value}")];
                changes.push(Change::new(Kind::Setting, name, true, lines, Operation::Setting(value)));
            }
        }
        seen.push(name);
    }
    changes
}

fn acme(source: &Source, cluster: &Cluster) -> Result<Option<Change>, ConfigError> {
    let Some(flag_value) = source.all("acme").next() else { return Ok(None) };
    if source.all("acme-agree-terms").next().is_none() {
        let message = "the CA only issues certificates if you agree to its terms of service";
        return Err(source.error(Some(flag_value), message, "read the terms and add acme_agree_terms = true"));
    }
    let mut roots_base64 = Vec::new();
    for file in source.all("acme-ca") {
        let roots = pem::read_certificates(Path::new(&file.value)).map_err(|error| {
            let step = "use a PEM file with the root certificate of the CA's server";
            source.error(Some(file), &format!("could not use {}: {error}", file.value), step)
        })?;
        roots_base64.extend(roots.iter().map(|root| BASE64.encode(root)));
    }
    let before = cluster.configuration.acme.as_ref();
    let directory = flag_value.value.clone();
    if before == Some(&directory) {
        return Ok(None);
    }
    let mut lines = differing(&Vec::from_iter(before.cloned()), std::slice::from_ref(&directory));
    lines.extend(before.map(|_| "! changing the CA replaces all certificates".to_owned()));
    let hidden = roots_base64.concat();
    let operation = Operation::Acme(Some(CertificateEnable { directory, roots_base64, agree_terms: true }));
    Ok(Some(Change { hidden, ..Change::new(Kind::Acme, "", before.is_some(), lines, operation) }))
}

/// Returns the lines that appear on only one side, prefixed with `-` or `+`.
fn differing(old: &[String], new: &[String]) -> Vec<String> {
    let gone = old.iter().filter(|line| !new.contains(line)).map(|line| format!("- {line}"));
    let all = gone.chain(new.iter().filter(|line| !old.contains(line)).map(|line| format!("+ {line}")));
    all.map(|line| printable(&line).into_owned()).collect()
}

/// Like [`differing`], for entries. The old and new values of a key are adjacent.
fn differing_entries(kind: Kind, old: &[Entry], new: &[Entry]) -> Vec<String> {
    let line = |sign: char, Entry { section, key, value }: &Entry| {
        let section = if *section == kind.as_str() { String::new() } else { format!("{section}.") };
        printable(&format!("{sign} {section}{key} = {}", value.replace('\n', "\\n"))).into_owned()
    };
    let gone = old.iter().filter(|entry| !new.iter().any(|other| other.has_same_key(entry)));
    let mut lines: Vec<String> = gone.map(|entry| line('-', entry)).collect();
    for entry in new.iter().filter(|entry| !old.contains(entry)) {
        lines.extend(old.iter().find(|other| other.has_same_key(entry)).map(|other| line('-', other)));
        lines.push(line('+', entry));
    }
    lines
}

fn given(arguments: impl IntoIterator<Item = Argument>) -> Given {
    let mut given = Given::default();
    for argument in arguments {
        given.push(argument.flag, argument.text().to_owned());
    }
    given
}

/// Returns the changes to links, balancers and servers.
fn resources(files: &Files, cluster: &Cluster) -> Result<Vec<Change>, Failure> {
    let current = &cluster.configuration;
    let mut changes = Vec::new();
    let mut note = |kind, name: &Name, old: Option<Vec<Entry>>, new: Vec<Entry>, steps| {
        let lines = differing_entries(kind, old.as_deref().unwrap_or_default(), &new);
        if old.is_none() || !lines.is_empty() {
            changes.push(Change::new(kind, name.as_str(), old.is_some(), lines, Operation::Steps(steps)));
        }
    };
    let steps = |desired: Wanted<'_>| plan(desired, &Present::default());
    for (name, (_, desired)) in &files.links {
        let before = current.links.get(name);
        let (mut all, rest) = if let Some(before) = before {
            (Vec::new(), options::undo(link::FIELDS, desired, before))
        } else {
            let only_in_set = link::FIELDS.iter().filter(|field| matches!(field.adding, Adding::Never));
            (steps(Wanted::NewLink(name, desired))?, only_in_set.flat_map(|field| field.export(desired)).collect())
        };
        if !rest.is_empty() {
            all.extend(steps(Wanted::Link(name.as_str(), &LinkOptions::read(&given(rest))?))?);
        }
        note(Kind::Link, name, before.map(forms::link_entries), forms::link_entries(desired), all);
    }
    for (name, (source, desired)) in &files.balancers {
        let before = current.balancers.get(name);
        let all = match before.map(|before| given(options::undo(balancer::FIELDS, desired, before))) {
            Some(change) if change.is_empty() => continue,
            Some(change) => steps(Wanted::Balancer(name, &change))?,
            None => steps(Wanted::NewBalancer(name, &source.given()))?,
        };
        note(Kind::Balancer, name, before.map(forms::balancer_entries), forms::balancer_entries(desired), all);
    }
    for (name, (_, desired)) in &files.servers {
        let before = current.servers.get(name);
        let spec = desired.clone();
        let step = match before {
            Some(before) => Step::ReplaceServer { name: name.clone(), version: before.changed, spec: Box::new(spec) },
            None => Step::AddServer(Box::new(ServerAdd { name: name.to_string(), spec })),
        };
        note(
            Kind::Server,
            name,
            before.map(|before| forms::server_entries(&before.spec)),
            forms::server_entries(desired),
            vec![step],
        );
    }
    Ok(changes)
}

fn media(context: &Context, path: &Path, desired: &Table, before: Option<&Table>) -> Result<Option<Change>, Failure> {
    if before == Some(desired) {
        return Ok(None);
    }
    let content = MediaContent::Table(Box::new(desired.clone()));
    let request = MediaPublish { content, reason: MEDIA_FILE.to_owned(), dry_run: true };
    let at_file = |failure: Failure| Failure { message: format!("{}: {}", path.display(), failure.message), ..failure };
    context.send(endpoint::MEDIA_PUBLISH.with(&request)).map_err(at_file)?;
    let lines = |table: &Table| {
        let mut section = String::new();
        let mut lines = Vec::new();
        for line in table::write(table).lines().filter(|line| !line.is_empty()) {
            match line.strip_prefix('[') {
                Some(heading) => section = heading.replace(']', "."),
                None => lines.push(format!("{section}{line}")),
            }
        }
        lines
    };
    let lines = differing(&before.map_or_default(lines), &lines(desired));
    let operation = Operation::Media(MediaPublish { dry_run: false, ..request });
    Ok(Some(Change::new(Kind::Media, "", before.is_some(), lines, operation)))
}

fn workload(source: &Source, prepared: Prepared) -> Change {
    let Prepared { draft, before, update, .. } = &prepared;
    let entries = |spec: &WorkloadSpec| forms::entries(&FORM, &export(spec));
    let containers = |spec: &WorkloadSpec| -> Vec<String> {
        let Some(containers) = &spec.containers else { return Vec::new() };
        let images = containers.images.iter().map(|(service, image)| format!("pinned {}", pinned(service, image)));
        images.chain(containers.mounts.iter().map(|mount| format!("mount {}", describe(mount)))).collect()
    };
    let old = before.as_ref().map(|before| &before.spec);
    let mut lines = differing_entries(Kind::Workload, &old.map_or_default(entries), &entries(&draft.spec));
    lines.extend(differing(&old.map_or_default(containers), &containers(&draft.spec)));
    lines.extend(update.lines().lines().map(str::trim).filter(|line| !line.is_empty()).map(str::to_owned));
    let is_defined = draft.definition_base64.is_some() && update.differences.is_empty();
    lines.extend(is_defined.then(|| "+ the definition in its Compose files".to_owned()));
    lines.extend(
        lines
            .is_empty()
            .then(|| "~ settings derived from the file that have no key, such as published ports".to_owned()),
    );
    // Hash the Compose files instead of the definition. The definition contains the values of variables, which could be
    // brute-forced from its digest.
    let files = source.all("compose").map(|flag_value| fs::read(&flag_value.value).unwrap_or_default());
    let files =
        files.map(|bytes| HEXLOWER.encode(&sha256(&[String::from_utf8_lossy(&bytes).replace('\r', "").as_bytes()])));
    let images = draft
        .spec
        .containers
        .iter()
        .flat_map(|containers| containers.images.values().map(|image| image.digest.clone()));
    let hidden = files.chain(images).collect();
    let name = draft.name.to_string();
    let exists = before.is_some();
    Change { hidden, ..Change::new(Kind::Workload, &name, exists, lines, Operation::Workload(Box::new(prepared))) }
}

/// Returns a removal for everything that is in the cluster but not in the files. Secrets and data are never removed.
pub(super) fn undeclared(files: &Files, cluster: &Cluster) -> Vec<Change> {
    let current = &cluster.configuration;
    let mut changes = Vec::new();
    let declared = files.resources().map(|(kind, name, _)| (kind, name)).collect_set();
    for (kind, name) in current.resources().filter(|key| !declared.contains(key)) {
        let mut lines = Vec::new();
        let operation = match kind {
            Kind::Link => Operation::Steps(vec![Step::RemoveLink(name.to_string())]),
            Kind::Balancer => Operation::Steps(vec![Step::RemoveBalancer(name.clone())]),
            Kind::Server => Operation::Steps(vec![Step::RemoveServer(name.clone())]),
            _ => {
                let data = needs::data(&current.workloads[name].spec);
                lines.extend(data.iter().map(|data| format!("  its data is kept: {data}")));
                Operation::RemoveWorkload(name.clone())
            }
        };
        changes.push(Change::removal(kind, name.as_str(), lines, operation));
    }
    // Remove workloads before the links that they use.
    changes.reverse();
    let flag_value = |flag| files.cluster.iter().flat_map(move |source| source.all(flag));
    for (name, setting) in current.settings.iter().filter(|(_, setting)| setting.value != setting.default) {
        if flag_value("settings").all(|flag_value| flag_value.value.split('=').next().map(shown_name) != Some(name)) {
            let lines = vec![format!("- {}", setting.value), format!("+ {} (default)", setting.default)];
            changes.push(Change::removal(Kind::Setting, name, lines, Operation::Setting(setting.default)));
        }
    }
    if current.acme.is_some() && flag_value("acme").next().is_none() {
        let lines = vec!["  existing certificates stay in use, but are no longer renewed".to_owned()];
        changes.push(Change::removal(Kind::Acme, "", lines, Operation::Acme(None)));
    }
    changes
}
