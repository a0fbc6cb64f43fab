//! Reports the per-host result of installing or revoking a key, as text and as JSON.

use postroad_client::ssh::Target;
use postroad_cluster::{id::Name, refusal::Kind};
use postroad_host::output::{errors::Failure, result::Output};
use serde_json::{Value, json};

/// What happened to the key on one host.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Outcome {
    Installed,
    Replaced,
    Unchanged,
    Skipped,
    Revoked,
    Absent,
}

impl Outcome {
    /// Returns the JSON value and the human-readable text.
    const fn labels(self) -> (&'static str, &'static str) {
        match self {
            Self::Installed => ("installed", "key installed"),
            Self::Replaced => ("replaced", "key entry replaced"),
            Self::Unchanged => ("unchanged", "key already installed"),
            Self::Skipped => ("skipped", "skipped, because another host has this key as a regular login key"),
            Self::Revoked => ("revoked", "key revoked"),
            Self::Absent => ("absent", "key not found for this login"),
        }
    }
}

pub(super) struct HostReport {
    pub(super) target: Target,
    pub(super) node: Option<Name>,
    pub(super) result: Result<Outcome, Failure>,
}

impl HostReport {
    fn text(&self) -> String {
        match &self.result {
            Ok(outcome) => format!("{}: {}", self.target, outcome.labels().1),
            Err(failure) => format!("{}: failed: {failure}", self.target),
        }
    }

    fn data(&self) -> Value {
        let outcome = self.result.as_ref().map_or("failed", |outcome| outcome.labels().0);
        let error = self.result.as_ref().err().map(|failure| failure.envelope()["error"].clone());
        json!({ "target": self.target.as_str(), "node": self.node, "outcome": outcome, "error": error })
    }
}

pub(super) struct Report {
    pub(super) hosts: Vec<HostReport>,
    /// The control nodes that are missing from the context, or `None` if the cluster could not be queried.
    pub(super) without_login: Option<Vec<String>>,
    pub(super) warnings: Vec<String>,
    /// The name of the context, unless it is a list of targets.
    pub(super) context: Option<Name>,
}

impl Report {
    /// Builds the output of `--install`, including the fields of `data`.
    pub(super) fn install_output(&self, data: Value) -> Output {
        let mut output = self.output(data);
        if output.exit.is_some() {
            output.human.push_str("\nThe installation is incomplete. Fix the errors and run the command again.");
        }
        output
    }

    /// Builds the output of `--revoke`.
    pub(super) fn revoke_output(&self) -> Output {
        let mut output = self.output(json!({}));
        if output.exit.is_some() {
            output.human.push_str("\nThe key may still work. Fix the errors and run the command again.");
        } else if self.hosts.iter().all(|host| host.result == Ok(Outcome::Absent)) {
            let warning = "the key was not found on any host. Check that this is the right file, and that CI logs in \
                           as the same users";
            output.warnings.push(warning.to_owned());
        } else {
            output.human.push_str("\nExisting SSH connections that use this key stay open until you close them.");
        }
        output
    }

    fn output(&self, mut data: Value) -> Output {
        let mut lines: Vec<String> = self.hosts.iter().map(HostReport::text).collect();
        let mut exit = self.hosts.iter().find_map(|host| host.result.as_ref().err()).map(|failure| failure.kind);
        for node in self.without_login.iter().flatten() {
            let step = match &self.context {
                Some(name) => format!("Add it: postroad context add {name} TARGET"),
                None => "Add its target to --context".to_owned(),
            };
            lines.push(format!("{node}: this control node is not in the context. {step}"));
            exit = exit.or(Some(Kind::NotFound));
        }
        data["hosts"] = Value::Array(self.hosts.iter().map(HostReport::data).collect());
        data["controls_without_login"] = json!(self.without_login);
        data["complete"] = Value::Bool(exit.is_none());
        Output { exit, ..Output::new(data, lines.join("\n")) }.warn(self.warnings.clone())
    }
}
