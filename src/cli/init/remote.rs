//! Creates a cluster on a remote host while the authority stays on the operator's machine.
//!
//! The host runs `postroad control found`. It writes one line with its public keys, reads one line with their
//! certificates, and then prints its result. For a restore, it first reads one line with the backup. The host stores
//! nothing until it has the certificates, so the connection can safely drop at any time.

use std::{
    io::{self, BufRead, BufReader, Read, Write},
    path::Path,
    process::{self, Stdio},
};

use clap::Args;
use postroad_actors::{
    identity::NodeIdentity,
    recovery::backup::{Restoring, restore_certified_by},
    setup::{self, Certified, FirstKeys, SetupError},
};
use postroad_api::types::recovery::BackupDocument;
use postroad_cluster::{
    command::IssuerRecord,
    id::Name,
    limits::BACKUP_BYTES_MAX,
    refusal::{Kind, Refusal, code},
};
use postroad_host::{
    output::{errors::Failure, format::now, result::Output},
    system::{entropy::SystemEntropy, owner},
};
use postroad_trust::{Authority, ControlKeys, Fingerprint};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use tokio::runtime::Handle;

use crate::{
    boot,
    cli::{Context, backup::file, host_port, passphrase},
};

/// The read limit for both sides. Two certificates take a few kilobytes, and a login banner may add some more.
const BYTES_MAX: u64 = 1 << 20;

/// The operator's response to the host's keys.
#[derive(Serialize, Deserialize)]
struct Certificates {
    authority: Vec<u8>,
    issuer: IssuerRecord,
}

/// Opens the authority in `file`, or creates it there. A new authority is saved before any host learns of it.
pub(crate) fn open_or_create(
    cluster: &Name,
    file: &Path,
    passphrase_file: Option<&Path>,
) -> Result<Authority, Failure> {
    if file.exists() {
        let authority = passphrase::open_authority_file(file, passphrase_file)?;
        if authority.cluster() == cluster {
            return Ok(authority);
        }
        let message = format!("{} is the authority of {}, not of {cluster}", file.display(), authority.cluster());
        return Err(Failure::refused("AUTHORITY_EXISTS", message).hint("Choose another file with --authority"));
    }
    let passphrase = passphrase::choose(passphrase_file)?;
    let authority = Authority::create(cluster, &SystemEntropy, now())
        .map_err(|error| Failure::failed(error.code(), error.to_string()))?;
    let sealed = authority.seal(&passphrase, super::ROUNDS, &SystemEntropy);
    // Create the file only after the slow encryption, so that an interruption does not leave an empty file.
    super::write(&mut super::create(file, "--authority")?, &sealed, file).map_err(|error| {
        let _ = std::fs::remove_file(file);
        Failure::failed("AUTHORITY_UNWRITTEN", format!("could not write the authority to {}: {error}", file.display()))
    })?;
    Ok(authority)
}

/// Returns the arguments for `postroad` on the host.
pub(crate) fn arguments(authority: &Authority, name: &Name, advertise: &str) -> Vec<String> {
    let cluster = authority.cluster().as_str();
    let fingerprint = authority.fingerprint().to_string();
    let flags = ["--name", name.as_str(), "--advertise", advertise, "--fingerprint", &fingerprint, "--json"];
    ["control", "found", cluster].into_iter().chain(flags).map(str::to_owned).collect()
}

/// Runs `command`, which must start `postroad` with [`arguments`] on the host, and certifies the host's keys. A host
/// that already belongs to this authority's cluster is left unchanged. With a backup, the arguments must include
/// `--off`.
pub(crate) fn create_cluster(
    mut command: process::Command,
    authority: &Authority,
    backup: Option<&BackupDocument>,
) -> Result<(), Failure> {
    let cut_off = |what: String| {
        Failure::unreachable(format!("the cluster was not created: {what}")).hint("Run the same command again")
    };
    let spawned = command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn();
    let mut child = spawned.map_err(|error| cut_off(format!("{}: {error}", command.get_program().display())))?;
    let result =
        child.stdin.take().zip(child.stdout.take()).and_then(|(to, from)| certify(from, to, authority, backup));
    // Both pipes are closed by now, which makes the remote command exit.
    let status = child.wait().map_err(|error| cut_off(error.to_string()))?;
    match result {
        Some(Err(failure)) if status.code() == Some(Kind::Refused.exit_status().into()) => {
            Err(Failure { kind: Kind::Refused, ..failure })
        }
        Some(result) => result,
        None => Err(cut_off(format!("the command on the host exited without a result ({status})"))),
    }
}

/// The operator's side of the exchange. Returns `None` if the host's output ends early.
fn certify(
    from: impl Read,
    mut to: impl Write,
    authority: &Authority,
    backup: Option<&BackupDocument>,
) -> Option<Result<(), Failure>> {
    if let Some(backup) = backup {
        // Ignore write errors. A host that stops reading reports its own error.
        let _ = to.write_all(format!("{}\n", json!(backup)).as_bytes());
    }
    // Certify only one set of keys, even if the host sends more.
    let mut to = Some(to);
    for line in BufReader::new(from.take(BYTES_MAX)).split(b'\n') {
        // A login shell may print its own lines.
        let Ok(message_json) = serde_json::from_slice::<Value>(&line.ok()?) else { continue };
        if let Ok(keys) = ControlKeys::deserialize(&message_json["keys"]) {
            // A restored node derives its id from its host's clock.
            let node = if backup.is_some() { keys.node } else { FirstKeys::NODE };
            let keys = ControlKeys { node, ..keys };
            let issuer = match authority.certify(&keys, now(), &SystemEntropy) {
                Ok(issuer) => issuer,
                Err(error) => return Some(Err(Failure::refused(error.code(), error.to_string()))),
            };
            let certificates = Certificates { authority: authority.certificate().to_vec(), issuer };
            writeln!(to.take()?, "{}", json!(certificates)).ok()?;
        } else if let Some(code) = message_json["error"]["code"].as_str() {
            let text = |key: &str| message_json["error"][key].as_str().map(|text| text.replace(char::is_control, " "));
            let failure = Failure::failed(code.replace(char::is_control, " "), text("message").unwrap_or_default());
            return Some(Err(Failure { hint: text("hint"), ..failure }));
        } else if message_json["data"]["fingerprint"] == authority.fingerprint().to_string() {
            return Some(Ok(()));
        }
    }
    None
}

/// The host's side of the exchange.
#[derive(Debug, Args)]
pub(crate) struct HostExchange {
    /// The cluster's name
    #[arg(value_name = "CLUSTER")]
    cluster: Name,
    /// This node's name
    #[arg(long, value_name = "NAME")]
    name: Name,
    /// The address at which other nodes reach this node
    #[arg(long, value_name = "HOST:PORT", value_parser = host_port)]
    advertise: String,
    /// The fingerprint of the authority
    #[arg(long, value_name = "HEX")]
    fingerprint: String,
    /// Restore from the backup on standard input, and declare this node's host switched off (can be repeated)
    #[arg(long, value_name = "NODE")]
    off: Vec<Name>,
}

impl HostExchange {
    pub(crate) fn run(&self, context: &Context) -> Result<Output, Failure> {
        let config = context.load_config()?.config;
        boot::check_advertised(&config, &self.advertise)?;
        let _owner = owner::act_as(&config.node.data)?;
        context.block_on(async {
            let mut opened = boot::open(&config, &Handle::current())?;
            opened.settings.advertised = Some(self.advertise.clone());
            let boot::OpenedNode { ports, settings, databases } = &opened;
            let is_ours = |kept: NodeIdentity| kept.authorities.iter().any(|known| self.is_authority(known));
            if NodeIdentity::load(&databases.node).is_ok_and(is_ours) {
                return Ok(());
            }
            if !self.off.is_empty() {
                return self.restore(&opened).await;
            }
            let keys = FirstKeys::generate(ports, databases).map_err(|error| boot::setup_failure(&error))?;
            let Certificates { authority, issuer } = self.request_certificates(&keys.public())?;
            let certified = Certified { cluster: self.cluster.clone(), authority, issuer };
            let created = setup::found(ports, settings, databases, self.name.clone(), keys, certified).await;
            created.map_err(|error| boot::setup_failure(&error))
        })?;
        let data = json!({ "cluster": self.cluster, "fingerprint": self.fingerprint });
        Ok(Output::new(data, format!("this host is a node of {}", self.cluster)))
    }

    async fn restore(&self, opened: &boot::OpenedNode) -> Result<(), Failure> {
        let mut line = Vec::new();
        // Ignore read errors, because a truncated line fails to decode below.
        let _ = io::stdin().lock().take(BACKUP_BYTES_MAX as u64).read_until(b'\n', &mut line);
        let (_, backup) = file::decode(&line, "the input")?;
        if !backup.state.authorities.iter().any(|known| self.is_authority(known)) {
            return Err(Failure::usage("the backup and the authority belong to different clusters"));
        }
        let restoring = Restoring { backup, name: self.name.clone(), off: self.off.iter().cloned().collect() };
        let certify = |keys: &ControlKeys, _| {
            let refuse = |failure: Failure| Refusal::new(code::RECOVERY_REFUSED, failure.message, "Run it again");
            Ok(self.request_certificates(keys).map_err(|failure| SetupError::Refused(refuse(failure)))?.issuer)
        };
        let boot::OpenedNode { ports, settings, databases } = opened;
        let restored = restore_certified_by(ports, settings, databases, restoring, certify).await;
        restored.map(drop).map_err(|error| boot::setup_failure(&error))
    }

    fn is_authority(&self, certificate: &[u8]) -> bool {
        Fingerprint::of(certificate).to_string() == self.fingerprint
    }

    fn request_certificates(&self, keys: &ControlKeys) -> Result<Certificates, Failure> {
        let mut line = String::new();
        // The leading newline terminates any partial line from a login shell.
        let sent = writeln!(io::stdout(), "\n{}", json!({ "keys": keys }));
        let read = sent.and_then(|()| io::stdin().lock().take(BYTES_MAX).read_line(&mut line));
        let certificates = read.ok().and_then(|_| serde_json::from_str::<Certificates>(&line).ok());
        certificates.filter(|certificates| self.is_authority(&certificates.authority)).ok_or_else(|| {
            Failure::usage("did not receive the authority's certificates on standard input; nothing was changed")
                .hint("To create a cluster manually: postroad init")
        })
    }
}
