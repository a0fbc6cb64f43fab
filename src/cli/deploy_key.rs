//! `postroad deploy-key`: the line of `authorized_keys` with which an ssh key can only deploy.

mod files;
mod hosts;
mod lines;
mod own_keys;
mod public_key;
mod report;
pub(super) mod shared;

use std::{fmt::Display, path::PathBuf};

use axum::http::Method;
use clap::Args;
use postroad_api::{endpoint, envelope, request::TIMEOUT, types::deploy_key::DeployKey};
use postroad_cluster::id::Name;
use postroad_host::{
    api::exchange,
    output::{errors::Failure, result::Output},
};
use serde_json::json;
use tokio::{net::UnixStream, time::timeout};

use self::lines::Grant;
use super::Context;

/// More than the node's answer to a key.
const ANSWER_BYTES_MAX: usize = 64 << 10;

/// Install or revoke an ssh key that can only deploy, or print its line
#[derive(Debug, Args)]
#[command(after_help = "Example: postroad deploy-key ci.pub --workload shop --install\n\n\
                        --install and --revoke edit ~/.ssh/authorized_keys of each login of the context, and fail if \
                        a host or a control node is left out. After --revoke, end the key's open ssh connections. \
                        Without either flag, the command prints the line for that file.\n\n\
                        The key can give these workloads new versions of their images, follow a rollout, roll back \
                        and read logs. Its images run with the workloads' secrets and data, so it can read those.")]
pub struct Command {
    /// The file with the public half of an ssh key
    #[arg(value_name = "PUBLIC_KEY")]
    file: PathBuf,
    /// A workload to which the key may deploy; repeat for each. Only --revoke needs none
    #[arg(long, value_name = "NAME", required_unless_present = "revoke")]
    workload: Vec<Name>,
    /// What the audit calls the key
    #[arg(long, value_name = "NAME", default_value = "ci")]
    name: Name,
    /// Put the key on every host of the context, in place of its earlier line
    #[arg(long)]
    install: bool,
    /// Remove the key from every host of the context
    #[arg(long, conflicts_with_all = ["install", "workload", "name"])]
    revoke: bool,
}

impl Command {
    /// Prints, installs or revokes the line. The cluster stores nothing, since the line is all that there is of a key.
    ///
    /// # Errors
    /// When the file has no public key, or there is no context. A host that fails sets the output's exit status.
    pub fn run(&self, context: &Context) -> Result<Output, Failure> {
        let key = public_key::read(&self.file)?;
        // Base64 has no hyphen, so this can only match the type.
        if (self.install || self.revoke) && key.contains("-cert-") {
            let message = format!("{} is a certificate, and sshd lists only keys", self.file.display());
            return Err(Failure::usage(message).hint("Name the file of the public key itself"));
        }
        if self.revoke {
            return Ok(hosts::apply(context, &key, None)?.of_revoke());
        }
        let grant = Grant { name: &self.name, workloads: &self.workload };
        let line = grant.line(&key);
        let data = json!({ "name": self.name, "workloads": self.workload, "line": line });
        if self.install {
            return Ok(hosts::apply(context, &key, Some(&grant))?.of_install(data));
        }
        Ok(Output::new(data, line))
    }
}

/// Asks the node to restrict this connection to a deploy key. No byte from the key's holder may be sent before this has
/// succeeded.
pub(super) async fn limit(stream: &mut UnixStream, key: &DeployKey) -> Result<(), Failure> {
    let address = endpoint::CONNECTION_LIMIT.with(key).call.address();
    let request = exchange::request(Method::POST, &address, Some(&json!(key)), "")?;
    let unanswered = |why: &dyn Display| Failure::unreachable(format!("the node did not answer: {why}"));
    // The node sends nothing after its answer, so this reads no byte of a later one.
    let response = match timeout(TIMEOUT, postroad_http::exchange(stream, request, ANSWER_BYTES_MAX)).await {
        Ok(Ok(response)) => response,
        Ok(Err(error)) => return Err(unanswered(&error)),
        Err(elapsed) => return Err(unanswered(&elapsed)),
    };
    envelope::parse(response.status().as_u16(), response.body()).map(drop).map_err(|failure| {
        Failure::refused("NODE_TOO_OLD", format!("the node does not take deploy keys: {}", failure.message))
            .hint("Upgrade the node")
    })
}
