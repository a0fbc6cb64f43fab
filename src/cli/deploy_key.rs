//! `postroad deploy-key`: the line of `authorized_keys` with which an ssh key can only deploy.

use std::{fmt::Display, path::PathBuf};

use axum::http::Method;
use clap::Args;
use data_encoding::BASE64;
use postroad_api::{endpoint, envelope, request::TIMEOUT, types::deploy_key::DeployKey};
use postroad_cluster::id::Name;
use postroad_host::{
    api::exchange,
    input,
    output::{errors::Failure, result::Output},
};
use serde_json::json;
use tokio::{net::UnixStream, time::timeout};

use super::Context;

/// More than the longest public key.
const FILE_BYTES_MAX: u64 = 64 << 10;

/// More than the node's answer to a key.
const ANSWER_BYTES_MAX: usize = 64 << 10;

/// Print a line for ssh's list of authorized keys, with which a key can only deploy
#[derive(Debug, Args)]
#[command(after_help = "Example: postroad deploy-key ci.pub --workload shop\n\n\
                        Append the line to ~/.ssh/authorized_keys on each control node, for root or a user with \
                        sudo. To revoke the key, delete it there, and end its open ssh connections. The key can give these workloads new versions of \
                        their images, follow a rollout, roll back and read logs. Its images run with the workloads' \
                        secrets and data, so it can read those.")]
pub struct Command {
    /// The file with the public half of an ssh key
    #[arg(value_name = "PUBLIC_KEY")]
    file: PathBuf,
    /// A workload to which the key may deploy; repeat for each
    #[arg(long, value_name = "NAME", required = true)]
    workload: Vec<Name>,
    /// What the audit calls the key
    #[arg(long, value_name = "NAME", default_value = "ci")]
    name: Name,
}

impl Command {
    /// Makes the line. It asks no node, since the line is all that there is of a key.
    ///
    /// # Errors
    /// When the file has no public key.
    pub fn run(&self, _: &Context) -> Result<Output, Failure> {
        let invalid = |why: &dyn Display| {
            Failure::usage(format!("{} is not the public half of an ssh key: {why}", self.file.display()))
                .hint("Make a key with ssh-keygen -t ed25519 -N '' -f ci, and name ci.pub")
        };
        let text = input::read_text(&self.file, FILE_BYTES_MAX).map_err(|error| invalid(&error))?;
        let key = public_key(&text).map_err(|why| invalid(&why))?;
        let name = &self.name;
        let workloads = self.workload.iter().map(Name::as_str).collect::<Vec<_>>();
        let flags = workloads.join(" --workload ");
        let line = format!("restrict,command=\"postroad connect --key {name} --workload {flags}\" {key} {name}");
        Ok(Output::new(json!({ "name": name, "workloads": workloads, "line": line }), line))
    }
}

/// The type and the bytes of the one key in a file, without its comment.
fn public_key(text: &str) -> Result<String, &'static str> {
    if text.contains("PRIVATE KEY") {
        return Err("it is the private half");
    }
    let lines: Vec<&str> =
        text.lines().map(str::trim).filter(|line| !line.is_empty() && !line.starts_with('#')).collect();
    let [line] = lines[..] else { return Err("it must have one line with a key") };
    let mut words = line.split_whitespace();
    let (kind, encoded) = words.next().zip(words.next()).ok_or("it has only one word")?;
    // The bytes begin with the length and the name of their type (RFC 4253, 6.6).
    let named = [&(kind.len() as u32).to_be_bytes(), kind.as_bytes()].concat();
    let is_plain = kind.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-@.".contains(&byte));
    match BASE64.decode(encoded.as_bytes()) {
        Ok(bytes) if is_plain && bytes.starts_with(&named) && bytes.len() > named.len() => {
            Ok(format!("{kind} {encoded}"))
        }
        _ => Err("its line does not begin with a type and a key of that type"),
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_type_and_its_key_get_into_the_line() {
        let key = format!("ssh-ed25519 {}", BASE64.encode(b"\0\0\0\x0bssh-ed25519\0\0\0\x01k"));
        for text in [key.clone(), format!("# for CI\r\n  {key} a \"comment\"\r\n\r\n")] {
            assert_eq!(public_key(&text), Ok(key.clone()));
        }
        let private = "-----BEGIN OPENSSH PRIVATE KEY-----";
        for text in
            ["", private, &format!("{key}\n{key}"), &format!("pty {key}"), &key.replace("ssh-ed25519", "ssh-rsa")]
        {
            assert!(public_key(text).is_err(), "{text}");
        }
    }
}
