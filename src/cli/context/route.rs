//! Decides where a command sends its requests: to the local node, or over SSH to the hosts of a context.

use std::{env, fs, io::ErrorKind, os::unix::fs::FileTypeExt as _, path::Path};

use postroad_client::{Client, ssh::Target};
use postroad_cluster::{id::Name, printable::some};
use postroad_host::output::errors::Failure;

use crate::{
    boot,
    cli::contexts::{
        refresh::{Scope, refresh},
        saved::{self, SavedContext},
    },
};

/// The reserved context name for the local node.
pub(crate) const THIS_HOST: &str = "localhost";

/// The routing options from the command line and the environment, except `--node`.
#[derive(Clone, Debug, Default)]
pub(crate) struct RouteOptions {
    /// The value of `--context` or `POSTROAD_CONTEXT`.
    pub(crate) context: Option<String>,
    /// Whether `--data` or `--config` is on the command line.
    pub(crate) has_local_flag: bool,
    /// The node that the command's own arguments select as its host.
    pub(crate) host: Option<String>,
}

#[derive(Debug)]
pub(crate) enum Route {
    Local,
    Ssh(Box<Hosts>),
}

/// The hosts of a context.
#[derive(Debug)]
pub(crate) struct Hosts {
    /// The `--context` value that selects these hosts. Empty if the command chose the hosts itself.
    pub(crate) context: String,
    /// `None` for a plain list of targets.
    pub(crate) saved: Option<SavedContext>,
    all: Vec<Target>,
    /// The host that the user selected, and the name that was used for it.
    pub(crate) named: Option<(String, Target)>,
    /// Contacts only the selected host, if there is one.
    pub(crate) client: Client,
}

impl Hosts {
    /// Looks up a target by node name, by its exact text, or by host name.
    fn find_target(&self, word: &str) -> Option<Target> {
        let mut hosts = self.saved.iter().flat_map(|saved| &saved.hosts);
        let by_node = hosts.find(|host| host.node.as_str() == word).map(|host| &host.target);
        let by_text = || self.all.iter().find(|target| target.as_str() == word);
        // Targets that differ only in their port are different hosts.
        let by_host = || {
            let mut same = self.all.iter().filter(|target| self.saved.is_none() && target.host() == word);
            same.next().filter(|_| same.next().is_none())
        };
        by_node.or_else(by_text).or_else(by_host).cloned()
    }

    /// Returns the valid values of `--node`.
    pub(crate) fn names(&self) -> Vec<String> {
        match &self.saved {
            Some(saved) => saved.hosts.iter().map(|host| host.node.to_string()).collect(),
            None => self.all.iter().map(Target::to_string).collect(),
        }
    }

    /// Returns the targets to try, in order.
    pub(crate) fn targets(&self) -> Vec<Target> {
        self.named.as_ref().map_or_else(|| self.all.clone(), |(_, target)| vec![target.clone()])
    }

    /// Updates the saved context after a command, if that needs no further login. Returns notes about the changes.
    pub(crate) fn refresh(&self) -> Vec<String> {
        // Read the context again, because the command may have changed it.
        let saved = self.saved.as_ref().and_then(|saved| SavedContext::read(&saved.name).ok()?);
        let saved = saved.filter(|_| self.client.is_connected_to_leader());
        saved.map_or_default(|saved| refresh(&saved, &self.client, Scope::Routine).notes)
    }

    fn new(context: &str, saved: Option<SavedContext>, all: Vec<Target>) -> Self {
        let client = Client::over_ssh(all.clone());
        if let Some(file) = saved.as_ref().and_then(SavedContext::last_host_file) {
            client.remember_in(file);
        }
        Self { context: context.to_owned(), saved, client, all, named: None }
    }

    /// Resolves the name of a saved context, or parses a list of targets.
    fn resolve(text: &str) -> Result<Self, Failure> {
        // Require punctuation, so that a mistyped context name is not treated as a host.
        if text.contains(['@', ',', '.', ':']) {
            let targets = text.split(',').map(|target| target.trim().parse()).collect::<Result<_, _>>()?;
            return Ok(Self::new(text, None, targets));
        }
        let saved = saved::named(text).map_err(|failure| match &*failure.code {
            "CONTEXT_UNKNOWN" => {
                let hint = failure.hint.clone().unwrap_or_default();
                failure.hint(format!("{hint}. If you meant an SSH alias, write ssh://ALIAS"))
            }
            _ => failure,
        })?;
        let targets = saved.targets();
        Ok(Self::new(text, Some(saved), targets))
    }

    fn only(self, word: &str) -> Result<Self, Failure> {
        let Some(target) = self.find_target(word) else {
            let message = format!("host {word:?} is not in the context, which contains {}", some(self.names()));
            let hint = self.saved.map_or_else(
                || "Choose one of these hosts, or add its target to --context".to_owned(),
                |saved| format!("Choose one of these hosts, or add it: postroad context add {} TARGET", saved.name),
            );
            return Err(Failure::not_found("HOST_NOT_IN_CONTEXT", message).hint(hint));
        };
        Ok(Self { client: Client::over_ssh(vec![target.clone()]), named: Some((word.to_owned(), target)), ..self })
    }
}

impl Route {
    /// Resolves the route. `node` is the value of `--node`.
    pub(super) fn find(route_options: &RouteOptions, node: Option<&Path>) -> Result<Self, Failure> {
        let word = node.map(|node| node.to_string_lossy().into_owned());
        let hosts = match route_options.context.as_deref().map(str::trim) {
            Some(THIS_HOST) => return Ok(Self::Local),
            Some(context) if route_options.has_local_flag => {
                let message =
                    format!("--data and --config refer to a node on this host, but the context is {context:?}");
                return Err(Failure::usage(message).hint("Omit the flag, or add --context localhost"));
            }
            Some(context) => Hosts::resolve(context)?,
            None => {
                let is_socket = node.is_some_and(|node| !is_name(node));
                if route_options.has_local_flag
                    || is_socket
                    || saved::names()?.is_empty()
                    || node.is_none() && has_own_node()
                {
                    return Ok(Self::Local);
                }
                Hosts::resolve(saved::chosen()?.as_str())?
            }
        };
        Ok(Self::Ssh(Box::new(match word.as_ref().or(route_options.host.as_ref()) {
            Some(word) => hosts.only(word)?,
            None => hosts,
        })))
    }

    pub(super) fn via_hosts(targets: Vec<Target>) -> Self {
        Self::Ssh(Box::new(Hosts::new("", None, targets)))
    }

    pub(crate) fn hosts(&self) -> Option<&Hosts> {
        match self {
            Self::Local => None,
            Self::Ssh(hosts) => Some(hosts),
        }
    }
}

/// Returns whether a `--node` value is a node name rather than a socket path.
pub(crate) fn is_name(node: &Path) -> bool {
    let is_socket = fs::metadata(node).is_ok_and(|found| found.file_type().is_socket());
    !is_socket && node.to_str().is_some_and(|word| word.parse::<Name>().is_ok())
}

/// Returns whether this user has a local node, even a stopped one, or environment variables that point to one.
pub(crate) fn has_own_node() -> bool {
    let variables = ["POSTROAD_CONFIG", "POSTROAD_NODE_DATA", "POSTROAD_API_SOCKET"];
    if variables.into_iter().any(|name| env::var_os(name).is_some_and(|value| !value.is_empty())) {
        return true;
    }
    match boot::locate_node(None, None) {
        Ok(config) => {
            let has_data = match fs::read_dir(&config.node.data) {
                Ok(mut entries) => entries.next().is_some(),
                Err(error) => error.kind() != ErrorKind::NotFound,
            };
            has_data || config.api.socket.exists()
        }
        // An invalid configuration counts as a local node, so that the command reports the error.
        Err(failure) => failure.code != "NO_DATA_DIRECTORY",
    }
}
