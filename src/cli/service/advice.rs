//! How messages tell the operator to start this host's node: by its unit if there is one, else in the foreground.

use std::{
    env,
    path::{self, Path, PathBuf},
};

use nix::unistd::Uid;
use postroad_host::{config::Config, output::shell::quoted_path};

use super::installed::Installed;

/// It exists while systemd manages the host: see `sd_booted(3)`.
const BOOTED: &str = "/run/systemd/system";

/// What the operator has to put before a command that needs root.
pub(super) fn sudo() -> &'static str {
    if Uid::effective().is_root() && env::var_os("SUDO_USER").is_some() { "sudo " } else { "" }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Service {
    /// The unit runs this node as it is configured.
    Fits,
    /// The unit has to be written again for this configuration.
    Outdated,
    /// There is no unit yet, and this user could install one.
    Absent,
    /// There is a unit, whose node only root's commands reach.
    Roots,
    /// The host has no systemd, or this node is another one than the unit's.
    Unrelated,
}

/// Commands for the node that a command line is about.
#[derive(Debug)]
pub(crate) struct Advice {
    service: Service,
    flags: String,
    /// Without `sudo`, a command would look for another node than the service.
    sudo: &'static str,
}

impl Advice {
    /// `file` and `data` are the values of `--config` and `--data`. Call this while the process has its own user.
    pub(crate) fn new(file: Option<&PathBuf>, data: Option<&PathBuf>, config: &Config) -> Self {
        let flag = |(flag, path): (&str, Option<&PathBuf>)| Some(format!(" {flag} {}", quoted_path(path?)));
        let flags: String = [("--config", file), ("--data", data)].into_iter().filter_map(flag).collect();
        let file = file.and_then(|file| path::absolute(file).ok());
        let service = match (Installed::node(), Uid::effective().is_root()) {
            _ if !Path::new(BOOTED).exists() => Service::Unrelated,
            (None, true) => Service::Absent,
            (Some(unit), true) if unit.fits(file.as_deref(), config) => Service::Fits,
            (Some(_), true) if flags.is_empty() => Service::Outdated,
            (Some(_), false) if flags.is_empty() => Service::Roots,
            _ => Service::Unrelated,
        };
        let sudo = if matches!(service, Service::Fits | Service::Outdated) { sudo() } else { "" };
        Self { service, flags, sudo }
    }

    /// The program with the flags that lead to this node.
    pub(crate) fn postroad(&self) -> String {
        format!("{}postroad{}", self.sudo, self.flags)
    }

    /// The command that starts the node as a service, or that prints how, if the host has a unit for it.
    pub(crate) fn start_service(&self) -> Option<String> {
        match self.service {
            Service::Fits => Some(format!("{}systemctl enable --now postroad", self.sudo)),
            Service::Outdated => Some(format!("{} service install", self.postroad())),
            Service::Absent | Service::Roots | Service::Unrelated => None,
        }
    }

    /// What follows "Start it:" when the node does not answer.
    pub(crate) fn start(&self) -> String {
        let command = self.start_service().unwrap_or_else(|| format!("{} node", self.postroad()));
        if self.service == Service::Roots {
            return format!("{command}. To reach this host's service instead, run the command with sudo");
        }
        command
    }

    /// What to do on a machine that has neither a node nor a context.
    pub(crate) fn first_steps(&self) -> String {
        let steps = "To create a cluster on your servers: postroad setup CLUSTER root@HOST. To use one that exists: \
                     postroad context add NAME root@HOST";
        if self.service == Service::Roots {
            return format!("To reach this host's service, run the command with sudo. {steps}");
        }
        steps.to_owned()
    }

    /// The next step of a control node that is alone. The status knows which hosts are left, and advises by that.
    pub(crate) fn more_controls(&self) -> String {
        format!("  {} status\n      says how to get back to three control nodes", self.postroad())
    }

    /// The first entries of a list of next steps.
    pub(crate) fn start_steps(&self) -> String {
        let postroad = self.postroad();
        let command = self.start_service().unwrap_or_else(|| format!("{postroad} node"));
        let effect = match self.service {
            Service::Fits => "runs this node as a service, now and at boot",
            Service::Outdated => "writes a unit for this configuration, and prints how to start it",
            Service::Absent | Service::Roots | Service::Unrelated => "runs this node in the foreground",
        };
        let steps = format!("  {command}\n      {effect}");
        if self.service == Service::Absent {
            return format!("{steps}\n  {postroad} service install\n      sets it up as a systemd service instead");
        }
        steps
    }
}
