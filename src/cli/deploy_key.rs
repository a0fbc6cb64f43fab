//! `postroad deploy-key`: manages the `authorized_keys` line that restricts an SSH key to deploying.

mod files;
mod hosts;
mod lines;
mod own_keys;
mod public_key;
mod report;
pub(super) mod revocation;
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

/// An upper bound on the size of the node's response to a deploy key.
const RESPONSE_BYTES_MAX: usize = 64 << 10;

/// Install, revoke or print an SSH key that can only deploy
#[derive(Debug, Args)]
#[command(after_help = "Example: postroad deploy-key ci.pub --workload shop --install\n\n\
                        --install and --revoke edit ~/.ssh/authorized_keys for every SSH login in the context. With \
                        root access, --revoke also removes the key from the hosts' other accounts. The command fails \
                        if a host could not be updated, or if the context is missing a control node. --revoke warns \
                        about any other host or account that it could not check. Without either flag, the command \
                        prints the authorized_keys line.\n\n\
                        The key can deploy new versions of these workloads' images, follow a rollout, roll back and \
                        read logs. The images that it deploys have access to the workloads' secrets and data, so \
                        the key's holder can read those too.")]
pub struct Command {
    /// The SSH public key file
    #[arg(value_name = "PUBLIC_KEY")]
    file: PathBuf,
    /// A workload that the key may deploy (can be repeated). Required unless --revoke is given
    #[arg(long, value_name = "NAME", required_unless_present = "revoke")]
    workload: Vec<Name>,
    /// The key's name in the audit log
    #[arg(long, value_name = "NAME", default_value = "ci")]
    name: Name,
    /// Install the key on every host in the context, replacing its previous line
    #[arg(long)]
    install: bool,
    /// Remove the key from every host in the context
    #[arg(long, conflicts_with_all = ["install", "workload", "name"])]
    revoke: bool,
}

impl Command {
    /// Prints, installs or revokes the line. The line fully defines the deploy key, so the cluster stores nothing.
    ///
    /// # Errors
    /// Fails if the file has no public key or there is no context. A failure on a host sets the output's exit status.
    pub fn run(&self, context: &Context) -> Result<Output, Failure> {
        let key = public_key::read(&self.file)?;
        // Base64 has no hyphens, so this can only match the key type.
        if (self.install || self.revoke) && key.contains("-cert-") {
            let message = format!("{} is a certificate, but authorized_keys needs a public key", self.file.display());
            return Err(Failure::usage(message).hint("Pass the public key file instead"));
        }
        if self.revoke {
            return Ok(hosts::apply(context, &key, None)?.revoke_output());
        }
        let grant = Grant { name: &self.name, workloads: &self.workload };
        let line = grant.line(&key);
        let data = json!({ "name": self.name, "workloads": self.workload, "line": line });
        if self.install {
            return Ok(hosts::apply(context, &key, Some(&grant))?.install_output(data));
        }
        Ok(Output::new(data, line))
    }
}

/// Asks the node to restrict this connection to a deploy key. This must succeed before any data from the key's holder
/// is forwarded.
pub(super) async fn limit(stream: &mut UnixStream, key: &DeployKey) -> Result<(), Failure> {
    let address = endpoint::CONNECTION_LIMIT.with(key).call.address();
    let request = exchange::request(Method::POST, &address, Some(&json!(key)), "")?;
    let unanswered = |why: &dyn Display| Failure::unreachable(format!("the node did not respond: {why}"));
    // The node sends nothing after this response, so this cannot consume part of a later response.
    let response = match timeout(TIMEOUT, postroad_http::exchange(stream, request, RESPONSE_BYTES_MAX)).await {
        Ok(Ok(response)) => response,
        Ok(Err(error)) => return Err(unanswered(&error)),
        Err(elapsed) => return Err(unanswered(&elapsed)),
    };
    envelope::parse(response.status().as_u16(), response.body()).map(drop).map_err(|failure| {
        Failure::refused("NODE_TOO_OLD", format!("the node does not support deploy keys: {}", failure.message))
            .hint("Upgrade the node")
    })
}
