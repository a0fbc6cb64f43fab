//! How the flags of a command or a file change a workload, with the rules that hold between its options.

use std::path::{Path, PathBuf};

use postroad_api::{Failure, types::WorkloadSpec};
use postroad_cluster::{
    id::Name,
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

/// What a command or a file says of a workload.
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

    /// The same flags with one more.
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

    /// The values of a flag, in their order.
    #[doc(hidden)]
    pub fn values(&self, flag: &str) -> Vec<&str> {
        self.0.values(flag)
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

    /// Whether images are to be pinned.
    pub fn has_source(&self) -> bool {
        self.has("image") || self.has("compose")
    }

    /// The kind of a new workload's containers; nothing for a process.
    pub fn new_kind(&self) -> Option<ContainerKind> {
        if self.has("compose") {
            Some(ContainerKind::Compose)
        } else {
            self.has("image").then(|| self.kind().unwrap_or_default())
        }
    }

    /// A new workload as the flags describe it: one of containers if it has a kind, and still without its images.
    pub fn new_spec(&self, kind: Option<ContainerKind>) -> Result<WorkloadSpec, Failure> {
        let mut spec = empty(kind);
        // Two slots are two replicas, which strict mode does not allow (AV-12).
        spec.policy.available_mode = WorkloadKind::new(kind).updates_in_second_slot();
        self.set(&mut spec)?;
        Ok(spec)
    }

    /// Changes a workload by the flags and the removals. Secrets are removed first, so that one command can give a
    /// secret another file or variable.
    pub fn change(&self, name: &Name, spec: &mut WorkloadSpec) -> Result<(), Failure> {
        let absent = |what: String| {
            Failure::usage(format!("{name} {what}")).hint(format!("See its definition: postroad workload show {name}"))
        };
        let removals = || TABLE.iter().filter_map(|field| field.removal);
        for removal in removals().filter(|removal| removal.flag == secrets::REMOVAL) {
            let names = self.0.values(removal.flag);
            // An undo names a secret once for each of its files and variables.
            for (_, secret) in names.iter().enumerate().filter(|(place, secret)| !names[..*place].contains(secret)) {
                (removal.remove)(spec, secret).map_err(absent)?;
            }
        }
        self.set(spec)?;
        for removal in removals().filter(|removal| removal.flag != secrets::REMOVAL) {
            // An empty list of nodes means every node.
            let is_node = removal.flag == "off";
            for value in self.0.values(removal.flag) {
                if is_node && spec.on.is_empty() {
                    return Err(Failure::usage(format!("any node may run {name}, so none can be taken off"))
                        .hint(format!("List the nodes that may run it: postroad workload set {name} --on NODE")));
                }
                (removal.remove)(spec, value).map_err(absent)?;
            }
            if is_node && spec.on.is_empty() && self.has(removal.flag) {
                return Err(Failure::usage(format!("no node would be left that may run {name}")).hint(format!(
                    "Let any node run it: postroad workload set {name} --on any; or another one: --on NODE"
                )));
            }
        }
        Ok(())
    }

    fn set(&self, spec: &mut WorkloadSpec) -> Result<(), Failure> {
        let was_strict = spec.policy.mode().needs_lease();
        options::apply(&TABLE, &self.0, spec).map_err(Failure::usage)?;
        self.settle(spec, was_strict);
        Ok(())
    }

    /// Resets the options that others have made meaningless. An option that the command has given is never reset, and
    /// the cluster refuses it if it does not fit.
    fn settle(&self, spec: &mut WorkloadSpec, was_strict: bool) {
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
                // Nothing serves while a strict replica drains, so a long drain time is not kept from another mode.
                if !was_strict {
                    reset("drain", &mut policy.drain_seconds, default.drain_seconds);
                }
            }
        }

        // An automatic promotion has both limits or none.
        if ["promote-after", "max-loss"].iter().any(|flag| self.0.one(flag) == Some("")) {
            if !self.has("promote-after") {
                spec.data.promote_after_seconds = None;
            }
            if !self.has("max-loss") {
                spec.data.max_loss_seconds = None;
            }
        }

        let mut check = spec.check.take().unwrap_or_default();
        // A kind of check replaces the previous kind.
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

    /// Refuses the flags that do not fit the workload.
    pub fn check(&self, name: &Name, spec: &WorkloadSpec) -> Result<(), Failure> {
        self.check_kind(name, spec.kind())?;
        let Some(run) = self.0.one("run") else { return Ok(()) };
        if spec.containers.is_some() {
            return Ok(());
        }
        values::command(run)
            .map(drop)
            .map_err(|reason| Failure::usage(format!("the value of --run is invalid: {reason}")))
    }

    /// Refuses the flags that do not apply to a workload of this kind.
    pub fn check_kind(&self, name: &Name, kind: Option<ContainerKind>) -> Result<(), Failure> {
        let spec = empty(kind);
        // A project has no one image to show or export, but takes a new version of one of its images.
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
            "Leave it out: the data of containers is in their volumes and bind mounts"
        } else {
            "Leave it out, or add another workload with --image or --compose"
        };
        Err(Failure::usage(format!("--{} does not apply to {name}, which is {what}", field.flag)).hint(hint))
    }

    /// Refuses what `adopt` cannot give the original, which becomes the first replica as it runs. `spec` is the new
    /// workload without containers.
    pub fn refuse_restart(&self, name: &Name, spec: &WorkloadSpec) -> Result<(), Failure> {
        let needs_restart =
            |flag: &&str| TABLE.iter().any(|field| field.flag == *flag && field.rules.contains(&Rule::NeedsRestart));
        let sources = ["image", "compose"].into_iter().filter(|flag| self.has(flag));
        export(spec).iter().map(|argument| argument.flag).chain(sources).find(needs_restart).map_or(Ok(()), |flag| {
            Err(Failure::usage(format!("--{flag} would need a restart, and adopt takes {name} as it runs")).hint(
                format!("Adopt it without --{flag}, and then make that change with postroad workload set {name}"),
            ))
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
    fn a_flag_for_another_kind_is_refused() {
        let name: Name = "web".parse().unwrap();
        let (image, service) = (flags("image", " host:5000/a/b:1 "), flags("service", "web"));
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
