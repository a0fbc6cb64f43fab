//! Detects the keys that this machine uses to log in.
//!
//! A host may accept such a key through a certificate or a directory service, so it may be absent from
//! `authorized_keys`. Adding a line there would still restrict the key and lock the operator out.

use std::{
    path::Path,
    process::{Command, Stdio},
};

use postroad_client::ssh::Target;
use postroad_host::input;

use super::public_key;

/// Returns whether the SSH configuration or its defaults use this key for the target. Agent-only keys are not detected.
pub(super) fn is_offered_to(target: &Target, key: &str) -> bool {
    // If `ssh` cannot run here, the login fails too, and that error is reported instead.
    let Ok(output) = Command::new("ssh").args(["-G", "--", target.as_str()]).stdin(Stdio::null()).output() else {
        return false;
    };
    let settings = String::from_utf8_lossy(&output.stdout);
    let mut identities = settings.lines().filter_map(|line| line.strip_prefix("identityfile "));
    identities.any(|identity| public_half(identity).as_deref() == Some(key))
}

/// Reads an identity's public key. With an agent, the configuration may point to the `.pub` file itself.
fn public_half(identity: &str) -> Option<String> {
    let file = format!("{}.pub", identity.strip_suffix(".pub").unwrap_or(identity));
    let path = input::expand_home(Path::new(&file)).ok()?;
    public_key::read(&path).ok()
}
