//! Turns `--image` and `--compose` into pinned images and a definition (AV-5).

use std::collections::{BTreeMap, BTreeSet};

use axum::http::Method;
use postroad_actors::ports::{
    engine::{Definition, Obstacle},
    original::{Description, UsedImage},
};
use postroad_admin::api::types::{EngineHost, Task, WorkloadDefinition, WorkloadSpec};
use postroad_client::options::workload::{Flags, containers::pinned as pinned_text};
use postroad_cluster::{
    id::{Name, NodeId},
    printable::{printable, some},
    workload::{
        container::{ContainerSpec, ONLY_SERVICE, PinnedImage},
        limits::{STOP_TIMEOUT_SECONDS, STOP_TIMEOUT_SECONDS_MAX},
    },
};
use postroad_host::output::{errors::Failure, progress::ProgressOutput};
use postroad_services::workload::docker::{compose::Tool, definition::service_with_port};
use postroad_trust::SecretValue;
use serde_json::json;

use super::{
    containers,
    jobs::{self, Hosts},
    request::at,
};
use crate::cli::Context;

/// A workload as a command is about to send it.
pub(super) struct Wanted {
    pub(super) spec: WorkloadSpec,
    /// A definition that the workload does not have yet.
    pub(super) definition_base64: Option<String>,
    pub(super) warnings: Vec<String>,
}

impl From<WorkloadSpec> for Wanted {
    fn from(spec: WorkloadSpec) -> Self {
        Self { spec, definition_base64: None, warnings: Vec::new() }
    }
}

/// Pins what the flags name. `before` holds the containers that the workload has now.
pub(super) fn resolve(
    context: &Context,
    name: &Name,
    flags: &Flags,
    spec: WorkloadSpec,
    before: Option<&ContainerSpec>,
) -> Result<Wanted, Failure> {
    let (files, mut wanted) = (flags.compose(), Wanted::from(spec));
    let images = if let Some(reference) = flags.image() {
        BTreeMap::from([(ONLY_SERVICE.to_owned(), UsedImage { reference: reference.to_owned(), id: None })])
    } else if !files.is_empty() {
        let tool = Tool::new(context.load_config()?.config.workload.compose);
        let project = context.block_on(async { Ok(tool.read_files(&files).await) })?;
        wanted.define(&project, flags)?;
        wanted.warnings.extend(project.warnings.iter().map(sentence));
        project.images
    } else if flags.host().is_some() {
        return Err(Failure::usage("--host says where an image is, and the command names no image")
            .hint("Add --image or --compose; or choose the nodes that run the workload with --on"));
    } else {
        if let (Some(service), Some(before)) = (flags.service(), before) {
            containers::check_service(service, &before.images)?;
        }
        return Ok(wanted);
    };
    if let (Some(before), Some(containers)) = (before, &mut wanted.spec.containers) {
        containers.definition = before.definition;
        if let Some(definition_base64) = wanted.definition_base64.clone() {
            let request = json!(WorkloadDefinition { definition_base64 });
            if context.ask(Method::POST, &format!("{}/compare", at(name)), Some(&request))?.data["is_same"] == true {
                wanted.definition_base64 = None;
            }
        } else {
            containers.uses_host_network = before.uses_host_network;
        }
    }
    let mut hosts = Hosts::choose(&jobs::engines(context)?, flags.host(), &wanted.spec.on)?;
    let host = source(context, &mut hosts, &images, before.and_then(|before| before.pinned_on))?;
    wanted.pin(context, &host, &images)?;
    wanted.warnings.extend(hosts.warnings);
    Ok(wanted)
}

impl Wanted {
    /// Takes the definition of a container or a project, unless it has an obstacle.
    pub(super) fn define(&mut self, description: &Description, flags: &Flags) -> Result<(), Failure> {
        let Some(definition @ Definition(bytes)) =
            description.definition.as_ref().filter(|_| description.obstacles.is_empty())
        else {
            return Err(refusal(&description.obstacles));
        };
        self.definition_base64 = Some(SecretValue::new(bytes.clone()).to_base64());
        if let (false, Some(seconds)) = (flags.has("stop-timeout"), description.stop_timeout_seconds) {
            let seconds = seconds.clamp(1, STOP_TIMEOUT_SECONDS_MAX);
            self.spec.stop_timeout_seconds = (seconds != STOP_TIMEOUT_SECONDS).then_some(seconds);
        }
        let containers = self.spec.containers.get_or_insert_default();
        if let (None, [only]) = (flags.service(), &description.images.keys().collect::<Vec<_>>()[..]) {
            containers.service.clone_from(only);
        }
        containers::check_service(&containers.service, &description.images)?;
        if containers.service.is_empty()
            && let Some(port) = self.spec.port
            && let Some(service) = service_with_port(definition, port)
        {
            let message = format!("the project has several services, and --service does not say which has port {port}");
            let hint = format!("Name the service that lists this port: --service {}", printable(&service));
            return Err(Failure::refused("WORKLOAD_INVALID", message).hint(hint));
        }
        containers.uses_host_network = description.on_host_network.contains(&containers.service);
        Ok(())
    }

    /// Has a host pin the image of each service.
    pub(super) fn pin(
        &mut self,
        context: &Context,
        host: &EngineHost,
        images: &BTreeMap<String, UsedImage>,
    ) -> Result<(), Failure> {
        let progress = ProgressOutput::new(context.style, context.global.json);
        let mut pinned: BTreeMap<String, PinnedImage> = BTreeMap::new();
        for (service, image) in images {
            // Services that share an image get the same version of it.
            let same = images.iter().filter(|(_, other)| *other == image).find_map(|(other, _)| pinned.get(other));
            let pin = if let Some(pin) = same {
                pin.clone()
            } else {
                progress.line(printable(&format!("pinning {} on {}", image.reference, host.node)));
                jobs::run(context, &host.node, Task::Pin { reference: image.reference.clone(), id: image.id.clone() })?
            };
            progress.line(printable(&format!("  pinned {}", pinned_text(service, &pin))));
            pinned.insert(service.clone(), pin);
        }
        let containers = self.spec.containers.get_or_insert_default();
        (containers.images, containers.pinned_on) = (pinned, Some(host.id));
        Ok(())
    }
}

/// The hosts that have an image of one name, each with what tells that image from others.
type Holders = Vec<(EngineHost, String)>;

/// The host that is to pin the images. A host that has an image comes before a registry, where anybody may have
/// published something under the name of an image that was built locally.
fn source(
    context: &Context,
    hosts: &mut Hosts,
    images: &BTreeMap<String, UsedImage>,
    preferred: Option<NodeId>,
) -> Result<EngineHost, Failure> {
    let mut holders = BTreeMap::new();
    if hosts.usable.len() > 1 {
        for reference in images.values().map(|image| image.reference.as_str()).collect::<BTreeSet<_>>() {
            let answers = hosts.ask::<Option<String>>(context, &Task::FindImage { reference: reference.to_owned() })?;
            holders.insert(reference, answers.into_iter().filter_map(|(host, found)| Some((host, found?))).collect());
        }
    }
    choose(&hosts.usable, &holders, preferred)
}

fn choose(
    hosts: &[EngineHost],
    holders: &BTreeMap<&str, Holders>,
    preferred: Option<NodeId>,
) -> Result<EngineHost, Failure> {
    let ambiguous = |message: String| {
        Failure::refused("IMAGE_AMBIGUOUS", message).hint("Name the node whose images are to run: --host NODE")
    };
    let names = |holders: &Holders| some(holders.iter().map(|(host, _)| &host.node));
    let held = || holders.iter().filter(|(_, holders)| !holders.is_empty());
    if let Some((reference, holders)) = held().find(|(_, all)| all.iter().any(|(_, image)| *image != all[0].1)) {
        return Err(ambiguous(format!("{} do not all have the same image under the name {reference}", names(holders))));
    }
    let has_all =
        |host: &&EngineHost| held().all(|(_, holders)| holders.iter().any(|(holder, _)| holder.id == host.id));
    let best = hosts.iter().filter(has_all).min_by_key(|host| Some(host.id) != preferred);
    best.cloned().ok_or_else(|| {
        let places = held().map(|(reference, holders)| format!("{reference} is on {}", names(holders)));
        ambiguous(format!("no host has all of the images: {}", places.collect::<Vec<_>>().join("; ")))
    })
}

/// A finding in one line, with its code.
fn sentence(Obstacle { code, message, hint }: &Obstacle) -> String {
    printable(&format!("{message} ({code}). {hint}")).into_owned()
}

/// The first obstacle as an error, whose details have all of them.
pub(super) fn refusal(obstacles: &[Obstacle]) -> Failure {
    let Some((first, others)) = obstacles.split_first() else {
        return Failure::failed("ANSWER_MALFORMED", "the host has sent neither a definition nor an obstacle")
            .hint("Check that all nodes run the same release: postroad node list");
    };
    let hints = [printable(&first.hint).into_owned()].into_iter();
    let hints = hints.chain(others.iter().map(|other| format!("Also: {}", sentence(other))));
    Failure::refused(first.code.clone(), printable(&first.message))
        .hint(hints.collect::<Vec<_>>().join("\n"))
        .details(json!({ "found": obstacles }))
}

#[cfg(test)]
mod tests {
    use super::{super::jobs::tests::page, *};

    #[test]
    fn images_are_pinned_on_a_host_that_has_them_and_never_by_a_guess() {
        let hosts = page(&["a", "b", "c"]).hosts;
        // For each image, a letter for the version on each host, and a dot where it has none.
        for (images, preferred, expected) in [
            (&["..."][..], None, "a"),
            (&["..."], Some(3), "c"),
            (&[".x."], Some(3), "b"),
            (&[".xx", "..y", "..."], None, "c"),
            (&["x.y"], None, "a, c do not all have the same image under the name web"),
            (&["x..", "..y"], None, "no host has all of the images: db is on c; web is on a"),
        ] {
            let holders = |versions: &&str| {
                let all = hosts.iter().cloned().zip(versions.chars().map(String::from));
                all.filter(|(_, version)| version != ".").collect()
            };
            let holders = ["web", "db", "cache"].into_iter().zip(images.iter().map(holders)).collect();
            let chosen = choose(&hosts, &holders, preferred.map(NodeId));
            assert_eq!(chosen.map_or_else(|failure| failure.message, |host| host.node), expected, "{images:?}");
        }
    }
}
