//! The records of health-checked servers in the cluster state: how clients reach each server, and the latest result of
//! the vote.

use core::{fmt, net::IpAddr};
use std::collections::{BTreeMap, BTreeSet};

use postroad_core::{
    codec::{Message, Since},
    time::WallTime,
    trace::TraceId,
};
use serde::{Deserialize, Serialize};

use super::{
    ingress::DnsNodes,
    limits::{HIDDEN_MAX, HIDDEN_WINDOW},
};
pub use crate::deprecated::in_health_server::*;
use crate::{
    failure_domain::FailureDomain,
    id::{Name, NodeId, Version},
    vote::Verdict,
};

/// All health-related records in the cluster state.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct HealthRecords {
    pub servers: BTreeMap<Name, ServerRecord>,
    /// The most recent verdict changes, oldest first (MH-25).
    pub events: Vec<VerdictEvent>,
    #[doc(hidden)]
    #[serde(default, with = "Since::<4>")]
    pub ingress: DnsNodes,
}

impl Message for HealthRecords {
    const NAME: &'static str = "records of servers";
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ServerRecord {
    pub spec: ServerSpec,
    /// When it was added.
    pub made: WallTime,
    /// The entry that last changed its specification.
    pub changed: Version,
    /// Why the server gets no new connections, if there is a verdict.
    pub verdict: Option<VerdictRecord>,
    /// Why other servers are preferred to this one, if they are (MH-14).
    pub mark: Option<Mark>,
    /// The times at which it was hidden within the last hour.
    pub hidden: Vec<WallTime>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ServerSpec {
    /// The node that runs on the server, if any. That node reports whether the service is up, and has its own failure
    /// domain.
    pub node: Option<NodeId>,
    /// The `host:port` that clients connect to. Without an address, the server is not probed and its node acts only as
    /// a checker.
    pub address: Option<String>,
    /// How to probe the server.
    #[serde(rename = "knock")]
    pub probe: ProbeSpec,
    /// The `host:port` at which its own node checks the service.
    pub local: Option<String>,
    /// The failure domain and zone of a server without a node.
    pub domain: FailureDomain,
    /// The routes that it serves.
    pub routes: BTreeSet<Name>,
    /// Whether its node is a checker, whose probes count more (MH-15).
    pub checker: bool,
}

/// How a probe connects and what response it expects.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ProbeSpec {
    pub protocol: Protocol,
    /// The name to expect in the certificate and to send as the HTTP `Host`. It defaults to the host of the address.
    pub name: Option<String>,
    /// The ALPN protocol to request in the handshake. For QUIC, it defaults to HTTP/3.
    pub alpn: Option<String>,
    /// The path that is requested over HTTP.
    pub path: Option<String>,
    /// The expected HTTP status. By default, any status below 400 is accepted.
    pub status: Option<u16>,
    /// Text that the HTTP response must contain.
    pub text: Option<String>,
}

/// A protocol that probers speak.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Protocol {
    /// A TCP connection.
    #[default]
    Tcp,
    /// TLS over TCP, with a valid certificate.
    Tls,
    /// QUIC, with a valid certificate.
    Quic,
    /// An HTTP request.
    Http,
    /// An HTTPS request.
    Https,
    /// A PostgreSQL server that responds.
    Postgres,
    /// A MariaDB or MySQL server that responds.
    Mysql,
    /// A relay of this cluster.
    Relay,
}

impl Protocol {
    pub const ALL: [Self; 8] =
        [Self::Tcp, Self::Tls, Self::Quic, Self::Http, Self::Https, Self::Postgres, Self::Mysql, Self::Relay];

    /// Returns the name used in commands and output.
    #[must_use]
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Tcp => "tcp",
            Self::Tls => "tls",
            Self::Quic => "quic",
            Self::Http => "http",
            Self::Https => "https",
            Self::Postgres => "postgres",
            Self::Mysql => "mysql",
            Self::Relay => "relay",
        }
    }
}

impl fmt::Display for Protocol {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.as_str())
    }
}

/// Why a server gets no new connections.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct VerdictRecord {
    pub verdict: Verdict,
    /// The groups whose probers reached this verdict: zones, or `None` for all probers together.
    pub accusers: Vec<Option<Name>>,
    pub since: WallTime,
    /// The votes, as a sentence.
    pub evidence: String,
}

/// The prefix of the evidence for a verdict that was derived from per-address verdicts. Records up to format level 3
/// have no field for this, so the exact text is part of the format.
pub(super) const NO_GOOD_ADDRESS: &str = "each of its addresses is bad";

impl VerdictRecord {
    /// Whether the verdict was derived from the verdicts on the server's addresses.
    #[doc(hidden)]
    #[must_use]
    pub fn is_by_address(&self) -> bool {
        self.evidence.starts_with(NO_GOOD_ADDRESS)
    }
}

/// Why others are preferred to a server.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Mark {
    pub since: WallTime,
    /// A sentence that says which probers cannot reach the server reliably.
    pub evidence: String,
    /// Whether several independent probers fail and none succeeds, although they are too few for a verdict (MH-27).
    #[serde(default, with = "Since::<2>")]
    pub unreached: bool,
    #[serde(default, with = "Since::<3>")]
    pub bad_addresses: BadAddresses,
}

/// The addresses of a server that DNS leaves out, each with its accusers as in [`VerdictRecord::accusers`] (MH-28).
pub type BadAddresses = BTreeMap<IpAddr, Vec<Option<Name>>>;

/// The evidence of a server's initial mark. Records up to format level 3 identify that mark only by this text, so it is
/// part of the format.
const NOT_REACHED_YET: &str = "no node has reached it yet";

impl Mark {
    /// The mark of a new server, whose address may be wrong. Other servers are preferred until a prober reaches it.
    #[must_use]
    pub fn new_server(since: WallTime) -> Self {
        Self { since, evidence: NOT_REACHED_YET.to_owned(), unreached: false, bad_addresses: BadAddresses::new() }
    }

    /// Whether the server has never been reached since it was added or its service was changed.
    #[must_use]
    pub fn is_of_new_server(&self) -> bool {
        self.evidence == NOT_REACHED_YET
    }
}

/// The result of the vote for one server.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Judged {
    /// The version of its specification that was judged.
    pub changed: Version,
    /// Why the server gets no new connections, with the groups that reached the verdict.
    pub verdict: Option<(Verdict, Vec<Option<Name>>)>,
    /// Whether others are preferred to it.
    pub marked: bool,
    /// See [`Mark::unreached`].
    #[serde(default, with = "Since::<2>")]
    pub unreached: bool,
    #[serde(default, with = "Since::<3>")]
    pub bad_addresses: BadAddresses,
    /// The votes, as a sentence.
    pub evidence: String,
}

/// A change of a verdict.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct VerdictEvent {
    pub at: WallTime,
    pub server: Name,
    /// The new verdict, or `None` if the server gets connections again.
    pub verdict: Option<Verdict>,
    /// The votes, as a sentence.
    pub evidence: String,
    /// The trace of the vote.
    #[doc(hidden)]
    #[serde(default, with = "Since::<5>")]
    pub trace: Option<TraceId>,
}

impl HealthRecords {
    /// The trace of the next vote that changes a verdict. It is derived from the previous change, so the leader and the
    /// rule that applies the vote get the same ID.
    #[doc(hidden)]
    #[must_use]
    pub fn next_vote_trace(&self) -> TraceId {
        match self.events.last() {
            Some(event) => TraceId::derived(event.server.as_str(), &[event.at.0, u64::from(event.verdict.is_some())]),
            None => TraceId::derived("first vote", &[]),
        }
    }
}

impl ServerRecord {
    #[must_use]
    pub fn is_unreached(&self) -> bool {
        self.mark.as_ref().is_some_and(|mark| mark.unreached)
    }

    /// How often the server was taken out of its routes in the last hour; 0 while it gets connections.
    #[must_use]
    pub fn times_hidden(&self, now: WallTime) -> usize {
        let recent_count = self.hidden.iter().filter(|at| now.since(**at) < HIDDEN_WINDOW).count();
        if self.verdict.is_some() { recent_count.clamp(1, HIDDEN_MAX) } else { 0 }
    }

    /// Returns the server's failure domain, which is its node's domain if it has a node.
    #[must_use]
    pub fn domain<'a>(&'a self, nodes: &BTreeMap<NodeId, &'a FailureDomain>) -> &'a FailureDomain {
        self.spec.node.and_then(|node| nodes.get(&node).copied()).unwrap_or(&self.spec.domain)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn recognises_released_wording_in_stored_evidence() {
        let since = WallTime(0);
        assert!(
            Mark { evidence: "no node has reached it yet".to_owned(), ..Mark::new_server(since) }.is_of_new_server()
        );
        let evidence = "each of its addresses is bad; 2 of 2 probers fail at one of them".to_owned();
        assert!(VerdictRecord { verdict: Verdict::Unreachable, accusers: Vec::new(), since, evidence }.is_by_address());
    }
}
