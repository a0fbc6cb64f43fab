//! Builds the hints for starting this host's node: through its systemd unit if there is one, otherwise in the
//! foreground.

use std::{
    env,
    path::{self, Path, PathBuf},
};

use nix::unistd::Uid;
use postroad_host::{config::Config, output::shell::quoted_path};

use super::installed::Installed;

/// This directory exists if the host runs systemd. See `sd_booted(3)`.
const SYSTEMD_RUNTIME_DIR: &str = "/run/systemd/system";

/// Returns the prefix that the operator needs for commands that require root.
pub(super) fn sudo() -> &'static str {
    if Uid::effective().is_root() && env::var_os("SUDO_USER").is_some() { "sudo " } else { "" }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Service {
    /// The unit matches this node's configuration.
    UpToDate,
    /// The unit must be regenerated for this configuration.
    Outdated,
    /// There is no unit yet, and this user could install one.
    Absent,
    /// There is a unit, but only root can reach its node.
    RootOnly,
    /// The host does not run systemd, or the unit runs a different node.
    Unrelated,
}

/// Builds suggested commands for the node that the current command addresses.
#[derive(Debug)]
pub(crate) struct Advice {
    service: Service,
    flags: String,
    /// Without `sudo`, a command would look for the user's own node instead of the service.
    sudo: &'static str,
}

impl Advice {
    /// `file` and `data` are the values of `--config` and `--data`. Call this before the process switches users.
    pub(crate) fn new(file: Option<&PathBuf>, data: Option<&PathBuf>, config: &Config) -> Self {
        let flag = |(flag, path): (&str, Option<&PathBuf>)| Some(format!(" {flag} {}", quoted_path(path?)));
        let flags: String = [("--config", file), ("--data", data)].into_iter().filter_map(flag).collect();
        let file = file.and_then(|file| path::absolute(file).ok());
        let service = match (Installed::node(), Uid::effective().is_root()) {
            _ if !Path::new(SYSTEMD_RUNTIME_DIR).exists() => Service::Unrelated,
            (None, true) => Service::Absent,
            (Some(unit), true) if unit.matches_config(file.as_deref(), config) => Service::UpToDate,
            (Some(_), true) if flags.is_empty() => Service::Outdated,
            (Some(_), false) if flags.is_empty() => Service::RootOnly,
            _ => Service::Unrelated,
        };
        let sudo = if matches!(service, Service::UpToDate | Service::Outdated) { sudo() } else { "" };
        Self { service, flags, sudo }
    }

    /// Returns `postroad` with the flags that select this node.
    pub(crate) fn postroad(&self) -> String {
        format!("{}postroad{}", self.sudo, self.flags)
    }

    /// Returns the command that starts the service, or that prints how to. `None` if the host has no unit for this
    /// node.
    pub(crate) fn start_service(&self) -> Option<String> {
        match self.service {
            Service::UpToDate => Some(format!("{}systemctl enable --now postroad", self.sudo)),
            Service::Outdated => Some(format!("{} service install", self.postroad())),
            Service::Absent | Service::RootOnly | Service::Unrelated => None,
        }
    }

    /// Returns the text after "Start it:" for a node that is not running.
    pub(crate) fn start(&self) -> String {
        let command = self.start_service().unwrap_or_else(|| format!("{} node", self.postroad()));
        if self.service == Service::RootOnly {
            return format!("{command}. To reach this host's service instead, run the command with sudo");
        }
        command
    }

    /// Returns the hint for a machine that has neither a node nor a context.
    pub(crate) fn first_steps(&self) -> String {
        let steps = "To create a cluster on your servers: postroad setup CLUSTER root@HOST. To use an existing \
                     cluster: postroad context add NAME root@HOST";
        if self.service == Service::RootOnly {
            return format!("To reach this host's service, run the command with sudo. {steps}");
        }
        steps.to_owned()
    }

    /// Returns the next step for a lone control node. It points to `status`, which knows the remaining hosts.
    pub(crate) fn more_controls(&self) -> String {
        format!("  {} status\n      shows how to get back to three control nodes", self.postroad())
    }

    /// Returns the first entries for a list of next steps.
    pub(crate) fn start_steps(&self) -> String {
        let postroad = self.postroad();
        let command = self.start_service().unwrap_or_else(|| format!("{postroad} node"));
        let effect = match self.service {
            Service::UpToDate => "runs this node as a service, now and at boot",
            Service::Outdated => "writes a unit for this configuration, and prints how to start it",
            Service::Absent | Service::RootOnly | Service::Unrelated => "runs this node in the foreground",
        };
        let steps = format!("  {command}\n      {effect}");
        if self.service == Service::Absent {
            return format!("{steps}\n  {postroad} service install\n      sets it up as a systemd service instead");
        }
        steps
    }
}
