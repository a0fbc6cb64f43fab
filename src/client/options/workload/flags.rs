//! Applies flags from a command or a file to a workload, and enforces the rules that involve several options.

use std::path::{Path, PathBuf};

use postroad_api::{Failure, types::WorkloadSpec};
use postroad_cluster::{
    id::Name,
    printable::printable,
    workload::{
        WorkloadKind,
        check_plan::CheckSpec,
        container::{ContainerKind, ContainerSpec},
        policy::Policy,
    },
};

use super::{
    TABLE, containers, export, secrets,
    values::{self, Entry},
};
use crate::options::{self, Given, Rule};

/// The workload options provided on the command line or in a file.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Flags(Given);

impl From<Given> for Flags {
    fn from(given: Given) -> Self {
        Self(given)
    }
}

impl Flags {
    pub fn has(&self, flag: &str) -> bool {
        self.0.has(flag)
    }

    /// Returns a copy with one more flag.
    #[doc(hidden)]
    #[must_use]
    pub fn with(&self, flag: &str, value: &str) -> Self {
        let mut given = self.0.clone();
        given.push(flag, value.to_owned());
        Self(given)
    }

    pub fn image(&self) -> Option<&str> {
        self.0.one("image").map(str::trim)
    }

    pub fn compose(&self) -> Vec<PathBuf> {
        self.0.paths("compose").into_iter().map(Path::to_path_buf).collect()
    }

    pub fn variables(&self) -> Vec<PathBuf> {
        self.0.paths("variables").into_iter().map(Path::to_path_buf).collect()
    }

    /// Replaces the variables files.
    pub fn set_variables(&mut self, paths: &[&Path]) {
        self.0.remove_paths("variables");
        for path in paths {
            self.0.push_path("variables", path.to_path_buf());
        }
    }

    /// The values of a flag, in the order given.
    #[doc(hidden)]
    pub fn values(&self, flag: &str) -> Vec<&str> {
        self.0.values(flag)
    }

    /// The values of a flag that takes lists with commas.
    pub fn items(&self, flag: &str) -> Vec<&str> {
        self.values(flag).into_iter().flat_map(|list| list.split(',')).collect()
    }

    pub fn host(&self) -> Option<&str> {
        self.0.one("host")
    }

    pub fn service(&self) -> Option<&str> {
        self.0.one("service")
    }

    pub fn kind(&self) -> Option<ContainerKind> {
        self.0.one("kind").map(containers::kind)
    }

    /// Whether the flags specify images that need to be pinned.
    pub fn has_source(&self) -> bool {
        self.has("image") || self.has("compose")
    }

    /// The container kind of a new workload, or `None` for a process.
    pub fn new_kind(&self) -> Option<ContainerKind> {
        if self.has("compose") {
            Some(ContainerKind::Compose)
        } else {
            self.has("image").then(|| self.kind().unwrap_or_default())
        }
    }

    /// Builds the spec of a new workload from the flags. If `kind` is set, it is a container workload whose images are
    /// not yet resolved.
    pub fn new_spec(&self, kind: Option<ContainerKind>) -> Result<WorkloadSpec, Failure> {
        let mut spec = empty(kind);
        // Two slots mean two replicas, which strict mode does not allow (AV-12).
        spec.policy.available_mode = WorkloadKind::new(kind).updates_in_second_slot();
        self.set(&mut spec)?;
        Ok(spec)
    }

    /// Applies the flags, including removal flags, to a workload. Secrets are removed first, so that one command can
    /// move a secret to another file or variable.
    pub fn change(&self, name: &Name, spec: &mut WorkloadSpec) -> Result<(), Failure> {
        let absent = |what: String| {
            Failure::usage(format!("{name} {what}")).hint(format!("See its definition: postroad workload show {name}"))
        };
        let removals = || TABLE.iter().filter_map(|field| field.removal);
        for removal in removals().filter(|removal| removal.flag == secrets::REMOVAL) {
            let names = self.0.values(removal.flag);
            // Skip duplicates, because an undo command lists a secret once for each of its files and variables.
            for (_, secret) in names.iter().enumerate().filter(|(index, secret)| !names[..*index].contains(secret)) {
                (removal.remove)(spec, secret).map_err(absent)?;
            }
        }
        self.set(spec)?;
        for removal in removals().filter(|removal| removal.flag != secrets::REMOVAL) {
            // An empty list of nodes means every node.
            let is_node = removal.flag == "off";
            for value in self.0.values(removal.flag) {
                if is_node && spec.on.is_empty() {
                    return Err(Failure::usage(format!("cannot use --off, because {name} can run on any node"))
                        .hint(format!("List the allowed nodes instead: postroad workload set {name} --on NODE")));
                }
                (removal.remove)(spec, value).map_err(absent)?;
            }
            if is_node && spec.on.is_empty() && self.has(removal.flag) {
                return Err(Failure::usage(format!("this would leave no node to run {name}")).hint(format!(
                    "Add another node with --on NODE, or allow any node: postroad workload set {name} --on any"
                )));
            }
        }
        Ok(())
    }

    fn set(&self, spec: &mut WorkloadSpec) -> Result<(), Failure> {
        let was_strict = spec.policy.mode().needs_lease();
        options::apply(&TABLE, &self.0, spec).map_err(Failure::usage)?;
        self.reset_inapplicable(spec, was_strict);
        Ok(())
    }

    /// Resets options that no longer apply because of other options. An option that was given explicitly is never
    /// reset, and the cluster rejects it if it conflicts.
    fn reset_inapplicable(&self, spec: &mut WorkloadSpec, was_strict: bool) {
        let reset = |flag: &str, value: &mut u32, default: u32| *value = if self.has(flag) { *value } else { default };
        let policy = &mut spec.policy;
        let default = Policy::default();
        // Only a workload with one replica has a mode. It needs neither `--max-unavailable` nor `--surge`, and with a
        // lease it needs no `--replace-after` either.
        policy.available_mode &= policy.replicas == 1 || self.has("mode");
        if policy.replicas == 1 {
            reset("max-unavailable", &mut policy.max_unavailable, default.max_unavailable);
            reset("surge", &mut policy.max_surge, default.max_surge);
            if policy.mode().needs_lease() {
                reset("replace-after", &mut policy.replace_after_seconds, default.replace_after_seconds);
                // Nothing serves while a strict replica drains, so do not carry over a long drain time from another
                // mode.
                if !was_strict {
                    reset("drain", &mut policy.drain_seconds, default.drain_seconds);
                }
            }
        }

        // Automatic promotion needs both limits, so clearing one also clears the other.
        if ["promote-after", "max-loss"].iter().any(|flag| self.0.one(flag) == Some("")) {
            if !self.has("promote-after") {
                spec.data.promote_after_seconds = None;
            }
            if !self.has("max-loss") {
                spec.data.max_loss_seconds = None;
            }
        }

        let mut check = spec.check.take().unwrap_or_default();
        // A new kind of health check replaces the previous kind.
        let has_command = self.0.one("health-command").is_some_and(|command| !command.is_empty());
        if self.has("health") || self.has("health-tcp") || has_command {
            if !self.has("health") {
                spec.health = None;
            }
            check.tcp = self.has("health-tcp");
            if !has_command {
                check.command = None;
            }
        }
        if self.0.one("health") == Some("") {
            if !self.has("health-interval") {
                check.interval_seconds = None;
            }
            if !self.has("health-timeout") {
                check.timeout_seconds = None;
            }
            if !self.has("health-threshold") {
                check.threshold = None;
            }
            if !self.has("health-start-period") {
                check.start_period_seconds = None;
            }
        }
        spec.check = (check != CheckSpec::default()).then_some(check);
    }

    /// Rejects flags that are invalid for the workload.
    pub fn check(&self, name: &Name, spec: &WorkloadSpec) -> Result<(), Failure> {
        self.check_kind(name, spec.kind())?;
        for flag in ["variables", "require-variables", "allow-missing"] {
            if self.has(flag) && !self.has("compose") {
                return Err(Failure::usage(format!("--{flag} applies only when a Compose project is read"))
                    .hint("Add --compose with the project's file, or remove the flag"));
            }
        }
        // The cluster rejects this too, but Compose may fail first because the file's variables are missing.
        if let Some(file) = spec.process.env_file.as_ref().filter(|_| WorkloadKind::new(spec.kind()).has_services()) {
            let message = format!("--env-file applies only to processes, but {name} is a Compose project");
            let hint = format!("To have Compose read that file instead of .env, use --variables {}", printable(file));
            return Err(Failure::refused("WORKLOAD_INVALID", message).hint(hint));
        }
        let Some(run) = self.0.one("run") else { return Ok(()) };
        if spec.containers.is_some() {
            return Ok(());
        }
        values::command(run).map(drop).map_err(|reason| Failure::usage(format!("invalid value for --run: {reason}")))
    }

    /// Rejects flags that do not apply to this kind of workload.
    pub fn check_kind(&self, name: &Name, kind: Option<ContainerKind>) -> Result<(), Failure> {
        let spec = empty(kind);
        // A project has no single image to show or export, but `--image` can update one of its images.
        let applies = |field: &Entry| (field.applies)(&spec) || field.flag == "image" && kind.is_some();
        let Some(field) = TABLE.iter().find(|field| self.has(field.flag) && !applies(field)) else {
            return Ok(());
        };
        let what = match WorkloadKind::new(kind) {
            WorkloadKind::Process => "a process",
            WorkloadKind::Container | WorkloadKind::Deployment => "a single container",
            WorkloadKind::Compose => "a Compose project",
        };
        let hint = if field.flag == "data-in" {
            "Remove the flag. Containers store their data in volumes and bind mounts"
        } else {
            "Remove the flag, or add another workload with --image or --compose"
        };
        Err(Failure::usage(format!("--{} does not apply to {name}, which is {what}", field.flag)).hint(hint))
    }

    /// Rejects options that need a restart, because `adopt` takes over the running original as the first replica.
    /// `spec` is the new workload without its containers.
    pub fn refuse_restart(&self, name: &Name, spec: &WorkloadSpec) -> Result<(), Failure> {
        let needs_restart =
            |flag: &&str| TABLE.iter().any(|field| field.flag == *flag && field.rules.contains(&Rule::NeedsRestart));
        let sources =
            ["image", "compose", "variables", "require-variables", "publish"].into_iter().filter(|flag| self.has(flag));
        export(spec).iter().map(|argument| argument.flag).chain(sources).find(needs_restart).map_or(Ok(()), |flag| {
            Err(Failure::usage(format!("--{flag} requires a restart, but adopt does not restart {name}"))
                .hint(format!("Adopt it without --{flag}, then make that change with: postroad workload set {name}")))
        })
    }
}

fn empty(kind: Option<ContainerKind>) -> WorkloadSpec {
    WorkloadSpec {
        containers: kind.map(|kind| ContainerSpec { kind, ..ContainerSpec::default() }),
        ..WorkloadSpec::default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn flags(flag: &str, value: &str) -> Flags {
        let mut given = Given::default();
        given.push(flag, value.to_owned());
        given.into()
    }

    #[test]
    fn rejects_flag_for_another_workload_kind() {
        let name: Name = "web".parse().unwrap();
        let image = flags("image", " host:5000/a/b:1 ");
        let service = flags("service", "web");
        assert_eq!(image.image(), Some("host:5000/a/b:1"));
        for (flags, kind, refusal) in [
            (&image, Some(ContainerKind::Deployment), None),
            (&image, None, Some("--image does not apply to web, which is a process")),
            (&image, Some(ContainerKind::Compose), None),
            (&service, Some(ContainerKind::Compose), None),
            (&service, image.new_kind(), Some("--service does not apply to web, which is a single container")),
        ] {
            assert_eq!(flags.check_kind(&name, kind).err().map(|failure| failure.message).as_deref(), refusal);
        }
    }
}
