//! Lists how a project would behave differently as a workload than under Compose. This module makes no requests.

use postroad_api::types::{
    Obstacle, WorkloadSpec,
    overlap::{find_gaps, read_traits},
};
use postroad_client::plan::images::sentence;
use postroad_cluster::{
    printable::{printable, some},
    workload::container::mount::{HostUse, Mount, MountKind},
};
use postroad_core::collect::Collect as _;
use serde::Serialize;
use serde_json::Value;

use super::super::check::{
    forwarded,
    stored::{has_mount, recreation_reason, updates_elsewhere},
};

#[derive(Debug, Serialize)]
pub(super) struct Difference {
    /// A stable identifier for scripts.
    pub(super) kind: &'static str,
    /// The affected services. Empty if it applies to the whole project.
    pub(super) services: Vec<String>,
    pub(super) message: String,
    pub(super) hint: String,
    #[serde(skip)]
    pub(super) topic: Topic,
}

/// The groups of the text output, most serious first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Topic {
    Ports,
    Data,
    Settings,
    Requests,
    Updates,
    /// Rules that apply to nearly every project and need no action.
    General,
}

impl Topic {
    pub(super) const fn label(self) -> &'static str {
        match self {
            Self::Ports => "Ports",
            Self::Data => "Data",
            Self::Settings => "Settings",
            Self::Requests => "Requests",
            Self::Updates => "Updates",
            Self::General => "General",
        }
    }
}

#[derive(Default)]
struct Differences(Vec<Difference>);

impl Differences {
    fn add(&mut self, topic: Topic, kind: &'static str, message: &str, hint: &str) {
        let message = message.to_owned();
        self.0.push(Difference { kind, services: Vec::new(), message, hint: hint.to_owned(), topic });
    }

    /// Adds a difference for these services, if there are any. The message is prefixed with their names.
    fn add_for(&mut self, topic: Topic, kind: &'static str, services: Vec<String>, message: &str, hint: &str) {
        if !services.is_empty() {
            let message = format!("{}: {message}", some(&services));
            self.0.push(Difference { kind, services, message, hint: hint.to_owned(), topic });
        }
    }

    /// Adds a warning that has no code. Its first sentence is shown as the message, and the rest as the hint.
    fn add_warning(&mut self, topic: Topic, kind: &'static str, warning: &str) {
        let (message, hint) = warning.split_once(". ").unwrap_or((warning, ""));
        self.add(topic, kind, message, hint);
    }
}

/// A project whose nodes, mounts and ports have been resolved.
pub(super) struct Project<'a> {
    pub(super) name: &'a str,
    pub(super) spec: &'a WorkloadSpec,
    /// The Compose project name and services.
    pub(super) outline: &'a Value,
    pub(super) has_lease: bool,
    /// Whether it will get a lease once the cluster has enough relays.
    pub(super) awaits_relays: bool,
    pub(super) has_level_4: bool,
    pub(super) has_podman: bool,
    /// Whether the project makes its server trust the ingress's headers.
    pub(super) trusts_proxy: bool,
    /// The entry in `warnings` about unpublished ports.
    pub(super) port_warning: Option<&'a str>,
    /// The warnings that `add` would print.
    pub(super) warnings: &'a [String],
    /// The findings behind those warnings that have a code.
    pub(super) findings: &'a [Obstacle],
}

/// Returns a service's restart policy without its retry count, or an empty string if it has none.
fn policy(service: &Value) -> &str {
    let policy = service["labels"]["postroad.restart"].as_str().unwrap_or_default();
    policy.split(':').next().unwrap_or_default()
}

fn is_one_off(service: &Value) -> bool {
    service["labels"]["postroad.one-off"] == "true"
}

/// Returns whether the engine would restart the service after any exit.
fn always_restarts(service: &Value) -> bool {
    matches!(policy(service), "always" | "unless-stopped")
}

fn has_ports(service: &Value) -> bool {
    service["ports"].as_array().is_some_and(|ports| !ports.is_empty())
}

impl Project<'_> {
    /// Returns the differences by severity: unreachable ports, data loss, required changes, and then everything else.
    pub(super) fn differences(&self) -> Vec<Difference> {
        let mut all = Differences::default();
        self.add_ports(&mut all);
        self.add_recreation(&mut all);
        self.add_files(&mut all);
        self.add_warnings(&mut all);
        self.add_requests(&mut all);
        all.add(
            Topic::General,
            "compose-up",
            "if docker compose up or run creates containers in place of the node's own, the node stops them",
            "Update with workload set. docker exec, stop and start work while the workload is running",
        );
        self.add_downtime(&mut all);
        self.add_restarts(&mut all);
        self.add_details(&mut all);
        all.0
    }

    fn select(&self, is_meant: impl Fn(&str, &Value) -> bool) -> Vec<String> {
        let services = self.outline["services"].as_object().into_iter().flatten();
        services.filter(|(name, service)| is_meant(name, service)).map(|(name, _)| name.clone()).collect()
    }

    fn is_main(&self, name: &str) -> bool {
        self.spec.containers.as_ref().is_some_and(|containers| containers.service == name)
    }

    fn mounts(&self) -> &[Mount] {
        self.spec.containers.as_ref().map_or_default(|containers| containers.mounts.as_slice())
    }

    fn recreation_reason(&self) -> Option<(&'static str, &'static str)> {
        if self.has_level_4 {
            recreation_reason(self.spec, self.has_lease)
        } else {
            Some(("the cluster is below format level 4", "Store them in a volume, or upgrade all nodes"))
        }
    }

    /// Returns whether exit status 0 means that the service has completed.
    fn may_finish(&self, name: &str, service: &Value) -> bool {
        let awaiting = self.select(|_, other| other["depends_on"][name]["condition"] == "service_healthy");
        !self.is_main(name) && !always_restarts(service) && awaiting.is_empty()
    }

    /// Returns whether a new replica runs the service again although it had completed.
    fn reruns_after_completion(&self, name: &str, service: &Value) -> bool {
        let needs_scratch = self.mounts().iter().any(|mount| {
            let affects_service = mount.service == name || !service["depends_on"][&mount.service].is_null();
            mount.kind == MountKind::Scratch && affects_service
        });
        self.recreation_reason().is_some() && (needs_scratch || !has_mount(self.spec, MountKind::Data))
    }

    fn add_ports(&self, all: &mut Differences) {
        if let Some(warning) = self.port_warning {
            all.add_warning(Topic::Ports, "ports", warning);
        }
        if !self.spec.containers.as_ref().is_some_and(|containers| containers.host_uses.contains(&HostUse::Ports)) {
            all.add_for(
                Topic::Ports,
                "ports",
                self.select(|_, service| has_ports(service)),
                "ports are not published, because the project can move to another host",
                "Use --url or --from, or pin it to one node with --on",
            );
        }
    }

    /// Adds the warnings of `add`, except for those about ports, which `add_ports` covers.
    fn add_warnings(&self, all: &mut Differences) {
        for warning in self.warnings.iter().filter(|warning| Some(warning.as_str()) != self.port_warning) {
            match self.findings.iter().find(|finding| sentence(finding) == *warning) {
                Some(finding) if finding.code == "AVAILABILITY_HOST_PORTS_NOT_REPLICATED" => {}
                Some(Obstacle { code, message, hint }) => {
                    all.add(Topic::Settings, "warning", &printable(&format!("{message} ({code})")), &printable(hint));
                }
                None => all.add_warning(Topic::Settings, "warning", warning),
            }
        }
    }

    fn add_recreation(&self, all: &mut Differences) {
        let Some((why, hint)) = self.recreation_reason() else {
            if self.awaits_relays {
                let message =
                    "once the cluster has three relays, it gets a lease, and a reboot then loses files outside volumes";
                all.add(
                    Topic::Data,
                    "lease-later",
                    message,
                    "To keep its containers, disable failover with a single --on NODE",
                );
            }
            return;
        };
        let message = format!("files outside volumes are lost on a reboot, stop or engine restart, because {why}");
        all.add(Topic::Data, "files-lost", &message, hint);
        all.add_for(
            Topic::Data,
            "runs-again",
            self.select(|name, service| self.may_finish(name, service) && self.reruns_after_completion(name, service)),
            "runs again in each new replica, even if it has completed",
            "Make seed scripts and migrations idempotent",
        );
        all.add(
            Topic::General,
            "stop-ends",
            "docker stop and restart: \"no\" only last until the next replica starts",
            "",
        );
    }

    fn add_files(&self, all: &mut Differences) {
        let relative = |kind: MountKind| {
            let mounts = self.mounts().iter().filter(|mount| mount.is_relative() && mount.kind == kind);
            some(mounts.map(|mount| mount.name.as_str()).collect_set())
        };
        let copied = relative(MountKind::Data);
        if !copied.is_empty() {
            let message = format!("{copied}: containers use a copy in the node's data directory");
            all.add(Topic::Data, "copied", &message, "Point backup scripts there, or mount an absolute host path");
        }
        let stored = relative(MountKind::Config);
        if !stored.is_empty() {
            all.add(
                Topic::Data,
                "stored",
                &format!("{stored}: containers use a stored copy, and do not see later edits"),
                "Deploy each edit with workload set --compose",
            );
        }
        let original_name = self.outline["name"].as_str().unwrap_or_default();
        if original_name != self.name {
            let message =
                format!("containers, networks and volumes are named after {}, not {original_name}", self.name);
            all.add(
                Topic::Settings,
                "project-name",
                &message,
                "Give the workload the project's name, or adopt the running project",
            );
        }
    }

    fn add_requests(&self, all: &mut Differences) {
        let addresses: Vec<&str> = self.spec.from.values().map(String::as_str).collect();
        if !forwarded::has_urls(self.spec) {
            return;
        }
        if !self.has_level_4 {
            all.add(
                Topic::Requests,
                "loopback",
                "clients appear to come from 127.0.0.1, which a server may trust",
                "Upgrade all nodes first",
            );
        } else if !self.trusts_proxy {
            all.add(Topic::Requests, "forwarded", forwarded::EFFECT, forwarded::REMEDY);
        }
        let has_address = |name: &str| {
            let option = format!("service={name}");
            addresses.iter().flat_map(|text| text.split([' ', '#'])).any(|part| part == option)
        };
        all.add_for(
            Topic::Requests,
            "no-address",
            self.select(|name, service| has_ports(service) && !self.is_main(name) && !has_address(name)),
            "no URL routes to it",
            "If it serves HTTP, add --url 'https://NAME#service=SERVICE#port=PORT'",
        );
    }

    fn add_downtime(&self, all: &mut Differences) {
        if updates_elsewhere(self.spec) {
            all.add(
                Topic::Updates,
                "two-replicas",
                "two replicas can run at the same time, on different hosts",
                "To prevent this, use --mode strict",
            );
            return;
        }
        let can_overlap = self.has_level_4 && !self.has_podman;
        let traits = read_traits(&self.outline["services"]);
        let mut overlapping = Vec::new();
        let mut stopping = Vec::new();
        for (name, gap) in find_gaps(&traits, self.spec, false) {
            let asks = traits.get(&name).is_some_and(|traits| traits.starts_first);
            match gap {
                None if can_overlap => overlapping.push(name),
                Some(gap) if can_overlap && (asks || self.is_main(&name)) => {
                    all.add_for(
                        Topic::Updates,
                        "gap",
                        vec![name],
                        &format!("updates cause downtime, because {gap}"),
                        gap.remedy(),
                    );
                }
                // Compose also stops each service to update it, so only report this if an overlap was requested.
                _ if asks => stopping.push(name),
                _ => {}
            }
        }
        all.add_for(
            Topic::Updates,
            "gap",
            stopping,
            "updates cause downtime, because start-first requires Docker and format level 4",
            "Run it on Docker, and upgrade all nodes",
        );
        all.add_for(
            Topic::Updates,
            "overlap",
            overlapping,
            "updates run the old and new containers side by side",
            "If that is unsafe, use --mode strict and remove start-first",
        );
    }

    fn add_restarts(&self, all: &mut Differences) {
        let returns = |name: &str, service: &Value| {
            let is_needed = !self.select(|_, other| !other["depends_on"][name].is_null()).is_empty();
            let stays_down = policy(service) == "no" && !self.is_main(name) && !is_needed;
            !always_restarts(service) && !is_one_off(service) && !stays_down
        };
        all.add_for(
            Topic::General,
            "returns",
            self.select(returns),
            "until it completes, restarted after a reboot, and also after a crash if it has no restart policy",
            "To keep a service down, set restart: \"no\", provided that nothing depends on it",
        );
        let finishing =
            self.select(|name, service| self.may_finish(name, service) && !self.reruns_after_completion(name, service));
        // A server without a restart policy could finish too, but only a one-off service is expected to.
        let has_one_off = finishing.iter().any(|name| is_one_off(&self.outline["services"][name]));
        all.add_for(
            if has_one_off { Topic::Updates } else { Topic::General },
            "finished",
            finishing,
            "after exit status 0, runs again only if it changes or gets new volumes",
            "To run it again: docker start",
        );
        let is_checked = |service: &Value| {
            let check = &service["healthcheck"];
            check.is_object() && check["disable"] != true && check["test"][0] != "NONE"
        };
        let checked = self.select(|_, service| is_checked(service) && !is_one_off(service));
        all.add_for(Topic::General, "unhealthy", checked, "restarted if it stays unhealthy", "");
    }

    fn add_details(&self, all: &mut Differences) {
        let dependent = self.select(|_, service| service["depends_on"].as_object().is_some_and(|all| !all.is_empty()));
        all.add_for(Topic::General, "order", dependent, "waits for depends_on when starting after a reboot", "");
        if !self.spec.program.environment.is_empty() && self.select(|_, _| true).len() > 1 {
            let hint = "To set a variable for one service, use the Compose file";
            all.add(
                Topic::Settings,
                "variables",
                "--env applies to every service, so changing it recreates them all",
                hint,
            );
        }
        if self.has_podman {
            all.add(
                Topic::Settings,
                "names",
                "on Podman, containers do not get Compose's names or project label",
                "Use workload exec and workload logs instead of Compose's commands",
            );
        } else {
            let unbounded = self.select(|_, service| service["logging"].is_null());
            all.add_for(
                Topic::General,
                "logs",
                unbounded,
                "Docker keeps 30 MB of logs",
                "To keep more, configure logging",
            );
        }
        if !self.has_level_4 {
            all.add(
                Topic::Settings,
                "networks",
                "each replica has its own networks, with different names",
                "Upgrade all nodes first",
            );
        }
        let hint = "The node enforces restart policies, so nothing starts after a reboot unless the node is running";
        all.add(
            Topic::General,
            "inspect",
            "docker inspect shows the restart policy as no, and a mount under /.postroad or /run/postroad",
            hint,
        );
        all.add(Topic::General, "labels", "the config_files and working_dir labels do not refer to your files", "");
    }
}

#[cfg(test)]
mod tests {
    use postroad_cluster::workload::container::{ContainerKind, ContainerSpec, mount::MountOrigin};
    use serde_json::json;

    use super::*;

    /// The kinds that apply to every project.
    const ALWAYS: [&str; 4] = ["compose-up", "logs", "inspect", "labels"];

    #[test]
    fn lists_only_applicable_differences_most_severe_first() {
        let outline = json!({ "name": "shop", "services": {
            "db": { "labels": { "postroad.restart": "unless-stopped" } },
            "seed": { "labels": { "postroad.restart": "no" } },
            "web": {
                "labels": { "postroad.restart": "always" },
                "deploy": { "update_config": { "order": "start-first" } },
            },
            "worker": { "labels": { "postroad.restart": "on-failure:3" } },
        } });
        let rest = "overlap:web returns:worker finished:seed,worker";
        let renewed = "files-lost runs-again:seed,worker stop-ends";
        for (words, expected) in [
            ("", rest.to_owned()),
            ("lease", format!("{renewed} overlap:web returns:worker")),
            ("lease data", format!("files-lost stop-ends copied {rest}")),
            (
                "data scratch",
                "files-lost runs-again:seed stop-ends copied overlap:web returns:worker finished:worker".into(),
            ),
            ("clash url renamed", format!("ports project-name warning forwarded {rest}")),
            ("podman", "gap:web returns:worker finished:seed,worker names".into()),
            ("old url", format!("{renewed} loopback gap:web returns:worker networks")),
        ] {
            let has = |word: &str| words.split(' ').any(|listed| listed == word);
            let mut containers =
                ContainerSpec { kind: ContainerKind::Compose, service: "web".to_owned(), ..ContainerSpec::default() };
            for (service, kind) in [("db", MountKind::Data), ("seed", MountKind::Scratch)] {
                if has(kind.as_str()) {
                    let name = "./files".to_owned();
                    let origin = MountOrigin::Bind;
                    containers.mounts.push(Mount { service: service.into(), kind, origin, name, ..Mount::default() });
                }
            }
            let mut spec = WorkloadSpec { containers: Some(containers), ..WorkloadSpec::default() };
            if has("url") {
                spec.from.insert("a".to_owned(), "https://shop.test".to_owned());
            }
            let warnings = if has("clash") {
                vec!["port 80. Use --url".to_owned(), "other. Fix it".to_owned()]
            } else {
                Vec::new()
            };
            let project = Project {
                name: if has("renamed") { "store" } else { "shop" },
                spec: &spec,
                outline: &outline,
                has_lease: has("lease"),
                awaits_relays: false,
                has_level_4: !has("old"),
                has_podman: has("podman"),
                trusts_proxy: false,
                port_warning: warnings.first().map(String::as_str),
                warnings: &warnings,
                findings: &[],
            };
            let mut named = Vec::new();
            for Difference { kind, services, hint, topic, .. } in project.differences() {
                assert!(topic == Topic::General || !hint.is_empty(), "{kind} has no remedy");
                assert!(topic == Topic::General || !ALWAYS.contains(&kind), "{kind} is not specific");
                if !ALWAYS.contains(&kind) {
                    named.push(format!("{kind}:{}", services.join(",")).trim_end_matches(':').to_owned());
                }
            }
            assert_eq!(named.join(" "), expected, "{words}");
        }
    }

    #[test]
    fn warnings_about_ports_are_recognized_by_their_code() {
        let ports = "AVAILABILITY_HOST_PORTS_NOT_REPLICATED";
        let findings = [(ports, "web publishes ports".to_owned()), ("OTHER", format!("label a. {ports} is ignored"))]
            .map(|(code, message)| Obstacle { code: code.to_owned(), message, hint: "Remove it".to_owned() });
        let warnings: Vec<String> = findings.iter().map(sentence).collect();
        let project = Project {
            name: "shop",
            spec: &WorkloadSpec::default(),
            outline: &Value::Null,
            has_lease: false,
            awaits_relays: false,
            has_level_4: true,
            has_podman: false,
            trusts_proxy: false,
            port_warning: None,
            warnings: &warnings,
            findings: &findings,
        };
        let mut all = Differences::default();
        project.add_warnings(&mut all);
        let shown: Vec<_> = all.0.into_iter().map(|difference| [difference.message, difference.hint]).collect();
        assert_eq!(shown, [[format!("label a. {ports} is ignored (OTHER)"), "Remove it".to_owned()]]);
    }
}
