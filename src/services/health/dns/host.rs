//! The host's side of DNS failover. It finds the host's public addresses and runs the operator's DNS command.

use std::{
    collections::BTreeSet,
    net::{IpAddr, SocketAddr},
    path::PathBuf,
};

use postroad_actors::ports::dns::{DnsFuture, DnsHost};
use postroad_cluster::health::{
    ingress::{is_private, is_publishable},
    limits::NODE_ADDRESSES_MAX,
};
use postroad_core::collect::Collect;
use postroad_host::{
    config::Config,
    output::errors::Failure,
    system::{dial, hook},
};

use super::actor::own_addresses;

#[derive(Clone, Debug)]
pub struct SystemDnsHost {
    command: Option<PathBuf>,
    has_responder: bool,
    /// The ingress's listen address, but with the port that clients connect to.
    listener: Option<SocketAddr>,
    plain_port: Option<u16>,
    configured: Vec<IpAddr>,
    advertised: Option<String>,
}

impl SystemDnsHost {
    /// # Errors
    /// Returns `CONFIG_INVALID` if `health.dns_addresses` is invalid.
    pub fn new(config: &Config) -> Result<Self, Failure> {
        let configured = parse_addresses(config.health.dns_addresses.as_deref().unwrap_or_default())?;
        let http = &config.http;
        let secure = http.listen_tls.map(|own| SocketAddr::new(own.ip(), http.redirect_port.unwrap_or(own.port())));
        Ok(Self {
            command: config.health.dns_command.clone(),
            has_responder: config.health.dns_listen.is_some(),
            listener: secure.or(http.listen),
            plain_port: public_plain_port(http.listen, http.listen_tls, http.redirect_port),
            configured,
            advertised: config.relay.advertised.clone(),
        })
    }

    async fn find_ips(&self, listen: IpAddr) -> Vec<IpAddr> {
        if !self.configured.is_empty() {
            return self.configured.clone();
        }
        let mut candidates = Vec::new();
        if let Some(advertised) = &self.advertised
            && listen.is_unspecified()
        {
            // Report nothing while the resolver fails. The cluster then keeps the previous addresses, which is better
            // than a partial list.
            let Ok(found) = dial::resolve(advertised).await else { return Vec::new() };
            candidates.extend(found.iter().map(SocketAddr::ip));
        }
        candidates.extend(own_addresses(listen));
        choose_public(listen, &candidates)
    }
}

/// Returns the port at which clients reach plain HTTP on the addresses of the TLS listener. That port is unknown if the
/// node is behind port forwarding, or if plain HTTP listens on another address, such as loopback behind a proxy.
fn public_plain_port(plain: Option<SocketAddr>, tls: Option<SocketAddr>, redirect_port: Option<u16>) -> Option<u16> {
    let (plain, tls) = plain.zip(tls)?;
    let is_forwarded = redirect_port.is_some_and(|port| port != tls.port());
    let shares_addresses = plain.ip() == tls.ip() || plain.ip().is_unspecified();
    (shares_addresses && !is_forwarded).then_some(plain.port())
}

fn parse_addresses(text: &str) -> Result<Vec<IpAddr>, Failure> {
    let invalid = |what: String| {
        Failure::failed("CONFIG_INVALID", format!("health.dns_addresses contains {what}"))
            .hint("List the addresses at which clients reach this host, such as 192.0.2.7, 2001:db8::7")
    };
    let mut addresses = Vec::new();
    for word in text.split([',', ' ']).filter(|word| !word.is_empty()) {
        match word.parse::<IpAddr>() {
            Ok(ip) if is_publishable(ip) => addresses.push(ip),
            _ => return Err(invalid(format!("{word:?}, which is not valid in an A or AAAA record"))),
        }
    }
    if addresses.len() > NODE_ADDRESSES_MAX {
        return Err(invalid(format!("more than {NODE_ADDRESSES_MAX} addresses")));
    }
    Ok(addresses)
}

/// Picks the first public address of each family that the ingress listens on. A private address is never picked,
/// because it would replace the working records of a host behind NAT.
fn choose_public(listen: IpAddr, candidates: &[IpAddr]) -> Vec<IpAddr> {
    let public = || candidates.iter().copied().filter(|ip| is_publishable(*ip) && !is_private(*ip));
    let mut chosen = Vec::from_iter(public().find(IpAddr::is_ipv4));
    // Behind NAT, the public IPv4 address is unknown. Report no IPv6 address either, because an AAAA record alone would
    // replace the A record that most clients need.
    let is_behind_nat = chosen.is_empty() && candidates.iter().any(|ip| ip.is_ipv4() && !ip.is_loopback());
    if listen.is_ipv6() && !is_behind_nat {
        chosen.extend(public().find(IpAddr::is_ipv6));
    }
    chosen
}

impl DnsHost for SystemDnsHost {
    fn has_ingress(&self) -> bool {
        self.listener.is_some()
    }

    fn has_command(&self) -> bool {
        self.command.is_some()
    }

    fn has_responder(&self) -> bool {
        self.has_responder
    }

    fn plain_port(&self) -> Option<u16> {
        self.plain_port
    }

    fn find_addresses(&self) -> DnsFuture<BTreeSet<SocketAddr>> {
        let host = self.clone();
        Box::pin(async move {
            let Some(listener) = host.listener else { return BTreeSet::new() };
            let ips = host.find_ips(listener.ip()).await;
            ips.into_iter().map(|ip| SocketAddr::new(ip, listener.port())).collect_set()
        })
    }

    fn watch_for_client(&self, is_watching: bool) -> bool {
        postroad_ingress::watch_for_client(is_watching)
    }

    fn run_command(&self, name: &str, addresses: &BTreeSet<IpAddr>) -> DnsFuture<Result<(), String>> {
        let joined = |is_ipv4: bool| {
            let family = addresses.iter().filter(|ip| ip.is_ipv4() == is_ipv4);
            family.map(ToString::to_string).collect::<Vec<_>>().join(" ")
        };
        let variables =
            [("POSTROAD_NAME", name.to_owned()), ("POSTROAD_IPV4", joined(true)), ("POSTROAD_IPV6", joined(false))];
        let command = self.command.clone();
        Box::pin(async move {
            let Some(program) = command else { return Err("health.dns_command is not set".to_owned()) };
            hook::run(&program, &variables, &[]).await
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn plain_port_is_reported_only_if_clients_connect_to_it_directly() {
        for (plain, tls, redirect_port, expected) in [
            ("0.0.0.0:80", "0.0.0.0:443", None, Some(80)),
            ("[::]:80", "192.0.2.1:443", Some(443), Some(80)),
            ("0.0.0.0:8080", "0.0.0.0:8443", Some(443), None),
            ("127.0.0.1:8080", "0.0.0.0:443", None, None),
            ("0.0.0.0:80", "", None, None),
        ] {
            let found = public_plain_port(plain.parse().ok(), tls.parse().ok(), redirect_port);
            assert_eq!(found, expected, "{plain} {tls}");
        }
    }

    #[test]
    fn auto_detects_only_public_addresses() {
        for (listen, candidates, expected) in [
            ("0.0.0.0", "192.0.2.1 10.0.0.1", "192.0.2.1"),
            ("0.0.0.0", "10.0.0.1 2001:db8::1 192.0.2.1", "192.0.2.1"),
            ("::", "127.0.1.1 192.0.2.1 192.0.2.2 2001:db8::1", "192.0.2.1 2001:db8::1"),
            ("::", "fd00::1 2001:db8::1", "2001:db8::1"),
            ("::", "10.0.0.1 2001:db8::1", ""),
        ] {
            let chosen = choose_public(listen.parse().unwrap(), &parse_addresses(candidates).unwrap());
            assert_eq!(chosen, parse_addresses(expected).unwrap(), "{candidates}");
        }
        for text in ["example.org", "192.0.2.1:443", "0.0.0.0", "fe80::1", "::1, ::2, ::3, ::4, ::5"] {
            assert!(parse_addresses(text).is_err(), "{text}");
        }
    }
}
