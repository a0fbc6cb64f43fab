//! Reads a Compose project with the workload's own variables, and rejects an update that would take other values than
//! the user intends.

use std::{
    collections::{BTreeMap, BTreeSet},
    env,
    path::PathBuf,
};

use data_encoding::BASE64;
use postroad_api::{
    Failure, endpoint,
    types::{
        Definition, Description, Workload,
        comparison::{Difference, KeyChange, Origin, VariableSources},
        storage::SourceState,
    },
};
use postroad_client::{
    Client,
    options::workload::Flags,
    plan::{draft::Draft, images::is_meant, update},
};
use postroad_cluster::{
    id::Name,
    printable::printable,
    refusal::code,
    workload::container::{ContainerSpec, mount::MountOrigin},
};
use postroad_core::level::Level;
use postroad_host::output::shell::quoted_path;
use postroad_services::workload::docker::compose::{
    ENV_FILES, Tool, UpdateFacts, VariableFiles, record_variable_sources,
};

use super::{mounts, place::is_remote};
use crate::cli::Context;

/// The first format level at which a definition records its variable sources.
const RECORD_LEVEL: Level = Level(6);

/// A project that was read from its files.
pub(super) struct ReadProject {
    /// The Compose tool with the workload's variables files, which builds must use too.
    pub(super) tool: Tool,
    pub(super) description: Description,
    /// The services whose images are built.
    pub(super) built: BTreeSet<String>,
}

/// Reads the project that the flags name. `origin` belongs to `before`, and is the default for a new workload. A
/// description with obstacles is returned without further checks. `client` must have made a request, because only then
/// does it know whether it is connected to another host.
pub(super) fn read_project(
    context: &Context,
    client: &Client,
    draft: &mut Draft,
    flags: &Flags,
    before: Option<&Workload>,
    origin: &Origin,
) -> Result<ReadProject, Failure> {
    let compose_files = flags.compose();
    let recorded = origin.variables.as_ref();
    let explicit = flags.variables();
    let inherited = env::var(ENV_FILES).unwrap_or_default();
    let inherited: Vec<PathBuf> = inherited.split(',').filter(|path| !path.is_empty()).map(PathBuf::from).collect();
    let files = VariableFiles::choose(&compose_files, &explicit, &inherited, recorded)?;
    let tool = Tool::new(context.load_config()?.config.workload.compose).afar(is_remote(client));
    let tool = tool.with_variable_files(files.paths());
    let (mut description, built) = context.block_on(async { Ok(tool.read_project(&compose_files, origin).await) })?;
    if description.definition.is_none() || !description.obstacles.is_empty() {
        return Ok(ReadProject { tool, description, built });
    }
    draft.build_commands = build_commands(&draft.name, &compose_files, &description, &built);
    let usage = context.block_on(tool.variable_usage(&compose_files, &files, &description))?;
    usage.check_env_files()?;
    context.block_on(tool.check_shell_overrides(&compose_files, &usage))?;
    let builds = flags.has("build");
    let allowed = flags.items("allow-missing");
    if let Some(before) = before {
        let overwritten = overwritten_settings(client, before, &description)?;
        let is_file_known = recorded.is_some() && !origin.inherits_variables;
        if !is_file_known && explicit.is_empty() && inherited.is_empty() && !overwritten.is_empty() {
            // Nothing records which file the current values came from, so look for a file that fits them better.
            let mut others = files.alternatives();
            if origin.inherits_variables {
                others.push(VariableFiles::choose(&compose_files, &[], &[], None)?);
            }
            for other in others {
                let tool = tool.with_variable_files(other.paths());
                let (read, _) = context.block_on(async { Ok(tool.read_project(&compose_files, origin).await) })?;
                if read.definition.is_some() && overwritten_settings(client, before, &read)?.len() < overwritten.len() {
                    return Err(files.worse_match_than(&other));
                }
            }
        }
        usage.check_update(&UpdateFacts { recorded, overwritten: &overwritten, builds, allowed: &allowed })?;
    }
    let required: BTreeSet<String> = flags.items("require-variables").into_iter().map(str::to_owned).collect();
    let required = VariableSources { names: required.clone(), env_files: required, files: Vec::new() };
    let facts = UpdateFacts { recorded: Some(&required), overwritten: &[], builds, allowed: &allowed };
    usage.check_update(&facts).map_err(|failure| {
        failure.hint(printable(&format!(
            "Provide them in {}, the shell or the service's env_file. Only if the workload should run without them, \
             remove them from required_variables",
            files.describe()
        )))
    })?;
    let sources = usage.sources(recorded, builds);
    let current = recorded.cloned().unwrap_or_default();
    if can_record(client)? {
        if let Some(before) = before {
            draft.has_new_variable_sources = must_store(&current, &sources, draft, flags, before, &description);
            if draft.has_new_variable_sources && sources.files != current.files {
                let line = format!("Later updates of {} read their variables from {}", before.name, files.describe());
                draft.done.lines.push(printable(&line).into_owned());
            }
        }
        description.variables = Some(sources);
        record_variable_sources(&mut description);
    } else if !explicit.is_empty() && !draft.is_declared && sources.files != current.files {
        draft.warnings.push(format!(
            "--variables applies only to this command. A workload keeps its file once an operator deploys it in a \
             cluster at format level {RECORD_LEVEL}"
        ));
    }
    Ok(ReadProject { tool, description, built })
}

/// Covers the services in `built`, and those that only name one of their images.
fn build_commands(
    name: &Name,
    compose_files: &[PathBuf],
    project: &Description,
    built: &BTreeSet<String>,
) -> BTreeMap<String, String> {
    let files: Vec<String> = compose_files.iter().map(|file| format!("--compose {}", quoted_path(file))).collect();
    let command = format!("postroad workload set {name} {} --build", files.join(" "));
    let mut commands = BTreeMap::new();
    for (service, image) in &project.images {
        if built.iter().any(|builder| project.images.get(builder) == Some(image)) {
            commands.insert(service.clone(), command.clone());
        }
    }
    commands
}

/// Adds the variable sources that a node found for a running project to the definition that the cluster will store.
pub(super) fn record_adopted(client: &Client, description: &mut Description) -> Result<(), Failure> {
    if description.variables.is_some() && can_record(client)? {
        record_variable_sources(description);
    }
    Ok(())
}

/// Whether this command may record variable sources. A deploy key may neither list nodes nor change a definition.
fn can_record(client: &Client) -> Result<bool, Failure> {
    match client.call(endpoint::NODE_LIST.request()) {
        Ok((nodes, _)) => Ok(nodes.level >= RECORD_LEVEL),
        Err(failure) if failure.code == code::NOT_ALLOWED.as_str() => Ok(false),
        Err(failure) => Err(failure),
    }
}

/// Whether new sources justify a new definition even if it creates the same containers. Otherwise they are stored with
/// the next change, because applying an unchanged file must not start a rollout.
fn must_store(
    current: &VariableSources,
    new: &VariableSources,
    draft: &Draft,
    flags: &Flags,
    before: &Workload,
    description: &Description,
) -> bool {
    let changes_files = new.files != current.files && (!draft.is_declared || flags.has("variables"));
    let ships_images = flags.has("build")
        || flags.has("push")
        || before
            .spec
            .containers
            .as_ref()
            .is_some_and(|containers| !changed_images(containers, description).is_empty());
    new != current && (changes_files || ships_images || flags.has("allow-missing"))
}

/// Lists the stored settings that a project changes or removes in the services that stay.
fn overwritten_settings(client: &Client, before: &Workload, project: &Description) -> Result<Vec<Difference>, Failure> {
    let Some((definition, containers)) = project.definition.as_ref().zip(before.spec.containers.as_ref()) else {
        return Ok(Vec::new());
    };
    let compare = |definition: &Definition| update::compare(client, &before.name, BASE64.encode(&definition.0));
    let mut differences = compare(definition)?.differences;
    // The stored definition has addresses for its local ports, and does not have the ports that the ingress uses.
    if differences.iter().any(|difference| difference.key == "ports") {
        let remaining = compare(&mounts::ports::as_stored(client, definition, before)?)?.differences;
        differences.retain(|found| remaining.iter().any(|left| left.service == found.service && left.key == found.key));
    }
    differences.retain(|difference| difference.change != KeyChange::Added && !difference.key.is_empty());
    // Images and mounts are stored in the workload's record, and not in its definition.
    differences.extend(changed_images(containers, project));
    differences.extend(changed_mounts(containers, project));
    Ok(differences)
}

fn changed_images(before: &ContainerSpec, project: &Description) -> Vec<Difference> {
    let mut found = Vec::new();
    for (service, image) in &before.images {
        if project.images.get(service).is_some_and(|wanted| !is_meant(image, &wanted.reference)) {
            found.push(Difference { service: service.clone(), key: "image".to_owned(), change: KeyChange::Changed });
        }
    }
    found
}

fn changed_mounts(before: &ContainerSpec, project: &Description) -> Vec<Difference> {
    let mut found = Vec::new();
    for mount in &before.mounts {
        if mount.origin == MountOrigin::Anonymous || !project.images.contains_key(&mount.service) {
            continue;
        }
        let wanted = project.mounted.mounts.iter().find(|wanted| wanted.mount.place() == mount.place());
        let is_same = wanted.is_some_and(|wanted| {
            let names_volume = mount.origin == MountOrigin::Volume && wanted.state == SourceState::Fixed;
            (wanted.mount.origin, &wanted.mount.name) == (mount.origin, &mount.name)
                && (!names_volume || wanted.mount.source == mount.source)
        });
        if !is_same {
            let key = format!("volumes.{}", mount.target);
            found.push(Difference { service: mount.service.clone(), key, change: KeyChange::Changed });
        }
    }
    found
}
