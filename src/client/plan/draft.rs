//! Builds a workload's desired spec (the draft) by merging flags or a file with the current spec.

use std::{
    collections::{BTreeMap, BTreeSet},
    path::PathBuf,
};

use postroad_api::{
    Failure, Output,
    types::{Definition, Description, Obstacle, Workload, WorkloadSpec},
};
use postroad_cluster::{
    id::Name,
    workload::{
        Mode,
        container::{PinnedImage, original::Original},
        limits::STOP_TIMEOUT_SECONDS,
        record::FailoverSpeed,
    },
};
use serde_json::{Map, Value};

use super::mounts::Settled;
use crate::options::workload::{Flags, data::has_standby};

/// A desired workload spec that has not been sent yet. It does not implement `Debug`, because a container definition
/// may contain secrets.
#[derive(Clone, PartialEq, Eq)]
pub struct Draft {
    pub name: Name,
    pub spec: WorkloadSpec,
    /// A new container definition for the workload.
    pub definition_base64: Option<String>,
    /// The definition that the command has read, even if it is not sent because the workload already has it.
    pub definition: Option<Definition>,
    /// The question about ports that a preview leaves open.
    pub port_question: Option<Obstacle>,
    /// The running container or project that a new workload adopts as its first replica.
    pub original: Option<Original>,
    /// Warnings to show after the change is applied.
    pub warnings: Vec<String>,
    /// The findings about the project, with their codes. Each was also added to `warnings` as a sentence.
    pub findings: Vec<Obstacle>,
    /// The inspected container or parsed project that the definition was built from. It is kept until the mounts are
    /// resolved.
    #[doc(hidden)]
    pub described: Option<Description>,
    /// The resolved mounts, and what must be prepared for them before the draft is sent.
    #[doc(hidden)]
    pub mounts: Settled,
    pub config_files: ConfigFiles,
    /// Whether the user has confirmed a plan that lists the data and the files that the draft takes away.
    pub are_losses_confirmed: bool,
    /// For each service whose image the project builds, the command that builds and deploys it.
    pub build_commands: BTreeMap<String, String>,
    /// The references of the locally built images to push.
    #[doc(hidden)]
    pub built_images: BTreeSet<String>,
    /// The services that keep their current images, although their tags may have moved.
    #[doc(hidden)]
    pub kept_images: BTreeSet<String>,
    /// Whether the definition must be stored even if its containers are the same, because its variables come from
    /// other sources.
    pub has_new_variable_sources: bool,
    /// Whether the draft comes from a file.
    #[doc(hidden)]
    pub is_declared: bool,
    /// Whether this is a dry run that is never sent. Hosts may pull its images, but create nothing else for it.
    #[doc(hidden)]
    pub is_preview: bool,
    /// The warning that `start-first` is ignored until the user confirms it. It is also in `warnings`, but applies
    /// even if the workload is unchanged.
    #[doc(hidden)]
    pub start_first_warning: Option<String>,
    /// Preparatory work that was done, as JSON fields and text lines for the command's output.
    #[doc(hidden)]
    pub done: Done,
}

/// What must be confirmed and uploaded for the `config` mounts before a draft is sent.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ConfigFiles {
    pub large: Vec<LargeMount>,
    /// One line per mount that loses files.
    pub removed: Vec<String>,
    /// The removed files that Git ignores, and that may therefore be missing only from this checkout.
    pub ignored: BTreeSet<String>,
}

/// The local files of a `config` mount that is too large for the definition.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LargeMount {
    pub local: PathBuf,
    /// The environment files and repositories to include, relative to `local`.
    pub included: BTreeSet<PathBuf>,
    /// The paths on which the service mounts something else, relative to `local`.
    pub mount_points: BTreeSet<PathBuf>,
    pub image: PinnedImage,
}

#[doc(hidden)]
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Done {
    pub fields: Map<String, Value>,
    pub lines: Vec<String>,
}

impl Done {
    pub fn add_to(self, mut output: Output) -> Output {
        if let Some(data) = output.data.as_object_mut() {
            data.extend(self.fields);
        }
        output.human.extend(self.lines.iter().flat_map(|line| ["\n", line.as_str()]));
        output
    }
}

impl Draft {
    pub fn new(name: &Name, spec: WorkloadSpec) -> Self {
        Self {
            name: name.clone(),
            spec,
            definition_base64: None,
            definition: None,
            port_question: None,
            original: None,
            warnings: Vec::new(),
            findings: Vec::new(),
            described: None,
            mounts: Settled::default(),
            config_files: ConfigFiles::default(),
            are_losses_confirmed: false,
            build_commands: BTreeMap::new(),
            built_images: BTreeSet::new(),
            kept_images: BTreeSet::new(),
            has_new_variable_sources: false,
            is_declared: false,
            is_preview: false,
            start_first_warning: None,
            done: Done::default(),
        }
    }

    /// Creates a draft from the flags of `add`. Its images are not resolved yet.
    pub fn added(name: &Name, flags: &Flags) -> Result<Self, Failure> {
        let spec = flags.new_spec(flags.new_kind())?;
        if spec.containers.is_none() && !flags.has("run") {
            return Err(Failure::usage(format!("{name} has no program to run")).hint(format!(
                "Use --image or --compose for containers, or specify a program: postroad workload add {name} --run \
                 \"/srv/{name} --port 8080\" --user www-data"
            )));
        }
        flags.check(name, &spec)?;
        Ok(Self::new(name, spec))
    }

    /// Creates a draft from a file. Its images are not resolved yet.
    pub fn declared(name: &Name, flags: &Flags) -> Result<Self, Failure> {
        let spec = flags.new_spec(flags.new_kind())?;
        flags.check(name, &spec)?;
        Ok(Self { is_declared: true, ..Self::new(name, spec) })
    }

    /// Applies the flags of `set` to an existing workload. The draft still has the workload's current images.
    pub fn changed(before: &Workload, flags: &Flags) -> Result<Self, Failure> {
        let mut draft = Self::new(&before.name, before.spec.clone());
        flags.change(&draft.name, &mut draft.spec)?;
        flags.check(&draft.name, &draft.spec)?;
        Ok(draft)
    }

    /// Warns if a new workload is in available mode by default, without a `--mode` flag (AV-15).
    pub fn warn_of_default_mode(&mut self, flags: &Flags) {
        match self.spec.policy.mode() {
            Mode::Available if !flags.has("mode") => self.warnings.push(
                "two replicas may run at the same time, because a deployment defaults to available mode. --mode strict \
                 prevents this, at the cost of brief downtime during each update"
                    .to_owned(),
            ),
            Mode::Available | Mode::Strict | Mode::Replicated => {}
        }
    }

    /// Defaults to slow failover for a workload that gains a standby. Such a workload does not fail over when its lease
    /// expires, so a short lease would only stop it sooner. The draft's mounts must already be resolved.
    #[doc(hidden)]
    pub fn settle_failover(&mut self, flags: &Flags, before: Option<&Workload>) {
        let had_standby = !self.is_declared && before.is_some_and(|before| has_standby(&before.spec));
        let is_chosen = flags.has("failover") || had_standby || self.spec.failover != FailoverSpeed::default();
        if has_standby(&self.spec) && !is_chosen {
            self.spec.failover = FailoverSpeed::Slow;
        }
    }

    /// Keeps the values that a file does not specify, and that applying it must not change silently: secret versions,
    /// link ports and the user of a process.
    pub(super) fn inherit(&mut self, workload: &Workload) {
        let present = &workload.spec;
        // `export` writes root as the user of a process that has none.
        let may_be_root = workload.status.as_ref().is_some_and(|status| {
            status.is_root_by_default || status.candidates.iter().all(|candidate| !candidate.is_reporting)
        });
        let is_same_user = match self.spec.process.user.as_deref() {
            None => self.spec.containers.is_none(),
            Some(user) => user == "root" && present.process.user.is_none() && may_be_root,
        };
        if is_same_user {
            self.spec.process.user.clone_from(&present.process.user);
        }
        // A file that spells out the timeout which applies anyway changes nothing.
        let default_stop_timeout = workload.default_stop_timeout_seconds.unwrap_or(STOP_TIMEOUT_SECONDS);
        if present.stop_timeout_seconds.is_none() && self.spec.stop_timeout_seconds == Some(default_stop_timeout) {
            self.spec.stop_timeout_seconds = None;
        }
        for used in &mut self.spec.secrets {
            let known = present.secrets.iter().find(|known| known.name == used.name && known.target == used.target);
            used.version = known.and_then(|known| known.version);
        }
        for (link, port) in &mut self.spec.links {
            *port = port.or_else(|| *present.links.get(link)?);
        }
    }
}
