//! The keys with which this machine logs in.
//!
//! A host may admit such a key by a certificate or a directory service, so that `authorized_keys` does not show it. A
//! line there would still limit it, and lock the operator out.

use std::{
    path::Path,
    process::{Command, Stdio},
};

use postroad_client::ssh::Target;
use postroad_host::input;

use super::public_key;

/// Whether ssh's configuration or its defaults name this key for the target. Keys that only an agent has are not seen.
pub(super) fn is_offered_to(target: &Target, key: &str) -> bool {
    // If ssh cannot say, it cannot log in either, and that failure is reported.
    let Ok(output) = Command::new("ssh").args(["-G", "--", target.as_str()]).stdin(Stdio::null()).output() else {
        return false;
    };
    let settings = String::from_utf8_lossy(&output.stdout);
    let mut identities = settings.lines().filter_map(|line| line.strip_prefix("identityfile "));
    identities.any(|identity| public_half(identity).as_deref() == Some(key))
}

/// The public key of an identity. With an agent, the configuration may name the public file itself.
fn public_half(identity: &str) -> Option<String> {
    let file = format!("{}.pub", identity.strip_suffix(".pub").unwrap_or(identity));
    let path = input::expand_home(Path::new(&file)).ok()?;
    public_key::read(&path).ok()
}
