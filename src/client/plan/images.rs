//! Resolves `--image` and `--compose` into images pinned by digest and a container definition (AV-5).

mod kept;
mod obstacles;
mod source;

use std::collections::{BTreeMap, BTreeSet};

use data_encoding::BASE64;
use postroad_api::{
    Failure, closest_match, endpoint,
    types::{Definition, Description, EngineHost, Task, UsedImage, WorkloadDefinition, storage::StorageTask},
};
use postroad_cluster::{
    id::NodeId,
    printable::{printable, some},
    workload::{
        container::{ContainerKind, ContainerSpec, ONLY_SERVICE, PinnedImage},
        limits::{STOP_TIMEOUT_SECONDS, STOP_TIMEOUT_SECONDS_MAX},
    },
};
use postroad_core::collect::{self, Collect as _};

use self::source::source;
pub use self::{
    kept::is_meant,
    obstacles::{refusal, sentence},
};
use super::{
    draft::Draft,
    jobs::{self, Hosts},
    update,
};
use crate::{Client, options::workload::Flags};

/// Progress events for pinning, which can take as long as an image pull.
#[derive(Clone, Copy, Debug)]
pub enum Progress<'a> {
    Pinning {
        reference: &'a str,
        node: &'a str,
    },
    /// The service is empty for a single container.
    Pinned {
        service: &'a str,
        image: &'a PinnedImage,
    },
}

/// Sends an image to a host, and returns whether that host can forward it to other hosts.
type Push<'a> = &'a mut dyn FnMut(&EngineHost, &PinnedImage) -> Result<bool, Failure>;

/// Information about images that comes from the command rather than from the hosts.
#[doc(hidden)]
#[derive(Default)]
pub struct Supply<'a> {
    /// The images that the command pushes, and the function that sends them to a host.
    pub pushed: Option<(Vec<PinnedImage>, Push<'a>)>,
    /// The host that will most likely run a new workload.
    pub preferred: Option<NodeId>,
}

impl Draft {
    /// Pins the image from the flags, or the images of a `project` that was passed to [`Draft::define`]. `before` holds
    /// the workload's current containers. Pushed images in `supply` take precedence over images on hosts and in
    /// registries. A service with data may keep its current image; see `kept`.
    pub fn resolve_images(
        &mut self,
        client: &Client,
        flags: &Flags,
        project: Option<Description>,
        before: Option<&ContainerSpec>,
        supply: Supply<'_>,
        report: &mut dyn FnMut(Progress<'_>),
    ) -> Result<(), Failure> {
        // Files can change for reasons other than a new image, whereas --image always asks for a new image.
        let earlier = if project.is_some() || self.is_declared { before } else { None };
        let mut pulls = project.as_ref().map_or_default(|project| project.pulls.clone());
        let mut pinned = BTreeMap::new();
        let has_files = flags.image().is_none() && project.is_some();
        let mut images = if let Some(reference) = flags.image()
            && self.spec.kind() == Some(ContainerKind::Compose)
        {
            pinned = before.map_or_default(|before| before.images.clone());
            let images = services_to_update(reference, &pinned)?;
            for (service, image) in &pinned {
                if image.has_repository_of(reference) && !images.contains_key(service) {
                    self.kept_images.insert(service.clone());
                }
            }
            let always_pulled = update::compare(client, &self.name, String::new())?.origin.always_pulled;
            pulls.extend(always_pulled.into_iter().flatten().map(|service| (service, true)));
            images
        } else if let Some(reference) = flags.image() {
            collect::map([(ONLY_SERVICE.to_owned(), UsedImage { reference: reference.to_owned(), id: None })])
        } else if let Some(project) = project {
            self.warnings.extend(project.warnings.iter().map(sentence));
            self.findings = project.warnings;
            project.images
        } else if flags.host().is_some() {
            return Err(Failure::usage("--host specifies where an image is, but no image was given")
                .hint("Add --image or --compose. To choose the nodes that run the workload, use --on"));
        } else {
            if let (Some(service), Some(before)) = (flags.service(), before) {
                check_service(service, &before.images)?;
            }
            return Ok(());
        };
        if let Some(before) = before {
            self.keep_definition(client, before)?;
            if has_files {
                pinned = kept::find(client, self, before, &images, &pulls)?;
                images.retain(|service, _| !pinned.contains_key(service));
                self.kept_images = pinned.keys().cloned().collect_set();
            }
        }
        let mut hosts = Hosts::choose(&jobs::engines(client)?, flags.host(), &self.spec.on)?;
        let (mut pushed, send) = supply.pushed.map_or_default(|(images, send)| (images, Some(send)));
        pushed.retain(|pushed| images.values().any(|image| image.reference == pushed.reference));
        let mut known = pushed.iter().map(|image| (image.reference.clone(), image.clone())).collect_map();
        exclude_unsuitable(&mut hosts, &pushed)?;
        // If an image is pulled or pushed anyway, it does not matter what the hosts have under its name.
        let mut held = images.clone();
        held.retain(|service, image| pulls.get(service) != Some(&true) && !known.contains_key(&image.reference));
        let host = source(client, &mut hosts, &held, before.and_then(|before| before.pinned_on).or(supply.preferred))?;
        // Handle images that are never pulled first, so that a missing image fails the command before any pull.
        let (unpulled, others): (Vec<_>, Vec<_>) = images.iter().partition(|pair| pulls.get(pair.0) == Some(&false));
        for (service, image) in unpulled.into_iter().chain(others) {
            // Services that share an image get the same version of it.
            if !known.contains_key(&image.reference) {
                let sharing = images.iter().filter(|(_, other)| other.reference == image.reference);
                let policies = sharing.filter_map(|(service, _)| pulls.get(service).copied()).collect_set();
                report(Progress::Pinning { reference: &image.reference, node: &host.node });
                let pin = self.pin_by_policy(client, &host, image, &policies).or_else(|failure| {
                    let current = earlier.and_then(|earlier| earlier.images.get(service));
                    self.keep_pushed(
                        client,
                        &host,
                        current.filter(|current| is_meant(current, &image.reference)),
                        failure,
                    )
                })?;
                known.insert(image.reference.clone(), pin);
            }
            report(Progress::Pinned { service, image: &known[&image.reference] });
            pinned.insert(service.clone(), known[&image.reference].clone());
        }
        // The containerd store leaves a pulled image incomplete if one of its layers was pushed first, so push last.
        if let Some(send) = send {
            for image in &pushed {
                self.warnings.extend(push(image, &host, &hosts.usable, send)?);
            }
        }
        let containers = self.spec.containers.get_or_insert_default();
        containers.images = pinned;
        containers.pinned_on = Some(host.id);
        for image in known.values() {
            verify_digest(image, &host, &hosts.usable, &mut |other| {
                report(Progress::Pinning { reference: &image.reference, node: &other.node });
                pin_on(client, other, &UsedImage { reference: image.reference.clone(), id: None })
            })?;
        }
        self.warnings.extend(hosts.warnings);
        Ok(())
    }

    fn pin_by_policy(
        &mut self,
        client: &Client,
        host: &EngineHost,
        image: &UsedImage,
        policies: &BTreeSet<bool>,
    ) -> Result<PinnedImage, Failure> {
        for is_pulled in policies {
            self.warnings.extend(follow_pull_policy(client, host, &image.reference, *is_pulled)?);
        }
        let pinned = pin_on(client, host, image)?;
        if policies.is_empty() { self.follow_registry(client, host, pinned) } else { Ok(pinned) }
    }

    /// Looks an image up in its registry if the host only had an earlier pull of its tag.
    fn follow_registry(
        &mut self,
        client: &Client,
        host: &EngineHost,
        local: PinnedImage,
    ) -> Result<PinnedImage, Failure> {
        let node = &host.node;
        let reference = &local.reference;
        // Podman reports no upstream for an image from Docker Hub, because it cannot tell it from a local build.
        let may_be_pulled = local.upstream.is_some() || host.engine.version.starts_with("Podman");
        if !may_be_pulled || reference.contains('@') {
            return Ok(local);
        }
        // A host removes the tag of an image that it has just pulled for a pin.
        if jobs::run::<Option<String>>(client, node, Task::FindImage { reference: reference.clone() })?.is_none() {
            return Ok(local);
        }
        let task = Task::Storage(StorageTask::PinFromRegistry { reference: reference.clone() });
        let cause = match jobs::run::<Option<PinnedImage>>(client, node, task) {
            Ok(Some(current)) => return Ok(with_requested_name(current, reference)),
            Ok(None) => "its registry does not have that image, or requires a login",
            Err(failure) if jobs::is_too_old(&failure) => "a node is too old to check its registry",
            Err(failure) if failure.code == "IMAGE_NOT_PINNED" => {
                let hint = format!(
                    "Try again when {node} can use the registry. To deploy the image that {node} already has, name it \
                     {}, or set pull_policy: never in the Compose file",
                    name_with_digest(&local)
                );
                return Err(Failure::failed("IMAGE_NOT_CHECKED", failure.message).hint(printable(&hint)));
            }
            Err(failure) => return Err(failure),
        };
        self.warnings.push(format!(
            "{reference} is the image that {node} has under that name, because {cause}. To deploy the registry's \
             image, first run this on {node}: docker pull {reference}"
        ));
        Ok(local)
    }

    /// Falls back to the workload's current image if it was pushed. No host or registry has a pushed image under its
    /// name, so the workload keeps it until another is pushed.
    fn keep_pushed(
        &mut self,
        client: &Client,
        host: &EngineHost,
        present: Option<&PinnedImage>,
        failure: Failure,
    ) -> Result<PinnedImage, Failure> {
        let Some(image) = present.filter(|present| present.upstream.is_none() && failure.code == "IMAGE_NOT_PINNED")
        else {
            return Err(failure);
        };
        let task = StorageTask::ImageVolumes { images: collect::map([(String::new(), image.clone())]) };
        let held: Result<BTreeMap<String, Vec<String>>, _> = jobs::run(client, &host.node, Task::Storage(task));
        if !held.is_ok_and(|held| !held.is_empty()) {
            return Err(failure);
        }
        self.warnings.push(format!(
            "the workload keeps its current image of {}. To upload a new one from this machine, add --build or --push \
             ({})",
            image.reference, failure.message
        ));
        Ok(image.clone())
    }

    /// Sets a definition that was adapted to the workload's node. `before` holds the workload's current containers.
    #[doc(hidden)]
    pub fn redefine(
        &mut self,
        client: &Client,
        definition: &Definition,
        before: Option<&ContainerSpec>,
    ) -> Result<(), Failure> {
        self.definition_base64 = Some(BASE64.encode(&definition.0));
        self.definition = Some(definition.clone());
        match before {
            Some(before) => self.keep_definition(client, before),
            None => Ok(()),
        }
    }

    /// References the stored definition, and drops the new definition if it is identical. Only the node can compare
    /// them.
    fn keep_definition(&mut self, client: &Client, before: &ContainerSpec) -> Result<(), Failure> {
        let Some(containers) = &mut self.spec.containers else { return Ok(()) };
        containers.definition = before.definition;
        let Some(definition_base64) = self.definition_base64.clone() else {
            containers.uses_host_network = before.uses_host_network;
            return Ok(());
        };
        let request = endpoint::WORKLOAD_COMPARE.with(&self.name, &WorkloadDefinition { definition_base64 });
        if !self.has_new_variable_sources && client.send(request)?.data["is_same"] == true {
            self.definition_base64 = None;
        }
        Ok(())
    }

    /// Sets the definition of a container or project, or fails if the description lists an obstacle.
    /// `service_with_port` finds the service that lists a port. It is a parameter because only the engine driver knows
    /// the definition's format.
    pub fn define(
        &mut self,
        description: &Description,
        flags: &Flags,
        service_with_port: fn(&Definition, u16) -> Option<String>,
    ) -> Result<(), Failure> {
        let Some(definition @ Definition(bytes)) =
            description.definition.as_ref().filter(|_| description.obstacles.is_empty())
        else {
            return Err(refusal(&description.obstacles));
        };
        self.definition_base64 = Some(BASE64.encode(bytes));
        self.definition = Some(definition.clone());
        self.described = Some(description.clone());
        if let Some(seconds) = description.stop_timeout_seconds
            && !flags.has("stop-timeout")
        {
            // An update never shortens the stop timeout, because the operator may have raised it.
            let seconds = seconds.clamp(1, STOP_TIMEOUT_SECONDS_MAX).max(self.spec.stop_timeout_seconds.unwrap_or(0));
            self.spec.stop_timeout_seconds = (seconds != STOP_TIMEOUT_SECONDS).then_some(seconds);
        }
        let containers = self.spec.containers.get_or_insert_default();
        if let (None, [only]) = (flags.service(), &description.images.keys().collect::<Vec<_>>()[..]) {
            containers.service.clone_from(only);
        }
        check_service(&containers.service, &description.images)?;
        if containers.service.is_empty()
            && let Some(port) = self.spec.port
            && let Some(service) = service_with_port(definition, port)
        {
            let message =
                format!("the project has several services, so --service must specify which one listens on port {port}");
            let hint = format!("Use the service that lists this port: --service {}", printable(&service));
            return Err(Failure::refused("WORKLOAD_INVALID", message).hint(hint));
        }
        containers.uses_host_network = description.on_host_network.contains(&containers.service);
        Ok(())
    }

    /// Asks a host to pin the image of each service.
    pub fn pin(
        &mut self,
        client: &Client,
        host: &EngineHost,
        images: &BTreeMap<String, UsedImage>,
        report: &mut dyn FnMut(Progress<'_>),
    ) -> Result<(), Failure> {
        let mut pinned: BTreeMap<String, PinnedImage> = BTreeMap::new();
        for (service, image) in images {
            // Services that share an image get the same version of it.
            let same = images.iter().filter(|(_, other)| *other == image).find_map(|(other, _)| pinned.get(other));
            let pin = if let Some(pin) = same {
                pin.clone()
            } else {
                report(Progress::Pinning { reference: &image.reference, node: &host.node });
                pin_on(client, host, image)?
            };
            report(Progress::Pinned { service, image: &pin });
            pinned.insert(service.clone(), pin);
        }
        let containers = self.spec.containers.get_or_insert_default();
        containers.images = pinned;
        containers.pinned_on = Some(host.id);
        Ok(())
    }
}

/// Services and deploy keys recognize an image by its repository as the user wrote it.
fn name_with_digest(image: &PinnedImage) -> String {
    let repository = match image.reference.rsplit_once(':') {
        Some((repository, tag)) if !tag.contains('/') => repository,
        _ => &image.reference,
    };
    match image.upstream.as_ref().and_then(|upstream| upstream.split_once('@')) {
        Some((_, digest)) => format!("{repository}@{digest}"),
        None => format!("{repository}@DIGEST (see podman images --digests)"),
    }
}

/// Drops the hosts that cannot run a pushed image. Only a registry can provide an image for other platforms.
fn exclude_unsuitable(hosts: &mut Hosts, pushed: &[PinnedImage]) -> Result<(), Failure> {
    for image in pushed {
        let (fit, unfit): (Vec<_>, Vec<_>) = hosts.usable.drain(..).partition(|host| image.fits(&host.engine.platform));
        hosts.usable = fit;
        let Some(other) = unfit.first().map(|host| &host.engine.platform) else { continue };
        let reference = &image.reference;
        let nodes = some(unfit.iter().map(|host| &host.node));
        let message = format!("{reference} is an image for {}, and cannot run on {nodes} ({other})", image.platform);
        if hosts.usable.is_empty() {
            return Err(Failure::refused("IMAGE_PLATFORM", printable(&message)).hint(printable(&format!(
                "To build it for the hosts, set DOCKER_DEFAULT_PLATFORM={other} and run this command with --build. \
                 This requires QEMU, which Docker Desktop includes"
            ))));
        }
        hosts.warnings.push(printable(&message).into_owned());
    }
    Ok(())
}

/// Pushes an image to the host that pins the images. Pushes it to all hosts only if that host cannot forward it.
fn push(
    image: &PinnedImage,
    first: &EngineHost,
    all: &[EngineHost],
    send: Push<'_>,
) -> Result<Option<String>, Failure> {
    if send(first, image)? {
        return Ok(None);
    }
    for host in all.iter().filter(|host| host.id != first.id) {
        send(host, image)?;
    }
    let reference = &image.reference;
    Ok(Some(format!("{} cannot forward {reference} to other hosts, so push it again after you add a host", first.node)))
}

/// Selects the services that `--image` updates: those that already use this reference, or else those that run another
/// version of the image. Services that run different versions, such as `postgres:13` and `postgres:16`, are never moved
/// to a single version, because a rollback cannot undo an upgrade of their data.
fn services_to_update(
    reference: &str,
    current: &BTreeMap<String, PinnedImage>,
) -> Result<BTreeMap<String, UsedImage>, Failure> {
    let mut matching: Vec<_> = current.iter().filter(|(_, image)| image.has_repository_of(reference)).collect();
    if matching.is_empty() {
        let running = some(current.values().map(|image| &image.reference).collect_set());
        let message =
            format!("no service in the project runs a version of {reference}; the project's images are {running}");
        return Err(Failure::usage(printable(&message))
            .hint("Use one of those images with a different tag, or change the project with --compose"));
    }
    let has_reference = |image: &PinnedImage| without_default_tag(&image.reference) == without_default_tag(reference);
    if matching.iter().any(|(_, image)| has_reference(image)) {
        matching.retain(|(_, image)| has_reference(image));
    }
    let references = matching.iter().map(|(_, image)| without_default_tag(&image.reference)).collect_set();
    let digests = matching.iter().map(|(_, image)| &image.digest).collect_set();
    if references.len() > 1 && digests.len() > 1 {
        let services: Vec<String> =
            matching.iter().map(|(service, image)| format!("{service} runs {}", image.reference)).collect();
        let message = format!("cannot tell which service to update to {reference}: {}", services.join(", "));
        return Err(Failure::usage(printable(&message))
            .hint("Change that service's image in the Compose file, and deploy it with --compose"));
    }
    let image = UsedImage { reference: reference.to_owned(), id: None };
    Ok(matching.into_iter().map(|(service, _)| (service.clone(), image.clone())).collect_map())
}

fn without_default_tag(reference: &str) -> &str {
    reference.strip_suffix(":latest").unwrap_or(reference)
}

/// Pulls an image, or checks that it is present so that no pull happens. Returns a warning if the host's release is too
/// old to pull.
fn follow_pull_policy(
    client: &Client,
    host: &EngineHost,
    reference: &str,
    is_pulled: bool,
) -> Result<Option<String>, Failure> {
    let node = &host.node;
    let name = reference.to_owned();
    if is_pulled {
        return match jobs::run(client, node, Task::Storage(StorageTask::Pull { reference: name })) {
            Err(failure) if jobs::is_too_old(&failure) => {
                Ok(Some(format!("{reference} was not pulled again, despite its pull_policy: {}", failure.message)))
            }
            pulled => pulled.map(|()| None),
        };
    }
    jobs::run::<Option<String>>(client, node, Task::FindImage { reference: name })?.map(|_| None).ok_or_else(|| {
        let message = format!("image {reference} is not on {node}, and the project does not allow pulling it");
        Failure::failed("IMAGE_NOT_PINNED", printable(&message)).hint("Build or load it on one of the workload's hosts")
    })
}

fn pin_on(client: &Client, host: &EngineHost, image: &UsedImage) -> Result<PinnedImage, Failure> {
    let task = Task::Pin { reference: image.reference.clone(), id: image.id.clone() };
    Ok(with_requested_name(jobs::run(client, &host.node, task)?, &image.reference))
}

/// Overwrites the image name in a host's response with the requested name, and does the same for a digest that the
/// operator specified. Otherwise, a compromised host could return another name to make the other hosts run another
/// workload's image and send it that image.
fn with_requested_name(pinned: PinnedImage, reference: &str) -> PinnedImage {
    let upstream =
        match (reference.split_once('@'), pinned.upstream.as_ref().and_then(|upstream| upstream.split_once('@'))) {
            (Some((_, given)), Some((repository, _))) => Some(format!("{repository}@{given}")),
            _ => pinned.upstream,
        };
    PinnedImage { reference: reference.to_owned(), upstream, ..pinned }
}

/// Verifies an image that was specified by registry digest, by asking a second host to pin it too. The engine does not
/// keep the manifest for that digest, so the first host's content cannot be checked against the digest itself.
fn verify_digest(
    image: &PinnedImage,
    first: &EngineHost,
    hosts: &[EngineHost],
    pin: &mut dyn FnMut(&EngineHost) -> Result<PinnedImage, Failure>,
) -> Result<(), Failure> {
    // Hosts on other platforms only get the image from its registry.
    let runs_it = |host: &&EngineHost| image.platform.split('/').take(2).eq(host.engine.platform.split('/').take(2));
    let second = hosts.iter().filter(runs_it).filter(|host| host.id != first.id).min_by_key(|host| !host.is_control);
    let Some(second) = second else { return Ok(()) };
    if !image.reference.contains('@') || first.is_control {
        return Ok(());
    }
    let found = match pin(second) {
        Ok(other) if other.digest == image.digest => return Ok(()),
        Ok(_) => format!("{} found different content, or uses a different type of image store", second.node),
        Err(failure) => format!("the check on a second host failed: {}", failure.message),
    };
    let message = format!("could not verify what {} reported for {}: {found}", first.node, image.reference);
    Err(Failure::refused("IMAGE_AMBIGUOUS", printable(&message)).hint("Specify the node to trust with --host NODE"))
}

/// Fails if the project does not have this service.
fn check_service<T>(service: &str, services: &BTreeMap<String, T>) -> Result<(), Failure> {
    if service.is_empty() || services.contains_key(service) {
        return Ok(());
    }
    let names: Vec<&str> = services.keys().map(String::as_str).collect();
    let message = format!("the project has no service {service:?}; its services are {}", names.join(", "));
    let hint = closest_match(service, names).map_or_else(
        || "Pass one of them with --service".to_owned(),
        |nearest| format!("Did you mean --service {nearest}?"),
    );
    Err(Failure::refused("WORKLOAD_INVALID", printable(&message)).hint(printable(&hint).into_owned()))
}

#[cfg(test)]
mod tests;
