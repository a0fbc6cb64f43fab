//! A workload as it is about to be sent: what the flags or a file say, merged with what is present.

use postroad_api::{
    Failure, Output,
    types::{Description, Workload, WorkloadSpec},
};
use postroad_cluster::{
    id::Name,
    workload::{Mode, container::original::Original, record::FailoverSpeed},
};
use serde_json::{Map, Value};

use super::mounts::Settled;
use crate::options::workload::{Flags, data::has_standby};

/// A workload as it is about to be sent. It has no `Debug`, because a definition of containers may hold secrets.
#[derive(Clone, PartialEq, Eq)]
pub struct Draft {
    pub name: Name,
    pub spec: WorkloadSpec,
    /// A definition of its containers that the workload does not have yet.
    pub definition_base64: Option<String>,
    /// What already runs, and becomes the first replica of a new workload.
    pub original: Option<Original>,
    /// What the operator should know once the change is made.
    pub warnings: Vec<String>,
    /// The description that its containers were defined from. It is kept until its mounts are settled.
    #[doc(hidden)]
    pub described: Option<Description>,
    /// What its mounts need before it is sent.
    #[doc(hidden)]
    pub mounts: Settled,
    /// Whether a file describes it.
    #[doc(hidden)]
    pub is_declared: bool,
    /// Whether it is only looked at, and never sent. Hosts may pull its images, and make nothing else for it.
    #[doc(hidden)]
    pub is_preview: bool,
    /// What was done for it on the way, as fields and lines of the command's result.
    #[doc(hidden)]
    pub done: Done,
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
            original: None,
            warnings: Vec::new(),
            described: None,
            mounts: Settled::default(),
            is_declared: false,
            is_preview: false,
            done: Done::default(),
        }
    }

    /// The new workload that the flags of `add` describe, still without its images.
    pub fn added(name: &Name, flags: &Flags) -> Result<Self, Failure> {
        let spec = flags.new_spec(flags.new_kind())?;
        if spec.containers.is_none() && !flags.has("run") {
            return Err(Failure::usage(format!("{name} has no program to run")).hint(format!(
                "Name the program: postroad workload add {name} --run \"/srv/{name} --port 8080\"; or its \
                 containers, with --image or --compose"
            )));
        }
        flags.check(name, &spec)?;
        Ok(Self::new(name, spec))
    }

    /// The workload that a file describes, still without its images.
    pub fn declared(name: &Name, flags: &Flags) -> Result<Self, Failure> {
        let spec = flags.new_spec(flags.new_kind())?;
        flags.check(name, &spec)?;
        Ok(Self { is_declared: true, ..Self::new(name, spec) })
    }

    /// A workload after the flags of `set`, still with the images that it has.
    pub fn changed(before: &Workload, flags: &Flags) -> Result<Self, Failure> {
        let mut draft = Self::new(&before.name, before.spec.clone());
        flags.change(&draft.name, &mut draft.spec)?;
        flags.check(&draft.name, &draft.spec)?;
        Ok(draft)
    }

    /// Warns if a new workload is in available mode although no flag has said so (AV-15).
    pub fn warn_of_default_mode(&mut self, flags: &Flags) {
        match self.spec.policy.mode() {
            Mode::Available if !flags.has("mode") => self.warnings.push(
                "a deployment is in available mode, so two replicas may run at once; --mode strict rules that out, at \
                 the cost of a short gap in each update"
                    .to_owned(),
            ),
            Mode::Available | Mode::Strict | Mode::Replicated => {}
        }
    }

    /// Makes failover slow for a workload that gets a standby, unless a speed was chosen. No other node takes such a
    /// workload over when its lease ends, so a short lease would only stop it sooner. The draft's mounts must be
    /// settled.
    #[doc(hidden)]
    pub fn settle_failover(&mut self, flags: &Flags, before: Option<&Workload>) {
        let had_standby = !self.is_declared && before.is_some_and(|before| has_standby(&before.spec));
        let is_chosen = flags.has("failover") || had_standby || self.spec.failover != FailoverSpeed::default();
        if has_standby(&self.spec) && !is_chosen {
            self.spec.failover = FailoverSpeed::Slow;
        }
    }

    /// Keeps what the cluster has chosen for the workload: the versions of its secrets and the ports of its links. A file
    /// names neither, and applying it must not change one unseen.
    pub(super) fn inherit(&mut self, present: &WorkloadSpec) {
        for used in &mut self.spec.secrets {
            let known = present.secrets.iter().find(|known| known.name == used.name && known.target == used.target);
            used.version = known.and_then(|known| known.version);
        }
        for (link, port) in &mut self.spec.links {
            *port = port.or_else(|| *present.links.get(link)?);
        }
    }
}
