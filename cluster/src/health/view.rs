//! The health data in a node's snapshot (its probe targets and the routes), and the probe results that the node
//! reports.

use core::net::IpAddr;
use std::collections::BTreeMap;

use postroad_core::{
    codec::{Message, Since},
    collect::Collect,
    level::Level,
    time::WallTime,
};
use serde::{Deserialize, Serialize};

use super::{
    ingress::{self, IngressReport, IngressView},
    limits::PROBE_ERROR_BYTES_MAX,
    route::{RouteServer, routes},
    sample::Sampler,
    server::{HealthRecords, ProbeSpec, Protocol, ServerRecord, ServerSpec},
};
pub use crate::deprecated::in_health_view::*;
use crate::{
    address::host_and_port,
    capability::ClusterInfo,
    id::{Name, NodeId, Version},
    printable::cleaned,
    setting::HEALTH_PROBE_SECONDS,
};

/// The health data in a node's snapshot.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct HealthView {
    /// Seconds between two probes of a server.
    pub period_seconds: u64,
    /// The servers that the node probes.
    pub targets: BTreeMap<Name, Target>,
    /// The servers that clients get on each route.
    pub routes: BTreeMap<Name, Vec<RouteServer>>,
    #[doc(hidden)]
    #[serde(default, with = "Since::<4>")]
    pub ingress: IngressView,
}

impl Message for HealthView {
    const NAME: &'static str = "view of servers";
}

/// A server that a node probes.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Target {
    /// The version of its specification.
    pub changed: Version,
    /// `host:port`.
    pub address: String,
    /// How to probe the server.
    #[serde(rename = "knock")]
    pub probe: ProbeSpec,
    /// Whether the node checks its own service, whose state it reports.
    pub is_own: bool,
    /// The client-facing `host:port`, if the node's own service is behind a listener on a different port (MH-1).
    #[serde(default, with = "Since::<3>")]
    pub front: Option<String>,
}

/// A node's report on the servers that it probes.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct HealthReport {
    /// Identifies the node's current start. Probe counts restart with each start.
    pub run: u64,
    /// Whether its probes recently started late.
    pub is_late: bool,
    /// Its probes of each server.
    #[serde(rename = "knocks")]
    pub probes: BTreeMap<Name, ProbeReport>,
    /// The host's load and memory at the last check of one of the node's own services.
    #[serde(default, with = "Since::<3>")]
    pub host: Option<HostFigures>,
    #[doc(hidden)]
    #[serde(default, with = "Since::<4>")]
    pub ingress: IngressReport,
}

/// The load and memory of a server's host. These figures are only displayed, and affect no decision.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct HostFigures {
    /// The five-minute load average as a percentage of the CPU count. It exceeds 100 when processes are waiting.
    pub load_percent: u32,
    pub memory_free_bytes: u64,
    pub memory_bytes: u64,
}

impl Message for HealthReport {
    const NAME: &'static str = "report of servers";
}

/// A node's probes of one server.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ProbeReport {
    /// The version of the server's specification.
    pub changed: Version,
    /// The number of probes since the node started.
    pub count: u64,
    /// A bitmask of the recent probes that failed. The lowest bit is the newest probe.
    pub failed: u16,
    /// The result of the last probe.
    pub last: Result<ProbeFigures, ProbeError>,
    /// Whether the node's own service is up. It is `None` until the service was first seen up.
    #[serde(rename = "is_well")]
    pub is_healthy: Option<bool>,
    /// The `failed` bitmask of each address, if the server has several (MH-28).
    #[serde(default, with = "Since::<3>")]
    pub addresses: BTreeMap<IpAddr, u16>,
}

/// The measurements of a successful probe.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ProbeFigures {
    /// How long it took, in milliseconds.
    pub took_ms: u32,
    /// The median duration of the node's probes of this server.
    pub usual_ms: u32,
    /// When the server's certificate expires.
    pub certificate_ends: Option<WallTime>,
}

/// Why a probe failed.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ProbeError {
    /// The step that failed.
    pub step: ProbeStep,
    /// A human-readable description of at most [`super::limits::PROBE_ERROR_BYTES_MAX`] bytes.
    pub detail: String,
}

impl ProbeError {
    // Reports up to format level 3 carry the cause only in `detail`, so the strings that are matched here are part of
    // the format.
    #[doc(hidden)]
    pub const CONNECTION_REFUSED: &'static str = "connection refused";
    /// The prefix of an HTTP status code in `detail`.
    #[doc(hidden)]
    pub const STATUS: &'static str = "status ";

    /// Whether nothing listens at the server's address.
    #[doc(hidden)]
    #[must_use]
    pub fn is_connection_refused(&self) -> bool {
        self.detail.contains(Self::CONNECTION_REFUSED)
    }

    /// Whether the server sent an HTTP response that was not the expected one.
    #[doc(hidden)]
    #[must_use]
    pub fn has_http_status(&self) -> bool {
        self.detail.contains(Self::STATUS)
    }

    /// Whether the server's certificate was rejected. The matched word may also come from the TLS library.
    #[doc(hidden)]
    #[must_use]
    pub fn is_about_certificate(&self) -> bool {
        self.detail.contains("certificate")
    }

    /// Sanitizes the text so that it is safe to display and send, because some errors quote the server.
    #[must_use]
    pub fn cleaned(self) -> Self {
        Self { detail: cleaned(&self.detail, PROBE_ERROR_BYTES_MAX), ..self }
    }
}

/// The steps of a probe, in order.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum ProbeStep {
    /// Resolving the address's name.
    Name,
    /// Connecting.
    Connect,
    /// The TLS or QUIC handshake.
    Handshake,
    /// The service's response.
    Answer,
}

impl ProbeStep {
    pub const ALL: [Self; 4] = [Self::Name, Self::Connect, Self::Handshake, Self::Answer];

    /// Returns the display name.
    #[must_use]
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Name => "name",
            Self::Connect => "connect",
            Self::Handshake => "handshake",
            Self::Answer => "answer",
        }
    }
}

pub(super) fn view(records: &HealthRecords, node: NodeId, cluster: &dyn ClusterInfo) -> HealthView {
    let ingress = ingress::view(&records.ingress, node, cluster);
    if records.servers.is_empty() {
        return HealthView { ingress, ..HealthView::default() };
    }
    let domains = cluster.domains();
    let sampler = Sampler::new(&domains);
    let is_checker = records.servers.values().any(|record| record.spec.checker && record.spec.node == Some(node));
    let target = |(name, record): (&Name, &ServerRecord)| {
        let spec = &record.spec;
        let is_own = spec.node == Some(node);
        let address = if is_own { spec.local.clone() } else { spec.address.clone() };
        let probes = is_own || is_checker || sampler.is_prober(node, name, spec.node);
        let probe = if is_own { own_probe(spec) } else { spec.probe.clone() };
        let front = if is_own && cluster.check_level(Level(3)).is_ok() { public_address(spec) } else { None };
        Some((
            name.clone(),
            Target { changed: record.changed, address: address.filter(|_| probes)?, probe, is_own, front },
        ))
    };
    HealthView {
        period_seconds: cluster.setting(&HEALTH_PROBE_SECONDS),
        targets: records.servers.iter().filter_map(target).collect_map(),
        routes: routes(records),
        ingress,
    }
}

/// Returns the client-facing address if it needs a separate probe. It does not if the local check uses the same port,
/// which covers the listener too, or if the server is a relay, which is its own listener.
fn public_address(spec: &ServerSpec) -> Option<String> {
    let address = spec.address.as_ref()?;
    let local = spec.local.as_ref()?;
    let has_different_port = address.rsplit(':').next() != local.rsplit(':').next();
    (has_different_port && spec.probe.protocol != Protocol::Relay).then(|| address.clone())
}

/// Returns the probe for a node's own service. It connects to the local address but uses the client-facing name, which
/// the certificate was issued for.
fn own_probe(spec: &ServerSpec) -> ProbeSpec {
    let address = spec.address.as_deref().and_then(|address| host_and_port("the address", address).ok());
    let host = address.map(|(host, _)| host);
    ProbeSpec { name: spec.probe.name.clone().or(host), ..spec.probe.clone() }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn recognises_released_wording_in_probe_errors() {
        for (detail, expected) in [
            ("connection refused", [true, false, false]),
            ("status 503 instead of 200", [false, true, false]),
            ("its certificate has expired", [false, false, true]),
            ("no answer in time", [false, false, false]),
        ] {
            let error = ProbeError { step: ProbeStep::Answer, detail: detail.to_owned() };
            let found = [error.is_connection_refused(), error.has_http_status(), error.is_about_certificate()];
            assert_eq!(found, expected, "{detail}");
        }
    }

    #[test]
    fn a_node_checks_its_own_service_under_the_name_that_clients_use() {
        for (address, name, expected) in [
            (Some("web.example.com:443"), None, Some("web.example.com")),
            (Some("192.0.2.7:443"), Some("web.example.com"), Some("web.example.com")),
            (None, None, None),
        ] {
            let probe = ProbeSpec { name: name.map(str::to_owned), ..ProbeSpec::default() };
            let spec = ServerSpec { address: address.map(str::to_owned), probe, ..ServerSpec::default() };
            assert_eq!(own_probe(&spec).name.as_deref(), expected, "{address:?} {name:?}");
        }
    }
}
