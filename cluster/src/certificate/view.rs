//! What a node gets for the host names that it serves with TLS, and what it reports of them.

use std::collections::BTreeMap;

use postroad_core::{codec::Message, collect::Collect, level::Level};
use serde::{Deserialize, Serialize};

use super::record::{CertificateRecords, Challenge, Order, Validity};
use crate::{id::Version, sealed::Sealed};

/// Where an authority asks for the answer to a challenge (RFC 8555, 8.3).
pub const CHALLENGE_PATH: &str = "/.well-known/acme-challenge/";

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct CertificateView {
    /// The hosts of the node's `https://` addresses, each with the key and the chain that the cluster has for it.
    pub hosts: BTreeMap<String, Option<Sealed>>,
    /// The order under way, once it has a challenge for one of those hosts.
    pub order: Option<Box<Order>>,
}

impl Message for CertificateView {
    const NAME: &'static str = "view of certificates";
    const SINCE: Level = Level(2);
}

impl CertificateView {
    pub(super) fn of(records: &CertificateRecords, hosts: impl Iterator<Item = String>) -> Self {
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

    /// The answer to a request for this path of this host, if that is the challenge under way.
    #[must_use]
    pub fn answer(&self, host: &str, path: &str) -> Option<String> {
        let order = self.order.as_ref().filter(|order| order.host.eq_ignore_ascii_case(host))?;
        let Challenge { token, thumbprint } = order.challenge.as_ref()?;
        (path.strip_prefix(CHALLENGE_PATH)? == token).then(|| format!("{token}.{thumbprint}"))
    }
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct CertificateReport {
    /// What the node shows to the clients of each host in its view.
    pub hosts: BTreeMap<String, Shown>,
    /// Whether it is set up to accept HTTP without TLS, by which challenges come.
    pub accepts_plain: bool,
    /// The order whose challenge it answers.
    pub answers: Option<Version>,
    /// Why some of its certificate files cannot be used.
    pub unusable_files: Vec<String>,
}

impl Message for CertificateReport {
    const NAME: &'static str = "report of certificates";
    const SINCE: Level = Level(2);
}

/// The certificate that a node shows for one host name.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Shown {
    pub source: Source,
    /// Nothing without a certificate for the name.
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
    /// The word that people read.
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
