//! Workload options for containers. Resolving images and project definitions requires a host, so `--image`, `--compose`
//! and `--host` are handled by the command that sends the workload.

use postroad_api::{format::bytes, types::WorkloadSpec};
use postroad_cluster::{
    id::Name,
    workload::{
        WorkloadKind,
        container::{ContainerKind, PinnedImage, is_engine_name},
    },
};

use super::{
    Entry,
    values::{items, line, non_empty, one, trimmed, words},
};
use crate::options::{Key, KeyKind, Kind, Line, ParameterKind, Removal, Rule, Show};

/// The values of `--kind`. The third kind is selected by `--compose`.
const KINDS: [&str; 2] = [ContainerKind::Container.as_str(), ContainerKind::Deployment.as_str()];

pub(super) const OPTIONS: &[Entry] = &[
    Entry::new(
        "image",
        "IMAGE",
        Kind::Text,
        "Run a container from this image. The image is pinned to its current digest, so later changes to the tag have \
         no effect. In a Compose project, it updates the services that use this tag, or else those that run another \
         version of the image",
        |spec| {
            let image = spec.containers.as_ref().and_then(|containers| containers.images.values().next());
            one(image.filter(|_| is_single(spec)).map(|image| &image.reference))
        },
        |_, text| check_image(text),
    )
    .rules(&[Rule::Conflicts("compose"), Rule::NeedsRestart])
    .applies(is_single)
    .show(Show::Lines(show_images))
    .key(Key::new(
        "image",
        KeyKind::Text,
        "nginx:1.27",
        "The container image to run instead of a program on the host.",
        "the image is pinned to its digest whenever the file is applied",
    ))
    .parameter("image", ParameterKind::Text, "The image to run"),
    Entry::new(
        "compose",
        "FILE",
        Kind::Paths,
        "Run the Compose project in this file; repeat for override files. The files are read by Compose on this \
         machine",
        |_| Vec::new(),
        |_, _| Ok(()),
    )
    .rules(&[Rule::NeedsRestart])
    .applies(is_project)
    .key(
        Key::new(
            "compose",
            KeyKind::Words,
            "compose.yaml",
            "The Compose file, or a list of Compose and override files, relative to this file.",
            "each replica runs all services of the project on one host",
        )
        .read(files),
    )
    .parameter("compose", ParameterKind::List, "The Compose files to run, as paths on the server's host"),
    Entry::new(
        "variables",
        "FILE",
        Kind::Paths,
        "Read a Compose project's variables from this file instead of .env, also in later updates; can be repeated \
         [default: the workload's current file, or else COMPOSE_ENV_FILES]",
        |_| Vec::new(),
        |_, _| Ok(()),
    )
    .rules(&[Rule::NeedsRestart])
    .applies(is_project)
    .key(
        Key::new(
            "variables",
            KeyKind::Words,
            ".env.production",
            "With compose: the file, or a list of files, that Compose reads instead of .env, relative to this file. If \
             unset, an existing workload keeps its current file.",
            "several environments often share one project directory",
        )
        .read(files),
    ),
    Entry::new(
        "require-variables",
        "NAME,...",
        Kind::List,
        "Reject a Compose project if one of these variables or env_file files supplies no value, even if the project \
         has a default; separate them with commas",
        |_| Vec::new(),
        |_, _| Ok(()),
    )
    .rules(&[Rule::NeedsRestart])
    .applies(is_project)
    .key(
        Key::new(
            "required_variables",
            KeyKind::Items,
            "SECRET_KEY, DEBUG",
            "With compose: the variables and env_file files that must supply a value, even if the project has a default.",
            "a new cluster does not know which values the workload had, and would use the development defaults",
        )
        .read(|text| Ok(items(text))),
    ),
    Entry::new(
        "kind",
        "KIND",
        Kind::Choice(&KINDS),
        "With `deployment`, an update starts a new container on the same host and switches connections to it once it \
         is ready. A new deployment defaults to --mode available [default: container]",
        |spec| one((spec.kind() == Some(ContainerKind::Deployment)).then_some(KINDS[1])),
        |spec, text| {
            if is_single(spec)
                && let Some(containers) = &mut spec.containers
            {
                containers.kind = kind(text);
            }
            Ok(())
        },
    )
    .default(KINDS[0])
    .applies(is_single)
    .show(Show::Lines(show_kind))
    .key(Key::new(
        "kind",
        KeyKind::Choice(&KINDS),
        "deployment",
        "With image: a deployment starts each update alongside the old container, and its mode defaults to available. \
         If unset, it is container.",
        "a zero-downtime update briefly needs two containers",
    ))
    .parameter("kind", ParameterKind::Text, "container, or deployment for zero-downtime updates"),
    Entry::new(
        "service",
        "SERVICE",
        Kind::Text,
        "The Compose service that listens on --port and that commands run in [default: the only service]",
        |spec| one(spec.containers.as_ref().and_then(|containers| non_empty(&containers.service))),
        |spec, text| {
            if let Some(containers) = &mut spec.containers {
                text.clone_into(&mut containers.service);
            }
            Ok(())
        },
    )
    .applies(is_project)
    .show(Show::Values("service"))
    .key(
        Key::new(
            "service",
            KeyKind::Text,
            "web",
            "With compose: the service that listens on port and that commands run in. If unset, it is the only \
             service.",
            "each service has its own ports",
        )
        .read(trimmed),
    )
    .parameter("service", ParameterKind::Text, "The service of a project that listens on the port"),
    Entry::new(
        "link",
        "NAME[=ALIAS][:PORT]",
        Kind::List,
        "Make a link or workload reachable from the containers by its name or an alias, on its own port unless you \
         specify another; can be repeated",
        links,
        |spec, text| {
            let (name, alias, port) = link(text)?;
            match alias {
                Some(alias) if alias == name.as_str() => _ = spec.aliases.remove(&name),
                Some(alias) => _ = spec.aliases.insert(name.clone(), alias.to_owned()),
                None => {}
            }
            let known = spec.links.entry(name).or_default();
            *known = port.or(*known);
            Ok(())
        },
    )
    .removal(Removal {
        flag: "no-link",
        value_name: "NAME",
        help: "Remove this link from the containers; can be repeated",
        check: |name| link_name(name).map(drop),
        key: |link| link.split_once(['=', ':']).map_or(link, |(name, _)| name),
        remove: |spec, name| {
            spec.aliases.remove(&link_name(name)?);
            spec.links.remove(&link_name(name)?).map(drop).ok_or_else(|| format!("has no link {name}"))
        },
    })
    .applies(has_containers)
    .show(Show::Values("link"))
    .key(
        Key::new(
            "link",
            KeyKind::Items,
            "db, api:8081",
            "The links and workloads that the containers reach by name, each as NAME[=ALIAS][:PORT].",
            "these names work the same on every host",
        )
        .read(|text| Ok(items(text))),
    )
    .parameter("links", ParameterKind::List, "The links and workloads that the containers reach by name"),
    Entry::new(
        "host",
        "NODE",
        Kind::Text,
        "The node that has the image, or that runs the container to adopt [default: any --on node that has it]",
        |_| Vec::new(),
        |_, _| Ok(()),
    )
    .applies(has_containers)
    .key(
        Key::new(
            "host",
            KeyKind::Text,
            "web-1",
            "The node whose container engine has the images. If unset, it is any listed node that has them.",
            "different hosts can have different images with the same name",
        )
        .read(|text| trimmed(&text.to_ascii_lowercase())),
    )
    .parameter("host", ParameterKind::Text, "The node that runs the container or project, or that has the image"),
    Entry::new(
        "tie",
        "on|off",
        Kind::Choice(&["on", "off"]),
        "Whether the kernel kills the containers if their keeper (a watchdog process) is killed. `off` lets a \
         debugger attach to them, but weakens strict mode [default: on]",
        |spec| one(is_untied(spec).then_some("off")),
        |spec, text| {
            if let Some(containers) = &mut spec.containers {
                containers.is_untied = text == "off";
            }
            Ok(())
        },
    )
    .rules(&[Rule::HideChoices])
    .default("on")
    .applies(has_containers)
    .show(Show::Lines(|spec| {
        line("tie", is_untied(spec).then_some("off: the containers keep running if the keeper is killed"))
    }))
    .key(Key::new(
        "tie",
        KeyKind::Boolean,
        "false",
        "Whether the kernel kills the containers if their keeper (a watchdog process) is killed. If unset, it does.",
        "the tie prevents debuggers from attaching to a container's first process",
    )),
    Entry::new(
        "loopback",
        "on|off",
        Kind::Choice(&["on", "off", ""]),
        "Whether connections to the containers appear to come from 127.0.0.1, which many programs trust \
         [default: off, or on for a workload created before format level 4]",
        |spec| one(spec.loopback.map(|is_on| if is_on { "on" } else { "off" })),
        |spec, text| {
            spec.loopback = if text.is_empty() { None } else { Some(text == "on") };
            Ok(())
        },
    )
    .rules(&[Rule::HideChoices])
    .applies(has_containers)
    .show(Show::Values("loopback"))
    .key(Key::new(
        "loopback",
        KeyKind::Boolean,
        "true",
        "Whether connections to the containers appear to come from 127.0.0.1. If unset, they do only for a workload \
         created before format level 4.",
        "many programs trust that address more than a remote client",
    )),
];

fn has_containers(spec: &WorkloadSpec) -> bool {
    WorkloadKind::new(spec.kind()).needs_engine()
}

fn is_project(spec: &WorkloadSpec) -> bool {
    WorkloadKind::new(spec.kind()).has_services()
}

fn is_single(spec: &WorkloadSpec) -> bool {
    has_containers(spec) && !is_project(spec)
}

fn is_untied(spec: &WorkloadSpec) -> bool {
    spec.containers.as_ref().is_some_and(|containers| containers.is_untied)
}

pub(super) fn kind(text: &str) -> ContainerKind {
    if text == KINDS[1] { ContainerKind::Deployment } else { ContainerKind::Container }
}

fn check_image(text: &str) -> Result<(), String> {
    if PinnedImage::is_reference(text.trim()) {
        Ok(())
    } else {
        Err("expected an image reference, such as nginx:1.27 or registry.example.org/shop/web:2".to_owned())
    }
}

fn files(text: &str) -> Result<Vec<String>, String> {
    match &words(text)?[..] {
        [] => Err("list at least one file".to_owned()),
        files => Ok(files.iter().map(|file| file.trim_end_matches(',').to_owned()).collect()),
    }
}

fn link_name(text: &str) -> Result<Name, String> {
    text.parse::<Name>().map_err(|error| error.to_string())
}

fn link(text: &str) -> Result<(Name, Option<&str>, Option<u16>), String> {
    let (name, port) = text.split_once(':').map_or((text, None), |(name, port)| (name, Some(port)));
    let port = port.map(|port| port.parse().ok().filter(|port| *port > 0).ok_or("its port must be from 1 to 65535"));
    let (name, alias) = name.split_once('=').map_or((name, None), |(name, alias)| (name, Some(alias)));
    if alias.is_some_and(|alias| !is_engine_name(alias)) {
        return Err(
            "like a service name, its alias can contain only letters, digits and the characters . _ -".to_owned()
        );
    }
    let name = link_name(name)
        .map_err(|why| format!("{why}. To use a different name inside the containers, write NAME=ALIAS"))?;
    Ok((name, alias, port.transpose()?))
}

fn links(spec: &WorkloadSpec) -> Vec<String> {
    let links = spec.links.iter().filter(|_| has_containers(spec));
    let named =
        |name: &Name| spec.aliases.get(name).map_or_else(|| name.to_string(), |alias| format!("{name}={alias}"));
    links.map(|(name, port)| port.map_or_else(|| named(name), |port| format!("{}:{port}", named(name)))).collect()
}

/// Formats an image with its short digest, prefixed with its service in a Compose project.
pub fn pinned(service: &str, image: &PinnedImage) -> String {
    let digest: String = image.digest.trim_start_matches("sha256:").chars().take(12).collect();
    let service = if service.is_empty() { String::new() } else { format!("{service}: ") };
    format!("{service}{} ({digest})", image.reference)
}

fn show_kind(spec: &WorkloadSpec) -> Vec<Line> {
    let Some(containers) = &spec.containers else { return Vec::new() };
    let stored = if containers.definition.is_some() { "; its definition is stored encrypted" } else { "" };
    vec![("kind", format!("{}{stored}", containers.kind.as_str()))]
}

fn show_images(spec: &WorkloadSpec) -> Vec<Line> {
    let Some(containers) = &spec.containers else { return Vec::new() };
    let line = |(service, image): (&String, &PinnedImage)| {
        let source = image.upstream.as_deref().unwrap_or("not in a registry");
        ("image", format!("{}, {}, {}; {source}", pinned(service, image), image.platform, bytes(image.size)))
    };
    containers.images.iter().map(line).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn validates_links_and_images_locally() {
        assert_eq!(link("db:5432"), Ok(("db".parse().unwrap(), None, Some(5432))));
        assert_eq!(link("db=my_db:5432"), Ok(("db".parse().unwrap(), Some("my_db"), Some(5432))));
        assert!(["db=", "db=a b", "=db", "db=a=b", "my_db"].into_iter().all(|text| link(text).is_err()));
        assert!(["db:", "db:0", "db:70000", ":80", "a b"].into_iter().all(|text| link(text).is_err()));
        assert_eq!(check_image(" host:5000/a/b:1 "), Ok(()));
        assert!(["", "-x", "a b", "a?b"].into_iter().all(|text| check_image(text).is_err()));
    }
}
