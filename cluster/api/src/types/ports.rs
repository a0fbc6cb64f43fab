//! Names the ports that the services of a Compose project publish, such as `db:5432` or `turn:50000-50100/udp`.

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt,
    net::IpAddr,
};

use postroad_cluster::workload::container::{is_engine_name, port_access::PortAccess};
use postroad_core::collect::Collect as _;
use serde_json::Value;

const PROTOCOLS: [&str; 3] = ["tcp", "udp", "sctp"];

/// One or more consecutive host ports of a service. If the engine chooses the host port, the container's port is used.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct PortRange {
    service: String,
    protocol: &'static str,
    first: u16,
    last: u16,
}

impl PortRange {
    /// Parses `SERVICE:PORT`, where the port may be a range and may end in a protocol.
    #[must_use]
    pub fn parse(text: &str) -> Option<Self> {
        let (service, ports) = text.split_once(':').filter(|(service, _)| is_engine_name(service))?;
        let (numbers, protocol) = ports.split_once('/').unwrap_or((ports, "tcp"));
        let protocol = PROTOCOLS.into_iter().find(|known| *known == protocol)?;
        let (first, last) = parse_numbers(numbers)?;
        Some(Self { service: service.to_owned(), protocol, first, last })
    }

    /// Names an item of a service's `ports`, in Compose's canonical form. An item that cannot be read gets the range of
    /// all ports, so that it is never published unnoticed.
    #[must_use]
    pub fn of(service: &str, port: &Value) -> Self {
        let numbers = |key: &str| match &port[key] {
            Value::String(text) => parse_numbers(text),
            other => parse_numbers(&other.to_string()),
        };
        let (first, last) = numbers("published").or_else(|| numbers("target")).unwrap_or((1, u16::MAX));
        let written = port["protocol"].as_str().unwrap_or_default();
        let protocol = PROTOCOLS.into_iter().find(|known| known.eq_ignore_ascii_case(written)).unwrap_or("tcp");
        Self { service: service.to_owned(), protocol, first, last }
    }

    #[must_use]
    pub fn service(&self) -> &str {
        &self.service
    }

    /// Looks up the answer for these ports. The narrowest range takes precedence, and then `local`.
    #[must_use]
    pub fn access(&self, answers: &BTreeMap<String, PortAccess>) -> Option<PortAccess> {
        let ranges = answers.iter().filter_map(|(name, access)| Some((Self::parse(name)?, *access)));
        let matching = ranges.filter(|(range, _)| range.contains(self));
        matching.map(|(range, access)| (range.last - range.first, access)).min().map(|(_, access)| access)
    }

    #[must_use]
    pub fn contains(&self, other: &Self) -> bool {
        self.is_comparable(other) && self.first <= other.first && other.last <= self.last
    }

    fn is_comparable(&self, other: &Self) -> bool {
        self.service == other.service && self.protocol == other.protocol
    }

    /// Joins consecutive ports, because Compose expands a range into single ports.
    #[must_use]
    pub fn join(ports: BTreeSet<Self>) -> Vec<Self> {
        let mut joined: Vec<Self> = Vec::new();
        for port in ports {
            match joined.last_mut() {
                Some(range) if range.is_comparable(&port) && port.first - 1 <= range.last => {
                    range.last = range.last.max(port.last);
                }
                _ => joined.push(port),
            }
        }
        joined
    }
}

impl fmt::Display for PortRange {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}:{}", self.service, self.first)?;
        if self.last != self.first {
            write!(f, "-{}", self.last)?;
        }
        if self.protocol != "tcp" {
            write!(f, "/{}", self.protocol)?;
        }
        Ok(())
    }
}

fn parse_numbers(text: &str) -> Option<(u16, u16)> {
    let (first, last) = text.split_once('-').unwrap_or((text, text));
    let first: u16 = first.parse().ok()?;
    let last: u16 = last.parse().ok()?;
    (0 < first && first <= last).then_some((first, last))
}

/// Whether an item of a service's `ports` specifies the host address to bind.
#[must_use]
pub fn has_address(port: &Value) -> bool {
    port["host_ip"].as_str().is_some_and(|address| !address.is_empty())
}

/// The ports that a project's services publish without an address.
#[must_use]
pub fn without_address(services: &Value) -> BTreeSet<PortRange> {
    select(services, |port| !has_address(port))
}

/// The ports that a project's services publish on all addresses of the host.
#[must_use]
pub fn on_all_addresses(services: &Value) -> BTreeSet<PortRange> {
    let is_unspecified = |text: &str| text.parse::<IpAddr>().is_ok_and(|address| address.is_unspecified());
    select(services, |port| !has_address(port) || port["host_ip"].as_str().is_some_and(is_unspecified))
}

/// The engine ignores the `ports` of a service on the host's network.
fn select(services: &Value, is_selected: impl Fn(&Value) -> bool) -> BTreeSet<PortRange> {
    let services = services.as_object().into_iter().flatten().filter(|(_, service)| service["network_mode"] != "host");
    let ports = services
        .flat_map(|(name, service)| service["ports"].as_array().into_iter().flatten().map(move |port| (name, port)));
    ports.filter(|(_, port)| is_selected(port)).map(|(name, port)| PortRange::of(name, port)).collect_set()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn names_round_trip_and_malformed_names_are_rejected() {
        for text in ["db:5432", "vpn:51820/udp", "turn:1-65535/udp"] {
            assert_eq!(PortRange::parse(text).unwrap().to_string(), text);
        }
        assert_eq!(PortRange::parse("db:5432/tcp"), PortRange::parse("db:5432"));
        for text in ["5432", ":5432", "db:", "db:0", "db:70000", "db:9-8", "db:80:80", "db:80/icmp", "a b:80"] {
            assert_eq!(PortRange::parse(text), None, "{text}");
        }
    }

    #[test]
    fn lists_ports_by_their_address_and_joins_consecutive_ones() {
        let services = json!({
            "db": { "ports": [
                { "published": "5432", "target": 5432 },
                { "published": "5433", "target": 5432, "host_ip": "127.0.0.1" },
                { "published": "5440", "target": 5432, "host_ip": "0.0.0.0" },
            ] },
            "host": { "network_mode": "host", "ports": [{ "published": "22", "target": 22 }] },
            "turn": { "ports": [
                { "published": "7000", "target": 7000, "protocol": "udp" },
                { "published": 7001, "target": 7001, "protocol": "udp" },
                { "published": "7002-7005", "target": 80 },
                { "target": 9000 },
            ] },
        });
        let names = |ports| PortRange::join(ports).iter().map(ToString::to_string).collect::<Vec<_>>().join(" ");
        assert_eq!(names(without_address(&services)), "db:5432 turn:7002-7005 turn:9000 turn:7000-7001/udp");
        assert!(names(on_all_addresses(&services)).starts_with("db:5432 db:5440 turn:"));
    }
}
