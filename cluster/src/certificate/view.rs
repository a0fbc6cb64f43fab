//! The certificates and ACME challenge in a node's snapshot, and the node's report on the certificates that it serves.

use std::collections::BTreeMap;

use postroad_core::{codec::Message, collect::Collect, level::Level};
use serde::{Deserialize, Serialize};

use super::record::{CertificateRecords, Challenge, Order, Validity};
use crate::{id::Version, sealed::Sealed};

/// The path prefix at which a CA requests the challenge response (RFC 8555, 8.3).
pub const CHALLENGE_PATH: &str = "/.well-known/acme-challenge/";

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct CertificateView {
    /// The hosts of the node's `https://` addresses, each with the key and the chain that the cluster has for it.
    pub hosts: BTreeMap<String, Option<Sealed>>,
    /// The order in progress, once it has a challenge for one of those hosts.
    pub order: Option<Box<Order>>,
}

impl Message for CertificateView {
    const NAME: &'static str = "view of certificates";
    const SINCE: Level = Level(2);
}

impl CertificateView {
    pub(super) fn from_records(records: &CertificateRecords, hosts: impl Iterator<Item = String>) -> Self {
        let with_certificate = |host: String| {
            let issued = records.hosts.get(&host).and_then(|record| record.issued.as_ref());
            (host, issued.map(|issued| issued.sealed.clone()))
        };
        let hosts: BTreeMap<_, _> = hosts.map(with_certificate).collect_map();
        let order = records.order.clone().filter(|order| order.challenge.is_some() && hosts.contains_key(&order.host));
        Self { hosts, order }
    }

    /// The certificates with their keys.
    pub fn sealed(&self) -> impl Iterator<Item = &Sealed> {
        self.hosts.values().flatten()
    }

    /// Returns the challenge response if this host and path match the current challenge.
    #[must_use]
    pub fn answer(&self, host: &str, path: &str) -> Option<String> {
        let order = self.order.as_ref().filter(|order| order.host.eq_ignore_ascii_case(host))?;
        let Challenge { token, thumbprint } = order.challenge.as_ref()?;
        (path.strip_prefix(CHALLENGE_PATH)? == token).then(|| format!("{token}.{thumbprint}"))
    }
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct CertificateReport {
    /// The certificate that the node serves for each host in its view.
    pub hosts: BTreeMap<String, Shown>,
    /// Whether the node accepts plain HTTP, over which challenges arrive.
    pub accepts_plain: bool,
    /// The order whose challenge the node is ready to answer.
    pub answers: Option<Version>,
    /// Why some of its certificate files cannot be used.
    pub unusable_files: Vec<String>,
}

impl Message for CertificateReport {
    const NAME: &'static str = "report of certificates";
    const SINCE: Level = Level(2);
}

/// The certificate that a node serves for one host name.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Shown {
    pub source: Source,
    /// `None` if there is no certificate for the name.
    pub validity: Option<Validity>,
}

/// Where a node's certificate for a name comes from.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Source {
    /// A file on its host.
    File,
    /// The cluster has ordered it.
    Acme,
    /// The node accepts no TLS, and trusts a proxy that does.
    Proxy,
    /// The node accepts TLS, and has no certificate for the name.
    Missing,
    /// The node accepts no TLS, and trusts no proxy.
    NoListener,
}

impl Source {
    /// Returns the display name.
    #[must_use]
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::File => "file",
            Self::Acme => "ACME",
            Self::Proxy => "proxy",
            Self::Missing => "none",
            Self::NoListener => "no TLS port",
        }
    }
}
