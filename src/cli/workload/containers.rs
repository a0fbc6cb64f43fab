//! The flags for a workload of containers: how they change it, and how they are shown.

use std::{collections::BTreeMap, path::PathBuf};

use clap::{
    Args,
    builder::{PossibleValuesParser, TypedValueParser},
};
use postroad_admin::api::types::WorkloadSpec;
use postroad_cluster::{
    id::Name,
    printable::printable,
    workload::container::{ContainerKind, ContainerSpec, PinnedImage},
};
use postroad_host::{
    config::keys::closest_match,
    output::{errors::Failure, format::bytes},
};

/// The kinds that `--kind` chooses between. `--compose` makes the third.
pub(super) const KINDS: [&str; 2] = [ContainerKind::Container.as_str(), ContainerKind::Deployment.as_str()];

#[derive(Clone, Debug, Default, Args)]
pub(super) struct ContainerFlags {
    /// Run a container from this image. The image is pinned by its digest now, so a later change of the tag has no
    /// effect
    #[arg(long, value_name = "IMAGE", value_parser = image, conflicts_with = "compose")]
    pub(super) image: Option<String>,
    /// Run the Compose project in this file; repeat it for override files. The Compose tool on this host reads them
    #[arg(long, value_name = "FILE")]
    pub(super) compose: Vec<PathBuf>,
    /// A `deployment` is a container whose update becomes ready beside it on the same host, and then gets the
    /// connections. A new deployment defaults to --mode available [default: container]
    #[arg(long, value_name = "KIND", value_parser = PossibleValuesParser::new(KINDS).map(|text| kind(&text)))]
    pub(super) kind: Option<ContainerKind>,
    /// The service of a Compose project that listens on --port, and in which commands run [default: the only one]
    #[arg(long, value_name = "SERVICE")]
    pub(super) service: Option<String>,
    /// A link or a workload that the containers reach by this name, on its own port unless you give another; can be
    /// repeated
    #[arg(long, value_name = "NAME[:PORT]", value_parser = link)]
    pub(super) link: Vec<(Name, Option<u16>)>,
    /// The node whose engine has the image, or runs what is adopted [default: whichever node of --on has it]
    #[arg(long, value_name = "NODE")]
    pub(super) host: Option<String>,
    /// Whether the kernel ends the containers when their keeper is killed. `off` lets a debugger attach to them, and
    /// weakens strict mode [default: on]
    #[arg(
        long,
        value_name = "on|off",
        hide_possible_values = true,
        value_parser = PossibleValuesParser::new(["on", "off"]).map(|text| text == "on")
    )]
    pub(super) tie: Option<bool>,
}

pub(super) fn kind(text: &str) -> ContainerKind {
    if text == KINDS[1] { ContainerKind::Deployment } else { ContainerKind::Container }
}

pub(super) fn image(text: &str) -> Result<String, String> {
    if PinnedImage::is_reference(text.trim()) {
        Ok(text.trim().to_owned())
    } else {
        Err("write it as nginx:1.27 or registry.example.org/shop/web:2".to_owned())
    }
}

/// Refuses a service that a project does not have.
pub(super) fn check_service<T>(service: &str, services: &BTreeMap<String, T>) -> Result<(), Failure> {
    if service.is_empty() || services.contains_key(service) {
        return Ok(());
    }
    let names: Vec<&str> = services.keys().map(String::as_str).collect();
    let message = format!("the project has no service {service:?}; it has {}", names.join(", "));
    let hint = closest_match(service, names).map_or_else(
        || "Name one of them with --service".to_owned(),
        |nearest| format!("Name one of them: --service {nearest}"),
    );
    Err(Failure::refused("WORKLOAD_INVALID", printable(&message)).hint(printable(&hint).into_owned()))
}

pub(super) fn link(text: &str) -> Result<(Name, Option<u16>), String> {
    let (name, port) = text.split_once(':').map_or((text, None), |(name, port)| (name, Some(port)));
    let port = port.map(|port| port.parse().ok().filter(|port| *port > 0).ok_or("its port must be from 1 to 65535"));
    Ok((name.parse::<Name>().map_err(|error| error.to_string())?, port.transpose()?))
}

impl ContainerFlags {
    /// Whether images are to be pinned.
    pub(super) const fn has_source(&self) -> bool {
        self.image.is_some() || !self.compose.is_empty()
    }

    /// The kind of a new workload; nothing for a process.
    pub(super) fn new_kind(&self) -> Option<ContainerKind> {
        if self.compose.is_empty() {
            self.image.as_ref().map(|_| self.kind.unwrap_or_default())
        } else {
            Some(ContainerKind::Compose)
        }
    }

    /// Changes all but the images and the definition, which take a host's help.
    pub(super) fn apply(&self, spec: &mut WorkloadSpec) {
        for (name, port) in &self.link {
            let known = spec.links.entry(name.clone()).or_default();
            *known = port.or(*known);
        }
        let Some(containers) = &mut spec.containers else { return };
        if containers.kind != ContainerKind::Compose {
            containers.kind = self.kind.unwrap_or(containers.kind);
        }
        if let Some(service) = &self.service {
            containers.service.clone_from(service);
        }
        containers.is_untied = self.tie.map_or(containers.is_untied, |is_tied| !is_tied);
    }

    /// Refuses the flags that do not fit a workload of this kind.
    pub(super) fn check(&self, name: &Name, kind: Option<ContainerKind>) -> Result<(), Failure> {
        let (is_project, is_single) =
            (kind == Some(ContainerKind::Compose), kind.is_some_and(|kind| kind != ContainerKind::Compose));
        let flags = [
            ("image", self.image.is_some(), is_single),
            ("compose", !self.compose.is_empty(), is_project),
            ("kind", self.kind.is_some(), is_single),
            ("service", self.service.is_some(), is_project),
            ("link", !self.link.is_empty(), kind.is_some()),
            ("host", self.host.is_some(), kind.is_some()),
            ("tie", self.tie.is_some(), kind.is_some()),
        ];
        let Some((flag, ..)) = flags.into_iter().find(|(_, is_given, fits)| *is_given && !fits) else { return Ok(()) };
        let what = kind.map_or("a process", |_| if is_project { "a Compose project" } else { "a single container" });
        Err(Failure::usage(format!("--{flag} does not apply to {name}, which is {what}"))
            .hint("Leave it out, or add another workload with --image or --compose"))
    }
}

/// The flags of this file that describe a workload, each with its value. Defaults are left out, and so are the files of
/// a project, whose names the cluster does not know.
pub(super) fn flags(spec: &WorkloadSpec) -> Vec<(&'static str, String)> {
    let Some(containers) = &spec.containers else { return Vec::new() };
    let is_project = containers.kind == ContainerKind::Compose;
    let single = [
        ("image", containers.images.values().next().filter(|_| !is_project).map(|image| image.reference.clone())),
        ("kind", (containers.kind == ContainerKind::Deployment).then(|| KINDS[1].to_owned())),
        ("service", Some(containers.service.clone()).filter(|service| !service.is_empty())),
        ("tie", containers.is_untied.then(|| "off".to_owned())),
    ];
    let links = links(spec).map(|link| ("link", link));
    single.into_iter().filter_map(|(flag, value)| Some((flag, value?))).chain(links).collect()
}

fn links(spec: &WorkloadSpec) -> impl Iterator<Item = String> {
    spec.links.iter().map(|(name, port)| port.map_or_else(|| name.to_string(), |port| format!("{name}:{port}")))
}

/// An image with the beginning of its digest, and in a project with its service.
pub(super) fn pinned(service: &str, image: &PinnedImage) -> String {
    let digest: String = image.digest.trim_start_matches("sha256:").chars().take(12).collect();
    let service = if service.is_empty() { String::new() } else { format!("{service}: ") };
    format!("{service}{} ({digest})", image.reference)
}

/// What differs in two versions of the containers, and has no flag.
pub(super) fn changes(before: Option<&ContainerSpec>, after: Option<&ContainerSpec>) -> Vec<String> {
    let Some(after) = after else { return Vec::new() };
    let old = |service: &String| before?.images.get(service).map(|image| &image.digest);
    let images = after.images.iter().filter(|(service, image)| old(service) != Some(&image.digest));
    let is_redefined = before.is_some_and(|before| before.definition != after.definition);
    let definition = is_redefined.then(|| "another definition of its containers".to_owned());
    images.map(|(service, image)| format!("pinned {}", pinned(service, image))).chain(definition).collect()
}

/// The lines of `workload show` for the containers, each with its label.
pub(super) fn lines(spec: &WorkloadSpec) -> Vec<(&'static str, String)> {
    let Some(containers) = &spec.containers else { return Vec::new() };
    let stored = if containers.definition.is_some() { "; its definition is stored encrypted" } else { "" };
    let mut lines = vec![("kind", format!("{}{stored}", containers.kind.as_str()))];
    lines.extend(containers.images.iter().map(|(service, image)| {
        let source = image.upstream.as_deref().unwrap_or("in no registry");
        ("image", format!("{}, {}, {}; {source}", pinned(service, image), image.platform, bytes(image.size)))
    }));
    lines.extend((!containers.service.is_empty()).then(|| ("service", containers.service.clone())));
    lines.extend(links(spec).map(|link| ("link", link)));
    lines.extend(containers.is_untied.then(|| ("tie", "off: the containers outlive a killed keeper".to_owned())));
    lines
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_flag_for_another_kind_is_refused() {
        let name: Name = "web".parse().unwrap();
        let image = ContainerFlags { image: Some("web:1".to_owned()), ..ContainerFlags::default() };
        let service = ContainerFlags { service: Some("web".to_owned()), ..ContainerFlags::default() };
        for (flags, kind, refusal) in [
            (&image, Some(ContainerKind::Deployment), None),
            (&image, None, Some("--image does not apply to web, which is a process")),
            (&image, Some(ContainerKind::Compose), Some("--image does not apply to web, which is a Compose project")),
            (&service, Some(ContainerKind::Compose), None),
            (&service, image.new_kind(), Some("--service does not apply to web, which is a single container")),
        ] {
            assert_eq!(flags.check(&name, kind).err().map(|failure| failure.message).as_deref(), refusal);
        }
    }

    #[test]
    fn links_and_images_are_checked_before_a_host_is_asked() {
        assert_eq!(link("db:5432"), Ok(("db".parse().unwrap(), Some(5432))));
        assert!(["db:", "db:0", "db:70000", ":80", "a b"].into_iter().all(|text| link(text).is_err()));
        assert_eq!(image(" host:5000/a/b:1 ").as_deref(), Ok("host:5000/a/b:1"));
        assert!(["", "-x", "a b", "a?b"].into_iter().all(|text| image(text).is_err()));
    }
}
