//! Finds the IP addresses for the DNS records of a node's ingress.
//!
//! The cluster knows one address per node. An ingress that listens on all addresses may also have one in the other
//! address family, which only its host knows.

use std::{
    collections::{BTreeMap, BTreeSet},
    net::{IpAddr, SocketAddr, ToSocketAddrs as _},
};

use postroad_api::types::hosts::{Host, HostPage};
use postroad_client::ssh::Target;
use postroad_cluster::{health::ingress::is_private, printable::printable};
use postroad_core::collect::Collect as _;
use serde_json::{Value, json};

use crate::cli::Context;

/// Prints the stable addresses of the interfaces with a default route, which excludes Docker and VPN interfaces.
const LIST_ADDRESSES: &str = "PATH=$PATH:/usr/sbin:/sbin; for family in -4 -6; do \
    for device in $(ip $family route show default | sed -n 's/.* dev \\([^ ]*\\).*/\\1/p'); do \
    ip -o $family address show dev $device scope global primary -deprecated -tentative | \
    sed -n 's/.* inet6* \\([^ /]*\\).*/@address \\1/p'; done; done";

/// The prefix of each address, because a login shell may print lines of its own.
const MARK: &str = "@address ";

/// A record that makes a name point at a node.
pub(in crate::cli) struct DnsRecord {
    pub(in crate::cli) name: String,
    pub(in crate::cli) node: String,
    /// `None` if the operator has to find out the node's public IPv4 address.
    pub(in crate::cli) ip: Option<IpAddr>,
    /// The record as it is displayed.
    pub(in crate::cli) line: String,
}

impl DnsRecord {
    pub(in crate::cli) fn to_json(&self) -> Value {
        json!({ "name": self.name, "type": self.ip.map_or("A", record_type), "value": self.ip, "node": self.node })
    }
}

const fn record_type(ip: IpAddr) -> &'static str {
    if ip.is_ipv4() { "A" } else { "AAAA" }
}

/// Returns the records for these pairs of a name and a node. `ask_host` returns the addresses of a node's host.
pub(in crate::cli) fn list(
    page: &HostPage,
    names: &BTreeSet<(&str, &str)>,
    ask_host: impl Fn(&str) -> Vec<IpAddr>,
) -> Vec<DnsRecord> {
    let mut records = Vec::new();
    let mut values_by_node: BTreeMap<&str, Values> = BTreeMap::new();
    for &(name, node) in names {
        let found =
            values_by_node.entry(node).or_insert_with(|| match page.hosts.iter().find(|host| host.node == node) {
                Some(host) => values(host, || ask_host(node)),
                None => Values { ips: BTreeSet::new(), is_ipv4_missing: true },
            });
        let mut add = |ip: Option<IpAddr>, line: String| {
            let line = printable(&line).into_owned();
            records.push(DnsRecord { name: name.to_owned(), node: node.to_owned(), ip, line });
        };
        if found.is_ipv4_missing {
            let caveat = if found.ips.is_empty() { "" } else { ", if it has an IPv4 address" };
            add(None, format!("  {name}  A  the public address of {node}{caveat}"));
        }
        for &ip in &found.ips {
            let note = if is_private(ip) {
                "; this address is private, so use the host's public address if it has one"
            } else {
                ""
            };
            add(Some(ip), format!("  {name}  {}  {ip}  ({node}{note})", record_type(ip)));
        }
    }
    records
}

/// The values of a node's DNS records.
pub(super) struct Values {
    pub(super) ips: BTreeSet<IpAddr>,
    /// Whether the operator has to look up the address for an A record.
    pub(super) is_ipv4_missing: bool,
}

/// Returns the addresses of a node's host, if that host is in the context and reachable.
pub(super) fn ask_host(context: &Context, node: &str) -> Vec<IpAddr> {
    let Ok(Some(saved)) = context.saved() else { return Vec::new() };
    let Some(host) = saved.hosts.iter().find(|host| host.node.as_str() == node) else { return Vec::new() };
    host_addresses(&host.target)
}

/// The addresses of a host, or none if it does not respond.
pub(in crate::cli) fn host_addresses(target: &Target) -> Vec<IpAddr> {
    let Ok(output) = target.consult(&["sh", "-c", LIST_ADDRESSES], &[]) else { return Vec::new() };
    let text = String::from_utf8_lossy(&output.stdout);
    text.lines().filter_map(|line| line.split_once(MARK)?.1.parse().ok()).collect()
}

/// Returns the most likely addresses of a node's ingress. `ask_host` is only called if an address family is missing.
pub(super) fn values(host: &Host, ask_host: impl FnOnce() -> Vec<IpAddr>) -> Values {
    let listeners: Vec<IpAddr> =
        host.ingress.iter().flat_map(|ingress| &ingress.listeners).map(SocketAddr::ip).collect();
    let bound = listeners.iter().copied().filter(|ip| !ip.is_unspecified()).collect_set();
    if !bound.is_empty() {
        return Values { ips: bound, is_ipv4_missing: false };
    }
    // An IPv6 record is useless if the ingress only listens on IPv4. A listener on `[::]` accepts both.
    let takes_ipv6 = listeners.iter().any(IpAddr::is_ipv6);
    let advertised = host.advertised.iter().filter_map(|address| address.to_socket_addrs().ok()).flatten();
    let mut ips = advertised.map(|address| address.ip()).filter(|ip| ip.is_ipv4() || takes_ipv6).collect_set();
    let needs_ipv4 = !ips.iter().any(IpAddr::is_ipv4);
    let needs_ipv6 = takes_ipv6 && !ips.iter().any(IpAddr::is_ipv6);
    // A node without listeners has not responded, so its host may be down.
    let own = if (needs_ipv4 || needs_ipv6) && !listeners.is_empty() { ask_host() } else { Vec::new() };
    if needs_ipv4 {
        // A private address is shown with a note, because the provider may map a public address to it.
        ips.extend(own.iter().copied().filter(IpAddr::is_ipv4).min_by_key(|ip| is_private(*ip)));
    }
    if needs_ipv6 {
        ips.extend(own.iter().copied().find(|ip| ip.is_ipv6() && !is_private(*ip)));
    }
    let is_ipv4_missing = ips.is_empty() || (needs_ipv4 && own.is_empty());
    Values { ips, is_ipv4_missing }
}
