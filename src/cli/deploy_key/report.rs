//! Reports the per-host result of installing or revoking a key, as text and as JSON.

use postroad_api::types::Node;
use postroad_client::ssh::Target;
use postroad_cluster::{
    id::{Name, Role},
    printable::some,
    refusal::Kind,
};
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
            Self::Absent => ("absent", "key not found"),
        }
    }
}

pub(super) struct HostReport {
    pub(super) target: Target,
    pub(super) node: Option<Name>,
    pub(super) result: Result<Outcome, Failure>,
    /// The accounts, other than the login, from which the key was revoked.
    pub(super) accounts: Vec<String>,
}

impl HostReport {
    /// Marks the host as failed. The first failure is the one that is reported.
    pub(super) fn fail(&mut self, failure: Failure) {
        if self.result.is_ok() {
            self.result = Err(failure);
        }
    }

    pub(super) fn add_revoked_account(&mut self, account: String) {
        self.accounts.push(account);
        if self.result.is_ok() {
            self.result = Ok(Outcome::Revoked);
        }
    }

    fn text(&self) -> String {
        match &self.result {
            Ok(outcome) if !self.accounts.is_empty() => {
                format!(
                    "{}: {} (other accounts that had it: {})",
                    self.target,
                    outcome.labels().1,
                    some(&self.accounts)
                )
            }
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
    /// The nodes that are missing from the context, or why the cluster could not be queried.
    pub(super) without_login: Result<Vec<Node>, Failure>,
    pub(super) warnings: Vec<String>,
    /// The name of the context, unless it is a list of targets.
    pub(super) context: Option<Name>,
}

impl Report {
    /// Builds the output of `--install`, including the fields of `data`. Only control nodes need the key.
    pub(super) fn install_output(&self, data: Value) -> Output {
        let mut output = self.output(data);
        if let Err(failure) = &self.without_login {
            let reason = &failure.message;
            output.warnings.push(format!("could not check that the context includes every control node: {reason}"));
        }
        if output.exit.is_some() {
            output.human.push_str("\nThe installation is incomplete. Fix the errors and run the command again.");
        }
        output
    }

    /// Builds the output of `--revoke`.
    pub(super) fn revoke_output(&self) -> Output {
        let mut output = self.output(json!({ "nodes_without_login": self.missing(|_| true) }));
        output.warnings.extend(self.unchecked_nodes_warning());
        if output.exit.is_some() {
            output.human.push_str("\nThe key may still work. Fix the errors and run the command again.");
        } else if self.hosts.iter().all(|host| host.result == Ok(Outcome::Absent)) {
            output.warnings.push("the key was not found on any host. Check that this is the right file".to_owned());
        }
        output
    }

    /// Any node may have the key, because `node add` copies it to the new host. This is not an error, because a context
    /// only has to include the control nodes, and scripts rely on that.
    fn unchecked_nodes_warning(&self) -> Option<String> {
        if let Err(failure) = &self.without_login {
            return Some(format!(
                "the key may still work on other hosts. Could not check that the context includes every node: {}",
                failure.message
            ));
        }
        let nodes = self.missing(|node| !is_control(node)).filter(|nodes| !nodes.is_empty())?;
        Some(format!(
            "the key may still work on these nodes, because they are not in the context: {}. {}",
            some(nodes),
            self.how_to_add()
        ))
    }

    /// The names of the matching nodes that have no login, or `None` if the cluster could not be queried.
    fn missing(&self, matches: fn(&Node) -> bool) -> Option<Vec<&str>> {
        let nodes = self.without_login.as_ref().ok()?;
        Some(nodes.iter().filter(|node| matches(node)).map(|node| node.name.as_str()).collect())
    }

    fn how_to_add(&self) -> String {
        match &self.context {
            Some(name) => format!("To add a host: postroad context add {name} TARGET"),
            None => "To add a host, list its target in --context".to_owned(),
        }
    }

    fn output(&self, mut data: Value) -> Output {
        let mut lines: Vec<String> = self.hosts.iter().map(HostReport::text).collect();
        let mut exit = self.hosts.iter().find_map(|host| host.result.as_ref().err()).map(|failure| failure.kind);
        let controls = self.missing(is_control);
        for node in controls.iter().flatten() {
            lines.push(format!("{node}: this control node is not in the context. {}", self.how_to_add()));
            exit = exit.or(Some(Kind::NotFound));
        }
        data["hosts"] = Value::Array(self.hosts.iter().map(HostReport::data).collect());
        data["controls_without_login"] = json!(controls);
        data["complete"] = Value::Bool(exit.is_none());
        Output { exit, ..Output::new(data, lines.join("\n")) }.warn(self.warnings.clone())
    }
}

fn is_control(node: &Node) -> bool {
    node.roles.contains(&Role::Control)
}
