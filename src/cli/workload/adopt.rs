//! `postroad workload adopt`, and the `workload check` that precedes it. Adoption turns a running container or Compose
//! project into a workload's first replica without restarting it (AV-10).

use std::{collections::BTreeMap, slice};

use clap::Args;
use postroad_api::types::{Description, EngineHost, EnginePage, Obstacle, OriginalQuery, Task, WorkloadSpec};
use postroad_client::{
    Client,
    options::{
        Argument,
        workload::{Flags, data::has_standby, mounts::describe, written},
    },
    plan::{
        draft::Draft,
        images::refusal,
        jobs::{self, Hosts},
        mounts::{Known, settle},
        present,
    },
};
use postroad_cluster::{
    id::Name,
    printable::{printable, some},
    refusal::code,
    workload::{
        container::{
            ContainerKind, ContainerSpec, is_engine_name,
            mount::MountKind,
            original::{Original, OriginalContainer},
        },
        limits::VOTERS_MIN,
    },
};
use postroad_host::output::{errors::Failure, progress::ProgressOutput, result::Output};
use postroad_services::workload::docker::definition::{host_uses, privileges, service_with_port};

use super::{
    change,
    check::{Report, addresses::find_taken, finding, standby},
    data::measure::Subject,
    examination::examine,
    flags::ADOPTION_FLAGS,
    follow::Following,
    images, mounts,
    place::{SELINUX, may_have_selinux},
    urls,
};
use crate::cli::{Context, confirm};

/// Selects what to adopt.
#[derive(Clone, Debug, Args)]
pub(super) struct Which {
    /// The name or id of the running container [default: the project or, failing that, the container named like the
    /// workload]
    #[arg(long, value_name = "NAME", value_parser = engine_name, conflicts_with = "project")]
    container: Option<String>,
    /// The name of the running Compose project
    #[arg(long, value_name = "NAME", value_parser = engine_name)]
    project: Option<String>,
}

fn engine_name(text: &str) -> Result<String, String> {
    let wrong = || "use the name shown by docker ps or docker compose ls".to_owned();
    is_engine_name(text).then(|| text.to_owned()).ok_or_else(wrong)
}

/// A container or project to adopt, and the host that it runs on.
struct AdoptionTarget {
    host: EngineHost,
    description: Description,
    /// The extra privileges that its replicas would have on other hosts.
    privileges: Vec<String>,
    warnings: Vec<String>,
}

impl Which {
    fn find(&self, client: &Client, name: &Name, mut hosts: Hosts) -> Result<AdoptionTarget, Failure> {
        let (query, what) = match (&self.container, &self.project) {
            (Some(name), _) => (OriginalQuery::Container(name.clone()), format!("container {name}")),
            (_, Some(name)) => (OriginalQuery::Project(name.clone()), format!("Compose project {name}")),
            _ => (OriginalQuery::Any(name.to_string()), format!("container or Compose project {name}")),
        };
        let responses = hosts.ask::<Option<Description>>(client, &Task::Describe(query))?;
        let mut found: Vec<_> = responses.into_iter().filter_map(|(host, found)| Some((host, found?))).collect();
        // Prefer a running match over stopped ones with the same name on other hosts.
        if found.iter().any(|(_, description)| !description.containers.is_empty()) {
            found.retain(|(_, description)| !description.containers.is_empty());
        }
        if found.len() > 1 {
            let nodes = some(found.iter().map(|(host, _)| &host.node));
            return Err(Failure::refused(
                "ORIGINAL_AMBIGUOUS",
                format!("found a {what} on more than one node: {nodes}"),
            )
            .hint("Specify which node to adopt it from with --host NODE"));
        }
        let Some((host, mut description)) = found.pop() else {
            let nodes = some(hosts.usable.iter().map(|host| &host.node));
            let message = [format!("no {what} was found on {nodes}")].into_iter();
            return Err(Failure::not_found(
                "ORIGINAL_UNKNOWN",
                message.chain(hosts.warnings).collect::<Vec<_>>().join("; "),
            )
            .hint(
                "Pass the name from docker ps or docker compose ls with --container or --project, and its node with \
                 --on",
            ));
        };
        // Hosts report this obstacle for every mount, in order to block older CLIs that would adopt without the mounts.
        if description.definition.is_some() {
            description.obstacles.retain(|obstacle| obstacle.code != code::AVAILABILITY_HAS_MOUNTS.as_str());
        }
        let is_about_selinux = |warning: &Obstacle| warning.message.contains(SELINUX);
        if description.warnings.iter().any(is_about_selinux) && !may_have_selinux(client, slice::from_ref(&host.node)) {
            description.warnings.retain(|warning| !is_about_selinux(warning));
        }
        // Derive the privileges locally, because a compromised host could omit them from its findings.
        let privileges = description.definition.as_ref().map_or(Ok(Vec::new()), privileges).unwrap_or_else(|reason| {
            let message = format!("{} returned an unusable container definition: {reason}", host.node);
            let hint = "Check that all nodes run the same release: postroad node list";
            description.obstacles.push(finding("ANSWER_MALFORMED", message, hint));
            Vec::new()
        });
        Ok(AdoptionTarget { host, description, privileges, warnings: hosts.warnings })
    }
}

impl AdoptionTarget {
    /// Describes what was found, except for mounts. `on` lists the workload's nodes, starting with the node that runs
    /// the containers now.
    fn lines(&self, name: &Name, containers: &ContainerSpec, on: &[String]) -> Vec<String> {
        let node = &self.host.node;
        let anchor = containers.anchor().map(|anchor| match on.get(1) {
            Some(standby) => {
                format!("it cannot fail over: {node} remains the owner of its data, and {standby} is the standby")
            }
            None => format!("{name} {}, so it stays on {node} and cannot fail over", anchor.reason),
        });
        let hosts = if anchor.is_some() && on.len() < 2 { "its" } else { "every" };
        let Description { name, is_project, images, .. } = &self.description;
        let what = if *is_project { "the Compose project" } else { "the container" };
        let images = images.iter().map(|(service, image)| match service.as_str() {
            "" => format!("it runs {}", image.reference),
            _ => format!("its service {service} runs {}", image.reference),
        });
        let privileges = self.privileges.iter().map(|privilege| format!("on {hosts} host, {privilege}"));
        let place = format!("{what} {name} is on {} ({})", self.host.node, self.host.engine.version);
        [place].into_iter().chain(images).chain(privileges).chain(anchor).collect()
    }

    /// Returns the mounts and host resources that it would use. The files of `config` mounts are not read yet.
    fn containers(&self, name: &Name, kinds: &BTreeMap<String, MountKind>) -> Result<ContainerSpec, Failure> {
        let mounted = &self.description.mounted;
        let image_volumes = &BTreeMap::new();
        let settled = settle(mounted, Known { workload: name, kinds, before: &[], image_volumes, directory: "" })?;
        let host_uses = self.description.definition.as_ref().map_or_default(host_uses);
        Ok(ContainerSpec { mounts: settled.mounts, host_uses, ..ContainerSpec::default() })
    }

    /// Returns the warnings that apply. Those about other hosts are dropped if the workload `stays` on its node.
    fn notes(&self, stays: bool) -> impl Iterator<Item = &Obstacle> {
        self.description
            .warnings
            .iter()
            .filter(move |note| !stays || !mounts::MULTI_HOST_WARNINGS.contains(&&*note.code))
    }

    /// Returns an obstacle if no second node in `on` has a working engine (AV-3). A single explicit node needs no
    /// spare.
    fn missing_spare(&self, page: &EnginePage, on: &[String], fits: impl Fn(&EngineHost) -> bool) -> Option<Obstacle> {
        let hosts = Hosts::choose(page, None, on).map_or_default(|hosts| hosts.usable);
        let has_spare = hosts.iter().any(|host| host.id != self.host.id && fits(host));
        (!has_spare && on.len() != 1).then(|| {
            let message =
                format!("{} is the only node with a working container engine that can run it", self.host.node);
            let hint = format!(
                "Set engine under [workload] in another host's postroad.toml. To run without failover, use --on {}",
                self.host.node
            );
            finding("AVAILABILITY_NO_SPARE", message, hint)
        })
    }

    /// Builds the workload from the flags, including its URLs but not yet its definition.
    fn draft(&self, context: &Context, name: &Name, flags: &Flags) -> Result<Draft, Failure> {
        let kind = if self.description.is_project { ContainerKind::Compose } else { flags.kind().unwrap_or_default() };
        flags.check_kind(name, Some(kind))?;
        let mut draft = Draft::new(name, flags.new_spec(Some(kind))?);
        urls::assign(context, &mut draft, flags, None)?;
        Ok(draft)
    }

    /// Adds the obstacles that `adopt` would find in the service, port and URL flags. Returns the warnings.
    fn check_flags(
        &self,
        context: &Context,
        name: &Name,
        flags: &Flags,
        obstacles: &mut Vec<Obstacle>,
    ) -> Result<Vec<String>, Failure> {
        let mut draft = self.draft(context, name, flags)?;
        obstacles.extend(find_taken(&context.client()?, &draft.spec)?);
        let warnings = std::mem::take(&mut draft.warnings);
        // The definition may be missing if there are obstacles.
        if self.description.obstacles.is_empty() {
            draft.define(&self.description, flags, service_with_port)?;
        }
        Ok(warnings)
    }

    /// Describes its data as it would be in a workload with this spec.
    fn data<'a>(&'a self, name: &'a Name, spec: &'a WorkloadSpec) -> Subject<'a> {
        let original = self.description.containers.iter().map(|container| container.id.clone()).collect();
        Subject { name, spec, owner: &self.host.node, original }
    }

    fn original(&self) -> Original {
        let containers = self.description.containers.iter().map(|container| OriginalContainer {
            id: container.id.clone(),
            service: container.service.clone(),
            restart_policy: container.restart_policy.clone(),
        });
        Original { node: self.host.id, name: self.description.name.clone(), containers: containers.collect() }
    }
}

fn as_obstacle(failure: Failure) -> Obstacle {
    finding(&failure.code, failure.message, failure.hint.unwrap_or_default())
}

/// Checks a workload. If none has this name, checks whether a container or project can be adopted.
pub(super) fn check(
    context: &Context,
    name: &Name,
    host: Option<&str>,
    which: &Which,
    flags: &Flags,
) -> Result<Output, Failure> {
    let is_named = host.is_some() || which.container.is_some() || which.project.is_some();
    let mut given = Vec::new();
    for flag in ADOPTION_FLAGS {
        given.extend(flags.values(flag).into_iter().map(|value| Argument::new(flag, value)));
    }
    let client = context.client()?;
    let unknown = match present::workload(&client, name) {
        Ok(_) if is_named || !given.is_empty() => return Err(name_in_use(name)),
        Ok((workload, _)) => return Ok(examine(&client, &workload).output(name, context.style)),
        Err(failure) if present::is_unknown_workload(&failure) => failure,
        Err(failure) => return Err(failure),
    };
    let search = || {
        let page = jobs::engines(&client)?;
        Ok((which.find(&client, name, Hosts::choose(&page, host, &[])?)?, page))
    };
    let (found, page) = search().map_err(|failure: Failure| match &*failure.code {
        _ if is_named => failure,
        "ORIGINAL_UNKNOWN" | "NOT_CONTROL" => {
            Failure { message: format!("{}; {}", unknown.message, failure.message), ..unknown }.hint(
                "Look up the name with docker compose ls or docker ps on its host. To list the workloads: postroad \
                 workload list",
            )
        }
        "NO_ENGINE" | "LEVEL_TOO_LOW" | "NODE_TOO_OLD" => unknown,
        _ => failure,
    })?;
    let description = &found.description;
    let mut obstacles = found.description.obstacles.clone();
    let containers = found.containers(name, &BTreeMap::new()).unwrap_or_else(|failure| {
        obstacles.push(as_obstacle(failure));
        ContainerSpec::default()
    });
    let mut warnings = found.warnings.clone();
    if !given.is_empty() {
        match found.check_flags(context, name, flags, &mut obstacles) {
            Ok(more) => warnings.extend(more),
            Err(failure) => obstacles.push(as_obstacle(failure)),
        }
    }
    let is_anchored = containers.anchor().is_some();
    let no_spare = found.missing_spare(&page, &[], |_| true).filter(|_| !is_anchored);
    let stays = is_anchored || no_spare.is_some();
    let few_relays = (page.relays < VOTERS_MIN && !stays).then(|| {
        let message = format!("strict mode requires {VOTERS_MIN} relays, but the cluster has {}", page.relays);
        finding(
            "AVAILABILITY_FEW_RELAYS",
            message,
            "Use --mode available, or add hosts (the first three become relays): postroad node add root@HOST",
        )
    });
    let mut report = Report {
        promises: found.lines(name, &containers, &[]),
        found: obstacles,
        notes: found.notes(stays).cloned().chain(no_spare).chain(few_relays).collect(),
        ..Report::default()
    };
    let has_data = containers.anchor().is_some_and(|anchor| anchor.is_data());
    let spec = &WorkloadSpec { containers: Some(containers), ..WorkloadSpec::default() };
    found.data(name, spec).check(&client, &mut report);
    let can_have_standby = has_data && report.notes.iter().all(|note| note.code != "AVAILABILITY_NOT_COPYABLE");
    let mut output = report.output(name, context.style);
    if output.exit.is_none() {
        let flag =
            written(&[Argument::new(if description.is_project { "project" } else { "container" }, &description.name)]);
        let place = if is_named { format!(" --host {}{flag}", found.host.node) } else { String::new() };
        let given = written(&given);
        let on = if stays { "" } else { " --on any" };
        output.human = format!("{}\nTo adopt it: postroad workload adopt {name}{on}{place}{given}", output.human);
        if can_have_standby {
            output.human.extend(["\nTo give its data a standby, add: --on ", &found.host.node, " --on NODE"]);
        }
    }
    Ok(output.warn(warnings))
}

pub(super) fn name_in_use(name: &Name) -> Failure {
    Failure::refused("NAME_TAKEN", format!("workload {name} already exists"))
        .hint(format!("Choose a different name. To see the existing workload: postroad workload show {name}"))
}

pub(super) fn adopt(
    context: &Context,
    name: &Name,
    which: &Which,
    flags: &Flags,
    yes: bool,
    detach: bool,
) -> Result<Output, Failure> {
    let plain = flags.new_spec(None)?;
    flags.refuse_restart(name, &plain)?;
    let client = context.client()?;
    if present::workload(&client, name).is_ok() {
        return Err(name_in_use(name));
    }
    let page = jobs::engines(&client)?;
    let mut found = which.find(&client, name, Hosts::choose(&page, flags.host(), &plain.on)?)?;
    let flags = &if flags.has("on") { flags.clone() } else { flags.with("on", &found.host.node) };
    if !found.description.obstacles.is_empty() {
        return Err(refusal(&found.description.obstacles));
    }
    super::variables::record_adopted(&client, &mut found.description)?;
    let mut draft = found.draft(context, name, flags)?;
    let node = found.host.node.clone();
    mounts::store_configs(context, &mut found.description, &mut draft, None, Some(&node))?;
    let kinds = draft.spec.containers.as_ref().map_or_default(|containers| containers.mount_kinds.clone());
    let description = &found.description;
    let containers = found.containers(name, &kinds)?;
    mounts::check_anchor(&draft, &containers).map_err(|failure| {
        failure.hint(format!(
            "To keep it on {node}, omit --on, --replicas and --kind. If a mount holds no data, declare its kind with \
             --mount NAME=KIND"
        ))
    })?;
    if containers.anchor().is_some() {
        // List the node that runs the containers first, because the data is there.
        let index = draft.spec.on.iter().position(|listed| *listed == node).unwrap_or_default();
        draft.spec.on[..=index].rotate_right(1);
    }
    let on = draft.spec.on.clone();
    if let Some(no_spare) = found.missing_spare(&page, &on, |_| true) {
        return Err(refusal(&[no_spare]));
    }
    draft.define(description, flags, service_with_port)?;
    let notes = found
        .notes(on.len() == 1 || containers.anchor().is_some())
        .map(|note| format!("{} ({})", note.message, note.code));
    let progress = ProgressOutput::new(context.style, context.global.json);
    let mounted = containers.mounts.iter().map(|mount| format!("mount {}", describe(mount)));
    for line in found.lines(name, &containers, &on).into_iter().chain(mounted).chain(notes) {
        progress.line(printable(&line));
    }
    let mut question =
        format!("it will become workload {name} without a restart, and its own restart policy will be disabled");
    let spec = WorkloadSpec { containers: Some(containers), ..draft.spec.clone() };
    if has_standby(&spec)
        && let Some(warning) = standby::warn(&client, &found.data(name, &spec), &mut draft)
    {
        question = format!("{question}. However, {warning}");
    }
    confirm(yes, &question)?;
    draft.pin(&client, &found.host, &description.images, &mut |progress| images::print(context, progress))?;
    let pins = || draft.spec.containers.iter().flat_map(|containers| containers.images.values());
    if let Some(no_spare) = found.missing_spare(&page, &on, |host| pins().all(|pin| pin.fits(&host.engine.platform))) {
        return Err(refusal(&[no_spare]));
    }
    draft.warnings.extend_from_slice(&found.warnings);
    draft.warn_of_default_mode(flags);
    draft.original = Some(found.original());
    mounts::resolve(context, &mut draft, None, None)?;
    super::data::journals::check(&client, &mut draft, None)?;
    draft.settle_failover(flags, None);
    super::check::forwarded::warn(&context.client()?, &mut draft, None)?;
    mounts::create_sources(context, &mut draft, true)?;
    urls::publish(context, &mut draft, flags, None, Some(yes))?;
    let output = change::add_draft(context, draft, &Following { detach, timeout: None })?;
    let undo = format!("To undo: postroad workload disable {name} --on {}", found.host.node);
    Ok(Output { human: format!("{}\n{undo}", output.human), ..output })
}
