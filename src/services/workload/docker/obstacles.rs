//! Finds obstacles, which prevent a container or project from becoming a workload, and warns about settings that would
//! differ in its replicas (AV-4). A finding may name paths, ports and keys, but never quotes the value of a variable, a
//! label or a command.
//!
//! - `container`: checks a container, based on what the engine reports
//! - `service`: checks a Compose service
//! - `keys`: checks the rest of a Compose project
//! - `lines`: finds the line of a key in a project's files
//! - `stored`: applies the same rules to a stored definition, and lists its privileges

pub(super) mod container;
pub(super) mod keys;
pub(super) mod lines;
pub(super) mod service;
pub(super) mod stored;

use postroad_actors::ports::{engine::Obstacle, original::Description};
use postroad_cluster::{
    printable::cleaned,
    workload::{limits::STOP_TIMEOUT_SECONDS_MAX, secret::limits::VALUE_BYTES_MAX},
};

use super::definition::contents::Contents;

pub(super) const ALREADY_MANAGED: &str = "AVAILABILITY_ALREADY_MANAGED";
pub(super) const AUTO_REMOVE: &str = "AVAILABILITY_AUTO_REMOVE";
pub(super) const HAS_MOUNTS: &str = "AVAILABILITY_HAS_MOUNTS";
pub(super) const NEEDS_CONTAINER: &str = "AVAILABILITY_NEEDS_CONTAINER";
pub(super) const NOT_RUNNING: &str = "AVAILABILITY_NOT_RUNNING";
pub(super) const RESTART_POLICY: &str = "AVAILABILITY_RESTART_POLICY";
pub(super) const TOO_LARGE: &str = "AVAILABILITY_TOO_LARGE";
pub(super) const COMPOSE_DRIFTED: &str = "COMPOSE_DRIFTED";
pub(super) const COMPOSE_INVALID: &str = "COMPOSE_INVALID";
pub(super) const COMPOSE_MISSING: &str = "COMPOSE_MISSING";
pub(super) const COMPOSE_UNSUPPORTED: &str = "COMPOSE_UNSUPPORTED";

pub(super) const FILES_WRITTEN: &str = "AVAILABILITY_FILES_NOT_REPLICATED";
pub(super) const HOST_PORTS: &str = "AVAILABILITY_HOST_PORTS_NOT_REPLICATED";
pub(super) const NETWORK: &str = "AVAILABILITY_NETWORK_NOT_REPLICATED";
pub(super) const SETTING_DROPPED: &str = "AVAILABILITY_SETTING_NOT_REPLICATED";
pub(super) const STOP_TIMEOUT: &str = "AVAILABILITY_STOP_TIMEOUT";
pub(super) const UNHEALTHY: &str = "AVAILABILITY_UNHEALTHY";
pub(super) const COMPOSE_WARNING: &str = "COMPOSE_WARNING";

/// The limit on obstacles, and separately on warnings. After fixing those, the user sees the rest in the next check.
const FINDINGS_MAX: usize = 100;

/// The length limit for a message or a hint, both of which contain untrusted names.
const SENTENCE_CHARS_MAX: usize = 600;

/// The engine's default stop timeout, which some clients write into every container.
pub(super) const STOP_SECONDS_DEFAULT: u64 = 10;

/// Adds findings to a description.
pub(super) trait Findings {
    fn add_obstacle(&mut self, code: &str, message: impl AsRef<str>, hint: impl AsRef<str>);

    fn warn(&mut self, code: &str, message: impl AsRef<str>, hint: impl AsRef<str>);

    /// Records the stop timeout of a container or a service.
    fn stops_within(&mut self, subject: &str, seconds: u64);

    /// Stores the definition, unless there is an obstacle.
    fn define(self, contents: &Contents) -> Self;
}

impl Findings for Description {
    fn add_obstacle(&mut self, code: &str, message: impl AsRef<str>, hint: impl AsRef<str>) {
        add(&mut self.obstacles, code, message.as_ref(), hint.as_ref());
    }

    fn warn(&mut self, code: &str, message: impl AsRef<str>, hint: impl AsRef<str>) {
        add(&mut self.warnings, code, message.as_ref(), hint.as_ref());
    }

    fn stops_within(&mut self, subject: &str, seconds: u64) {
        if seconds > STOP_SECONDS_DEFAULT {
            let seconds = seconds.min(STOP_TIMEOUT_SECONDS_MAX.into()) as u32;
            self.stop_timeout_seconds = self.stop_timeout_seconds.max(Some(seconds));
            self.warn(
                STOP_TIMEOUT,
                format!("{subject} has {seconds} s to stop, but a replica that loses its lease gets only 2 to 10 s"),
                "Planned stops still get the full timeout. To allow 10 s after a lost lease, use --failover slow",
            );
        }
    }

    fn define(mut self, contents: &Contents) -> Self {
        if self.obstacles.is_empty() {
            let mut contents = contents.clone();
            if let Contents::Project(project) = &mut contents {
                let pulled = self.pulls.iter().filter(|(_, is_pulled)| **is_pulled);
                project.origin.always_pulled = Some(pulled.map(|(service, _)| service.clone()).collect());
            }
            self.definition = contents.encode().filter(|definition| definition.0.len() <= VALUE_BYTES_MAX);
            if self.definition.is_none() {
                let name = &self.name;
                let limit = VALUE_BYTES_MAX >> 10;
                let message = format!("the settings and files of {name} exceed {limit} KiB after compression");
                self.add_obstacle(
                    TOO_LARGE,
                    message,
                    "Put large files into the image, or pass them with --secret-file",
                );
            }
        }
        self
    }
}

fn add(findings: &mut Vec<Obstacle>, code: &str, message: &str, hint: &str) {
    let message = cleaned(message, SENTENCE_CHARS_MAX);
    let hint = cleaned(hint, SENTENCE_CHARS_MAX);
    let finding = Obstacle { code: code.to_owned(), message, hint };
    if findings.len() < FINDINGS_MAX && !findings.contains(&finding) {
        findings.push(finding);
    }
}

/// The hints that containers and services share.
mod advice {
    pub(super) const LINK: &str = "Reach it through a link instead, with --link";
    pub(super) const PORTS: &str = "Give the workload a --port, and reach it through the ingress or with --from";
}
