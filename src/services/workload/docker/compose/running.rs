//! Describes a running Compose project for adoption. The definition is built from the files that the containers' labels
//! point to, so those files must match what is running. Otherwise, the first failover would create containers with
//! different settings.

use std::{collections::BTreeSet, path::PathBuf};

use postroad_actors::ports::original::{Description, Origin, SourceState, WantedMount};
use postroad_cluster::{
    printable::some,
    workload::container::mount::{Mount, MountOrigin},
};
use postroad_core::collect::Collect as _;
use serde_json::Value;

use super::{
    drift,
    files::Source,
    origin,
    project::{is_one_off, keep_finished, scale},
    shell,
    tool::Tool,
    variables::VariableFiles,
};
use crate::workload::docker::{
    definition::contents::{Contents, Project, members},
    inspect::text,
    mounts::described::{cleaned_path, existing_mounts},
    names::{COMPOSE_HASH, COMPOSE_SERVICE, ONE_OFF, OWNER},
    obstacles::{
        COMPOSE_DRIFTED, COMPOSE_INVALID, COMPOSE_WARNING, Findings as _, NOT_RUNNING, container, lines::Lines,
    },
};

pub(crate) const HASH_LABEL: &str = COMPOSE_HASH;

/// Pairs of a service name and a config hash that Compose would give the service's containers.
type Hashes = BTreeSet<(String, String)>;

/// What the engine reports about one of the project's containers.
pub(crate) struct Member {
    pub(crate) container: Value,
    /// The `Config` of the container's image.
    pub(crate) image: Value,
    /// The container's file system changes, if the engine listed them in time.
    pub(crate) changes: Option<Value>,
}

impl Member {
    fn label(&self, key: &str) -> &str {
        text(&self.container["Config"]["Labels"][key])
    }

    fn name(&self) -> &str {
        text(&self.container["Name"]).trim_start_matches('/')
    }

    pub(crate) fn service(&self) -> &str {
        self.label(COMPOSE_SERVICE)
    }

    fn has_hash(&self, hashes: &Hashes) -> bool {
        hashes.contains(&(self.service().to_owned(), self.label(HASH_LABEL).to_owned()))
    }

    /// Returns whether the container is running, or would run again without being started manually.
    pub(crate) fn is_alive(&self) -> bool {
        !["created", "dead", "exited"].contains(&text(&self.container["State"]["Status"]))
    }
}

pub(crate) async fn describe(tool: &Tool, name: &str, all: &[Member], has_fixed_restart_policy: bool) -> Description {
    let mut found = Description { name: name.to_owned(), is_project: true, ..Description::default() };
    // Reject a project that is already a workload's replica. It has Compose labels too, but no project files.
    if let Some(clone) = all.iter().find(|member| !member.label(OWNER).is_empty()) {
        container::managed(&mut found, &clone.container);
        return found;
    }
    // Use the files from the most recent `up`.
    let Some(newest) = all.iter().max_by_key(|member| text(&member.container["Created"])) else { return found };
    let label = |key: &str| newest.label(&format!("com.docker.compose.project.{key}")).to_owned();
    let directory = PathBuf::from(label("working_dir"));
    let paths = |key: &str| -> Vec<PathBuf> {
        label(key).split(',').filter(|path| !path.is_empty()).map(|path| directory.join(path)).collect()
    };
    let files = paths("config_files");
    let env_files = paths("environment_file");
    let lost = files.iter().find(|file| !file.is_file());
    if lost.is_some() || files.is_empty() {
        let which = lost.map_or_else(|| "its files".to_owned(), |file| file.display().to_string());
        let message = format!("the project {name} was started from {which}, which this node cannot find");
        found.add_obstacle(
            COMPOSE_INVALID,
            message,
            "Restore the file, or run docker compose up in the project's current directory",
        );
        return found;
    }
    let lines = Lines::read(&files);
    let variable_files = VariableFiles::new(&directory, &env_files);
    let tool = &tool.with_variable_files(env_files);
    let source = Source { tool, files, running: Some((name, directory)) };
    let Some(mut model) = source.model(&mut found, &[]).await else { return found };
    // The labels do not record which profiles were enabled. If a running service is missing from the model, read the
    // files again with all profiles enabled.
    let mut options: &[&str] = &[];
    if all.iter().any(|member| member.is_alive() && model["services"].get(member.service()).is_none()) {
        options = &["--profile", "*"];
        let Some(full) = source.model(&mut found, options).await else { return found };
        model = full;
    }
    // Ignore errors. Without the config hashes, every container is compared with the files key by key.
    let mut hashes: Hashes = source.hashes(options).await.unwrap_or_default().into_iter().collect_set();
    if all.iter().any(|member| !member.has_hash(&hashes)) {
        hashes.extend(tool.resolved_hashes(options, &model).await.unwrap_or_default());
    }
    if source.complete(&mut found, options, &mut model).await.is_none() {
        return found;
    }
    for member in all {
        shell::keep_proxies(&mut model, member.service(), &member.container, &member.image);
    }
    let finished = mark_finished(&mut found, &mut model, all);
    let full = model.clone();
    select(&mut found, &mut model, all);
    let origin = Origin { finished, ..origin::from_running(&source.files, &full, &model) };
    let Some(project) = source.project(&mut found, &model, &lines).await else { return found };
    match source.variable_usage(&variable_files, &found).await {
        Ok(usage) => found.variables = Some(usage.sources(None, false)),
        Err(error) => source.add_tool_error(&mut found, error),
    }
    // The project directory is on this host, so the sources that Compose resolved are correct.
    for entry in found.mounted.mounts.iter_mut().filter(|entry| entry.mount.origin != MountOrigin::Anonymous) {
        entry.state = SourceState::Fixed;
    }
    for member in all {
        Comparison { model: &model, project: &project, hashes: &hashes, lines: &lines }
            .check_member(&mut found, member, all);
        if member.is_alive() {
            container::state(&mut found, &member.container, has_fixed_restart_policy);
        }
    }
    let origin = Origin {
        container_names: project.origin.container_names.clone(),
        hashes: all
            .iter()
            .map(|member| (member.service().to_owned(), member.label(HASH_LABEL).to_owned()))
            .collect_map(),
        follows_start_first: true,
        ..origin
    };
    found.define(&Contents::Project(Project { origin, ..project }))
}

/// Marks services as one-off if they exited successfully and the engine would not restart them. Returns those services.
pub(super) fn mark_finished(found: &mut Description, model: &mut Value, all: &[Member]) -> BTreeSet<String> {
    let has_succeeded =
        |member: &Member| member.container["State"]["Status"] == "exited" && member.container["State"]["ExitCode"] == 0;
    let has_finished = |name: &&str| all.iter().filter(|member| member.service() == *name).all(has_succeeded);
    let mut finished = all.iter().map(Member::service).filter(has_finished).map(str::to_owned).collect_set();
    keep_finished(model, &mut finished);
    let is_unspecified =
        |name: &&String| ["restart", "profiles"].iter().all(|key| model["services"][*name][key].is_null());
    for name in finished.iter().filter(is_unspecified) {
        let message = format!("the service {name} is adopted as a one-off, because it exited with status 0");
        found.warn(
            COMPOSE_WARNING,
            message,
            format!("If it should keep running, start it first: docker compose up -d {name}"),
        );
    }
    finished
}

/// Copies a container's actual mount sources into its service's desired mounts. Returns whether the mounts match.
fn take_mounts(found: &mut Description, member: &Member, all: &[Member], provided: &[&str]) -> bool {
    let service = member.service();
    let mounted = &mut found.mounted;
    let providers = mounted.inherited.iter().filter(|(consumer, ..)| consumer == service);
    let providers = providers.flat_map(|(_, provider, _)| all.iter().filter(move |other| other.service() == provider));
    let inherited: Vec<Mount> = providers.flat_map(|provider| existing_mounts(&provider.container, service)).collect();
    let actual = existing_mounts(&member.container, service);
    let mut is_same = true;
    for entry in mounted.mounts.iter_mut().filter(|entry| entry.mount.service == service) {
        let mount = &mut entry.mount;
        let is_match = |actual: &&Mount| {
            let is_anonymous = mount.origin == MountOrigin::Anonymous && actual.origin != MountOrigin::Bind;
            actual.target == mount.target
                && actual.is_read_only == mount.is_read_only
                && (is_anonymous || actual.source == mount.source)
        };
        match actual.iter().find(is_match) {
            Some(actual) => {
                mount.source.clone_from(&actual.source);
                entry.state = SourceState::Present;
            }
            None => is_same = false,
        }
    }
    for mount in actual {
        let is_known = provided.iter().any(|path| cleaned_path(path) == mount.target)
            || inherited.iter().any(|actual| actual.target == mount.target && actual.source == mount.source)
            || mounted.mounts.iter().any(|entry| entry.mount.service == service && entry.mount.target == mount.target);
        // Accept a volume at a path where the image declares one, even if it is a named volume. When Compose recreates
        // a container it reuses that volume, even if only an earlier version of the files named it.
        let is_of_image = mount.origin == MountOrigin::Anonymous
            || mount.origin == MountOrigin::Volume
                && members(&member.image["Volumes"]).any(|(path, _)| cleaned_path(path) == mount.target);
        is_same &= is_known || is_of_image;
        if is_of_image && !is_known {
            let mount = Mount { origin: MountOrigin::Anonymous, name: service.to_owned(), ..mount };
            mounted.mounts.push(WantedMount { mount, state: SourceState::Present, creation: None });
        }
    }
    is_same
}

/// Reduces the model to the services that have containers, plus the one-off services that they depend on.
fn select(found: &mut Description, model: &mut Value, all: &[Member]) {
    let services = &model["services"];
    let is_active = |member: &&Member| member.is_alive() || services[member.service()]["profiles"].is_null();
    let mut next: Vec<&str> = all.iter().filter(is_active).map(Member::service).collect();
    let mut kept = BTreeSet::new();
    while let Some(name) = next.pop() {
        if kept.insert(name.to_owned()) {
            // An optional service in a disabled profile has no container and never ran.
            let is_needed = |(other, need): &(&String, &Value)| {
                need["required"] != false || all.iter().any(|member| member.service() == *other)
            };
            let needs = members(&services[name]["depends_on"]).filter(is_needed).map(|(other, _)| other.as_str());
            next.extend(needs.filter(|other| is_one_off(model, other)));
        }
    }
    for (name, _) in members(services).filter(|(name, service)| !kept.contains(*name) && service["profiles"].is_null())
    {
        let message = format!("the service {name} has no container, so it is left out of the workload");
        found.warn(COMPOSE_WARNING, message, format!("To include it, start it first: docker compose up -d {name}"));
    }
    let Some(Value::Object(services)) = model.get_mut("services") else { return };
    services.retain(|name, _| kept.contains(name));
    for needs in services.values_mut().filter_map(|service| service.get_mut("depends_on")?.as_object_mut()) {
        needs.retain(|name, _| kept.contains(name));
    }
}

/// The configuration in a project's files, against which the running containers are compared.
struct Comparison<'a> {
    model: &'a Value,
    project: &'a Project,
    hashes: &'a Hashes,
    lines: &'a Lines,
}

impl Comparison<'_> {
    fn check_member(&self, found: &mut Description, member: &Member, all: &[Member]) {
        let name = member.name();
        let service = member.service();
        let inspected = &member.container;
        if self.model["services"].get(service).is_none() {
            if member.is_alive() {
                let message = format!("{name} runs the service {service}, which is not defined in the project's files");
                found.add_obstacle(
                    COMPOSE_DRIFTED,
                    message,
                    "Add the service back, or run: docker compose up -d --remove-orphans",
                );
            }
            return;
        }
        if let Some(image) = found.images.get_mut(service) {
            image.id = inspected["Image"].as_str().map(str::to_owned);
        }
        let files = self.project.files.iter().filter(|file| file.service == service);
        let provided: Vec<&str> = files.map(|file| file.target.as_str()).collect();
        let has_mounts = take_mounts(found, member, all, &provided);
        match (is_one_off(self.model, service), member.is_alive()) {
            (true, false) => {}
            (true, true) => {
                let message = format!("the one-off service {service} has not finished");
                found.add_obstacle(NOT_RUNNING, message, format!("Wait for it: docker wait {name}"));
            }
            (false, false) => {
                let hint = format!(
                    "Start it, or remove it if you no longer need the files inside it. If it is meant to exit, add \
                     {ONE_OFF}=true to {}",
                    self.lines.place(service, "labels")
                );
                found.add_obstacle(NOT_RUNNING, format!("{name} is not running"), hint);
            }
            (false, true) => {
                container::written(found, inspected, member.changes.as_ref(), &provided);
                self.compare(found, member, all.iter().filter(|other| other.service() == service).count(), has_mounts);
            }
        }
    }

    fn compare(&self, found: &mut Description, member: &Member, count: usize, has_mounts: bool) {
        let service = member.service();
        let has_hash = member.has_hash(self.hashes);
        let mut keys =
            if has_hash { Vec::new() } else { drift::keys(self.model, service, &member.container, &member.image) };
        if count != scale(&self.model["services"][service]) {
            keys.push("scale".to_owned());
        }
        if !has_mounts {
            keys.push("volumes".to_owned());
        }
        if let Some(first) = keys.first() {
            let place = self.lines.place(service, first.split('.').next().unwrap_or_default());
            let message = format!("the running service {service} differs from its Compose files in: {}", some(&keys));
            let hint = format!(
                "Correct {place}, or apply the files with docker compose up -d. Put any shell variables that they use \
                 in the project's .env file"
            );
            found.add_obstacle(COMPOSE_DRIFTED, message, hint);
        } else if !has_hash {
            let message = format!(
                "the configuration hash of the service {service} does not match its Compose files, although its main \
                 settings do. Its clones will follow the files"
            );
            found.warn(COMPOSE_WARNING, message, "No action is needed if only the Compose version has changed");
        }
    }
}
