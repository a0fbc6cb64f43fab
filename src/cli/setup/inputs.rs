//! The inputs to a plan: what the operator requested, and what is known about the hosts and the cluster.

use std::{
    net::{IpAddr, Ipv6Addr, ToSocketAddrs as _},
    path::Path,
};

use postroad_client::ssh::Target;
use postroad_cluster::id::{Name, NameError, NodeId, Role};
use postroad_host::{input, output::errors::Failure};
use postroad_services::release::signature::TrustedKeys;

use super::{facts::Facts, program::Program};
use crate::cli::{BadValue, service::inspect::Membership};

#[derive(Clone, Debug)]
pub(super) struct DesiredCluster {
    pub(super) cluster: Name,
    pub(super) program: Program,
    /// Each entry pairs a host, as the operator wrote it, with its value.
    pub(super) sites: Vec<(String, Name)>,
    pub(super) names: Vec<(String, Name)>,
    pub(super) addresses: Vec<(String, String)>,
    /// Whether the name of a host, or an advertised name, resolves only to IPv6 addresses on this machine.
    pub(super) has_ipv6_name: bool,
    /// The nodes that the hosts on the command line replace.
    pub(super) replaces: Vec<Name>,
    pub(super) release_key: Option<String>,
    pub(super) installs_docker: bool,
    pub(super) installs_restic: bool,
}

/// A host with the facts that `look.sh` collected from it.
#[derive(Clone, Debug)]
pub(super) struct InspectedHost {
    pub(super) target: Target,
    /// The address that SSH connects to.
    pub(super) dialled: String,
    /// Whether the host was given on the command line. Other hosts come from the context, and only probe ports or get
    /// promoted to voters.
    pub(super) is_named: bool,
    pub(super) facts: Facts,
}

/// The nodes that are already in the cluster.
#[derive(Clone, Debug, Default)]
pub(super) struct Roster {
    pub(super) fingerprint: String,
    pub(super) nodes: Vec<EnrolledNode>,
}

#[derive(Clone, Debug)]
pub(super) struct EnrolledNode {
    /// Known only if a control node reported it. It changes when the node's host is declared off or replaced.
    pub(super) id: Option<NodeId>,
    pub(super) name: String,
    pub(super) role: Role,
    pub(super) address: Option<String>,
    pub(super) site: Option<Name>,
    /// Its `domain.host`.
    pub(super) machine: Option<Name>,
    pub(super) is_alive: bool,
    /// Whether it both votes and signs.
    pub(super) is_promoted: bool,
}

impl Roster {
    pub(super) fn node(&self, name: &Name) -> Option<&EnrolledNode> {
        self.nodes.iter().find(|node| node.name == name.as_str())
    }
}

impl EnrolledNode {
    /// Whether the cluster has revoked this host's identity, and kept the node's name for another host.
    pub(super) fn has_revoked(&self, member: &Membership) -> bool {
        self.id.is_some_and(|id| id != member.id)
    }
}

impl InspectedHost {
    /// Whether the host claims to be this node of the cluster.
    pub(super) fn is_host_of(&self, roster: &Roster, node: &str) -> bool {
        let Ok(Some(member)) = self.facts.membership() else { return false };
        member.fingerprint == roster.fingerprint && member.name.as_str() == node
    }

    /// Whether the node's unit overrides the default configuration file or data directory.
    pub(super) fn has_custom_paths(&self) -> bool {
        self.facts.text("unit").replace(&format!(" --config {} ", super::configuration::PATH), " ").contains(" --")
    }

    /// Returns the host's membership, if it belongs to a cluster with this name.
    pub(super) fn membership_in(&self, cluster: &Name) -> Option<Membership> {
        self.facts.membership().ok()?.filter(|member| member.cluster == *cluster)
    }
}

pub(super) fn highest(roles: &[Role]) -> Role {
    [Role::Control, Role::Relay].into_iter().find(|role| roles.contains(role)).unwrap_or(Role::Node)
}

/// Why the value of `--site`, `--name` or `--advertise` is invalid.
#[derive(Debug, thiserror::Error)]
pub(super) enum AssignmentError {
    #[error("expected {syntax}")]
    MissingEquals { syntax: &'static str },
    #[error(transparent)]
    InvalidName(#[from] NameError),
    #[error("{0}")]
    InvalidAddress(BadValue),
}

/// Parses `NAME=HOST,HOST`.
pub(super) fn site(text: &str) -> Result<Site, AssignmentError> {
    let (name, hosts) = text.split_once('=').ok_or(AssignmentError::MissingEquals { syntax: "NAME=HOST,HOST" })?;
    let name: Name = name.trim().parse()?;
    Ok(Site(hosts.split(',').map(|host| (host.trim().to_owned(), name.clone())).collect()))
}

/// The hosts of a site, each paired with the site's name.
#[derive(Clone, Debug)]
pub(super) struct Site(pub(super) Vec<(String, Name)>);

/// Parses `HOST=NAME`.
pub(super) fn name(text: &str) -> Result<(String, Name), AssignmentError> {
    let (host, name) = text.split_once('=').ok_or(AssignmentError::MissingEquals { syntax: "HOST=NAME" })?;
    Ok((host.to_owned(), name.parse()?))
}

/// Parses `HOST=ADDRESS[:PORT]`.
pub(super) fn address(text: &str) -> Result<(String, String), AssignmentError> {
    let (host, address) =
        text.split_once('=').ok_or(AssignmentError::MissingEquals { syntax: "HOST=ADDRESS or HOST=ADDRESS:PORT" })?;
    crate::cli::host_port(&with_port(address, 1)).map_err(AssignmentError::InvalidAddress)?;
    Ok((host.to_owned(), address.to_owned()))
}

/// Appends the port to an address that does not have one.
pub(super) fn with_port(address: &str, port: u16) -> String {
    match address.trim_matches(['[', ']']).parse::<Ipv6Addr>() {
        Ok(address) => format!("[{address}]:{port}"),
        Err(_) if address.contains(':') => address.to_owned(),
        Err(_) => format!("{address}:{port}"),
    }
}

/// Whether `address` is a host name, with or without a port, that resolves only to IPv6 addresses.
pub(super) fn is_ipv6_name(address: &str) -> bool {
    let address = with_port(address, 1);
    if split(&address).is_none_or(|(host, _)| host.trim_matches(['[', ']']).parse::<IpAddr>().is_ok()) {
        return false;
    }
    let found = address.to_socket_addrs().into_iter().flatten().map(|found| found.ip().to_canonical());
    let found: Vec<IpAddr> = found.filter(|ip| !ip.is_loopback()).collect();
    !found.is_empty() && found.iter().all(IpAddr::is_ipv6)
}

/// Splits an address into its host and port.
pub(super) fn split(address: &str) -> Option<(&str, u16)> {
    let (host, port) = address.rsplit_once(':')?;
    Some((host, port.parse().ok()?))
}

/// Accepts a public key, or the path of a file that contains one.
pub(super) fn release_key(given: &str) -> Result<String, Failure> {
    let is_key = |text: &&str| TrustedKeys::parse(&[(*text).to_owned()]).is_ok();
    let file = input::expand_home(Path::new(given)).ok().and_then(|path| input::read_secret(&path).ok());
    let key = file.as_deref().unwrap_or(given).lines().map(str::trim).find(is_key);
    key.map(str::to_owned).ok_or_else(|| {
        Failure::usage("the release key must be a public key or a readable .pub file")
            .hint("To create a key pair: postroad update keygen release.key")
    })
}
