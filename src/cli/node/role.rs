//! `postroad node role`: changes a node's role in place, and waits until it serves in that role.

use std::{
    path::PathBuf,
    thread,
    time::{Duration, Instant},
};

use clap::{Args, ValueEnum};
use postroad_admin::api::types::{RoleChange, RoleProgress};
use postroad_api::endpoint;
use postroad_client::Client;
use postroad_cluster::{id::Role, refusal::Kind};
use postroad_host::output::{errors::Failure, progress::ProgressOutput, result::Output};
use postroad_trust::Authority;

use crate::cli::{Context, control, host_port, passphrase, read, segment};

const POLL_INTERVAL: Duration = Duration::from_millis(250);

/// The timeout for one step. The longest step is a drain, which takes at most 10 minutes.
const STEP_TIMEOUT: Duration = Duration::from_mins(11);

/// How long the node or the leader may be unresponsive. Replacing a worker or electing a leader takes less time.
const UNREACHABLE_TIMEOUT: Duration = Duration::from_secs(45);

#[derive(Clone, Copy, Debug, ValueEnum)]
enum NewRole {
    /// Only uses links and runs workloads
    Node,
    /// Also relays other nodes' connections, and votes on leases
    Relay,
    /// Also stores the cluster state, and votes on changes to it
    Control,
}

#[derive(Debug, Args)]
pub(in crate::cli) struct Arguments {
    /// The node's name
    name: String,
    /// The new role
    role: NewRole,
    /// The address at which other nodes reach a relay or control node [default: its current address]
    #[arg(long, value_name = "HOST:PORT", value_parser = host_port)]
    advertise: Option<String>,
    /// The encrypted authority file (the cluster's root CA), which is needed to make a new control node a voter
    #[arg(long, value_name = "FILE")]
    authority: Option<PathBuf>,
    /// Read the authority's passphrase from this file instead of prompting for it
    #[arg(long, value_name = "FILE", requires = "authority")]
    passphrase_file: Option<PathBuf>,
}

impl Arguments {
    pub(super) fn run(&self, context: &Context) -> Result<Output, Failure> {
        let role = match self.role {
            NewRole::Node => Role::Node,
            NewRole::Relay => Role::Relay,
            NewRole::Control => Role::Control,
        };
        // Open the authority first, so that a wrong passphrase changes nothing.
        let file = if role == Role::Control { self.authority.as_ref() } else { None };
        let authority = file.map(|file| passphrase::open_authority_file(file, self.passphrase_file.as_deref()));
        let authority = authority.transpose()?;
        let progress = ProgressOutput::new(context.style, context.global.json);
        let request = RoleChange::new(role, self.advertise.clone());
        let report_wait = |what: &str| progress.line(format!("waiting for {what}"));
        let mut output = change(&context.client()?, &self.name, request, authority.as_ref(), &report_wait)?;
        if role == Role::Control {
            // `alert set` configures only control nodes, and `status` cannot tell whether two nodes have the same URLs.
            output.human.push_str(
                "\nThe node's alert settings may be missing or outdated. If you use alerts, run: postroad alert set",
            );
        }
        Ok(output)
    }
}

/// Changes a node's role through the control node that `client` connects to, and reports what the change is waiting
/// for. Without an authority, a new control node does not become a voter.
pub(in crate::cli) fn change(
    client: &Client,
    name: &str,
    mut request: RoleChange,
    authority: Option<&Authority>,
    report_wait: &dyn Fn(&str),
) -> Result<Output, Failure> {
    let again = "Run the same command again to resume";
    let mut step = None::<(String, Instant)>;
    let mut last_response = Instant::now();
    loop {
        let mut output = match client.send(endpoint::NODE_ROLE.with(segment(name)?, &request)) {
            Ok(output) => output,
            Err(failure) if step.is_none() || !is_transient(&failure) => return Err(failure),
            Err(failure) if last_response.elapsed() >= UNREACHABLE_TIMEOUT => return Err(failure.hint(again)),
            Err(_) => {
                thread::sleep(POLL_INTERVAL);
                continue;
            }
        };
        last_response = Instant::now();
        let RoleProgress { node, id, role, waits_for, to_certify } = read(&output)?;
        let Some(waits_for) = waits_for else {
            output.human = match role {
                Role::Control => format!("{node} is a voting control node"),
                Role::Relay => format!("{node} is a relay"),
                Role::Node | Role::Operator => format!("{node} is a plain node"),
            };
            return Ok(output);
        };
        match (to_certify.filter(|keys| keys.node == id), authority) {
            // Certify at most one set of keys, even if the cluster asks for more.
            (Some(keys), Some(authority)) if request.certificate.is_none() => {
                request.certificate = Some(control::certify(authority, &keys)?);
            }
            (Some(_), None) => {
                output.human = format!(
                    "{node} is a control node, but cannot vote yet\n\
                     Next: postroad node role {node} control --authority FILE\n\
                     Or, on {node}: postroad control promote {node} --authority FILE"
                );
                return Ok(output);
            }
            _ => {}
        }
        match &step {
            Some((known, since)) if *known == waits_for && since.elapsed() >= STEP_TIMEOUT => {
                return Err(Failure::timed_out(format!("the role change is still waiting for {waits_for}")).hint(again));
            }
            Some((known, _)) if *known == waits_for => {}
            _ => {
                report_wait(&waits_for);
                step = Some((waits_for, last_response));
            }
        }
        thread::sleep(POLL_INTERVAL);
    }
}

/// Whether a failure may be transient, caused by a worker being replaced, an election, or another change that the node
/// is proposing at the same time.
fn is_transient(failure: &Failure) -> bool {
    matches!(failure.kind, Kind::Unreachable | Kind::TimedOut)
        || matches!(
            &*failure.code,
            "NODE_SILENT" | "NO_API" | "CONTROL_NOT_A_MEMBER" | "CONTROL_LEARNER_BEHIND" | "TOO_MANY"
        )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_concurrent_proposal_is_retried_but_a_rejection_is_not() {
        assert!(is_transient(&Failure::refused("TOO_MANY", "another change from this node is in progress")));
        assert!(!is_transient(&Failure::refused("CONTROL_TOO_MANY_VOTERS", "the cluster has enough voters")));
    }
}
