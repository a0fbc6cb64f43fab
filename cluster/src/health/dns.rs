//! The behavior of a node's DNS responder. It tracks the routes, resolves their servers' host names, and decides which
//! records to publish.

use core::{
    net::{IpAddr, SocketAddr},
    time::Duration,
};
use std::collections::{BTreeMap, BTreeSet};

use postroad_core::{
    behavior::{Behavior, DeliveryClass, Turn},
    collect::Collect,
};
use serde::{Deserialize, Serialize};

use super::{ingress::NameLists, route::RouteServer};
use crate::id::Name;

/// How often host names are resolved. The system resolver does not report TTLs, and server addresses rarely change.
const REFRESH_INTERVAL: Duration = Duration::from_secs(30);

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Responder {
    /// The servers that appear in any route.
    servers: BTreeMap<Name, RouteServer>,
    /// The last resolved addresses of each `host:port` that has a host name.
    hosts: BTreeMap<String, Vec<IpAddr>>,
    /// The hosts with a lookup in flight, so that lookups do not pile up behind a slow resolver.
    resolving: BTreeSet<String>,
    /// Servers whose DNS name is shadowed by a route with the same name.
    shadowed: BTreeSet<Name>,
}

/// The DNS data of one server.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Records {
    /// Empty until the server's name has been resolved.
    pub addresses: Vec<IpAddr>,
    pub port: u16,
    pub marked: bool,
    pub unreached: bool,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Event {
    Started { routes: BTreeMap<Name, Vec<RouteServer>> },
    Routes { routes: BTreeMap<Name, Vec<RouteServer>> },
    Resolved { host: String, found: Result<Vec<IpAddr>, String> },
    RefreshTimer,
    Names { names: NameLists },
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Effect {
    /// Replace all records.
    Publish {
        routes: BTreeMap<Name, Vec<Name>>,
        servers: BTreeMap<Name, Records>,
    },
    /// Replace the addresses of one server.
    Readdress {
        server: Name,
        addresses: Vec<IpAddr>,
    },
    /// Start answering queries.
    Answer,
    Resolve {
        host: String,
    },
    /// Set the addresses of the zone apex to this host's current addresses.
    FindOwnAddresses,
    RefreshAfter {
        after_ms: u64,
    },
    WarnUnresolved {
        host: String,
        why: String,
    },
    WarnShadowed {
        servers: BTreeSet<Name>,
    },
    /// Replace the records of the ingress host names.
    PublishNames {
        names: NameLists,
    },
}

impl postroad_core::behavior::Event for Event {
    fn kind(&self) -> &'static str {
        match self {
            Self::Started { .. } => "started",
            Self::Routes { .. } => "routes",
            Self::Resolved { .. } => "resolved",
            Self::RefreshTimer => "refresh-timer",
            Self::Names { .. } => "names",
        }
    }

    fn class(&self) -> DeliveryClass {
        match self {
            Self::Routes { .. } => DeliveryClass::Latest { key: 0 },
            Self::Names { .. } => DeliveryClass::Latest { key: 1 },
            Self::Started { .. } | Self::Resolved { .. } | Self::RefreshTimer => DeliveryClass::Internal,
        }
    }
}

impl Responder {
    /// Returns the state after a restart. It keeps the resolved addresses, because the resolver may be down at that
    /// time.
    #[must_use]
    pub fn restarted(&self) -> Self {
        Self { hosts: self.hosts.clone(), ..Self::default() }
    }

    fn follow(&mut self, routes: &BTreeMap<Name, Vec<RouteServer>>, effects: &mut Vec<Effect>) {
        self.servers = routes.values().flatten().map(|server| (server.name.clone(), server.clone())).collect_map();
        let addresses = self.servers.values().map(|server| server.address.clone());
        let named = addresses.filter(|address| address.parse::<SocketAddr>().is_err()).collect_set();
        self.hosts.retain(|host, _| named.contains(host));
        for host in named {
            if self.hosts.entry(host.clone()).or_default().is_empty() && self.resolving.insert(host.clone()) {
                effects.push(Effect::Resolve { host });
            }
        }
        let is_shadowed = |name: &&Name| routes.get(*name).into_iter().flatten().any(|server| server.name != **name);
        let shadowed = self.servers.keys().filter(is_shadowed).cloned().collect_set();
        if !shadowed.is_subset(&self.shadowed) {
            effects.push(Effect::WarnShadowed { servers: shadowed.clone() });
        }
        self.shadowed = shadowed;
        let names = |servers: &[RouteServer]| servers.iter().map(|server| server.name.clone()).collect();
        effects.push(Effect::Publish {
            routes: routes.iter().map(|(route, servers)| (route.clone(), names(servers))).collect_map(),
            servers: self.servers.iter().map(|(name, server)| (name.clone(), self.records(server))).collect_map(),
        });
    }

    fn refresh(&mut self, effects: &mut Vec<Effect>) {
        let due = self.hosts.keys().filter(|host| self.resolving.insert((*host).clone()));
        effects.extend(due.map(|host| Effect::Resolve { host: host.clone() }));
        effects
            .extend([Effect::FindOwnAddresses, Effect::RefreshAfter { after_ms: REFRESH_INTERVAL.as_millis() as u64 }]);
    }

    /// Records a lookup result. After a failure, the previous addresses are kept, because they are better than none.
    fn resolved(&mut self, host: String, found: Result<Vec<IpAddr>, String>, effects: &mut Vec<Effect>) {
        self.resolving.remove(&host);
        let Some(known) = self.hosts.get_mut(&host) else { return };
        match found {
            Ok(found) if found == *known => {}
            Ok(found) => {
                *known = found;
                for server in self.servers.values().filter(|server| server.address == host) {
                    let addresses = self.records(server).addresses;
                    effects.push(Effect::Readdress { server: server.name.clone(), addresses });
                }
            }
            Err(why) => effects.push(Effect::WarnUnresolved { host, why }),
        }
    }

    fn records(&self, server: &RouteServer) -> Records {
        let mut addresses = match server.address.parse::<SocketAddr>() {
            Ok(address) => vec![address.ip()],
            Err(_) => self.hosts.get(&server.address).cloned().unwrap_or_default(),
        };
        addresses.dedup();
        // A name is never left without an address (MH-21).
        let is_good = |address: &IpAddr| !server.bad_addresses.contains(address);
        if addresses.iter().any(is_good) {
            addresses.retain(is_good);
        }
        let port = server.address.rsplit_once(':').and_then(|(_, port)| port.parse().ok()).unwrap_or_default();
        Records { addresses, port, marked: server.marked, unreached: server.unreached }
    }
}

impl Behavior for Responder {
    const NAME: &'static str = "dns";
    type Event = Event;
    type Effect = Effect;

    fn on(&mut self, _turn: Turn, event: Event, effects: &mut Vec<Effect>) {
        match event {
            Event::Started { routes } => {
                self.follow(&routes, effects);
                self.refresh(effects);
                // This comes last, because resolvers would cache the responses from an empty zone.
                effects.push(Effect::Answer);
            }
            Event::Routes { routes } => self.follow(&routes, effects),
            Event::Resolved { host, found } => self.resolved(host, found, effects),
            Event::RefreshTimer => self.refresh(effects),
            Event::Names { names } => effects.push(Effect::PublishNames { names }),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn records_follow_the_routes_and_the_resolver() {
        let name = |text: &str| text.parse::<Name>().unwrap();
        let host = || "web.test:443".to_owned();
        let ips = |ends: &[u8]| ends.iter().map(|end| IpAddr::from([192, 0, 2, *end])).collect::<Vec<_>>();
        let routes = |bad: &[u8]| {
            let address = host();
            let bad_addresses = ips(bad);
            let server = RouteServer {
                name: name("one"),
                address,
                marked: false,
                verdict: None,
                unreached: false,
                bad_addresses,
            };
            BTreeMap::from([(name("web"), vec![server])])
        };
        let publish = |ends: &[u8]| Effect::Publish {
            routes: [(name("web"), vec![name("one")])].into(),
            servers: [(name("one"), Records { addresses: ips(ends), port: 443, marked: false, unreached: false })]
                .into(),
        };
        let resolve = || Effect::Resolve { host: host() };
        let later = || Effect::RefreshAfter { after_ms: 30_000 };
        let found = |ends: &[u8]| Event::Resolved { host: host(), found: Ok(ips(ends)) };
        let failed = Event::Resolved { host: host(), found: Err("down".into()) };
        let own = || Effect::FindOwnAddresses;
        let started = || Event::Started { routes: routes(&[]) };
        let nothing = Effect::Publish { routes: BTreeMap::new(), servers: BTreeMap::new() };
        let mut responder = Responder::default();
        for (what, event, expected) in [
            ("the response comes last", started(), vec![resolve(), publish(&[]), own(), later(), Effect::Answer]),
            ("one look-up at a time", Event::RefreshTimer, vec![own(), later()]),
            ("found", found(&[1, 2]), vec![Effect::Readdress { server: name("one"), addresses: ips(&[1, 2]) }]),
            ("the lookup is repeated", Event::RefreshTimer, vec![resolve(), own(), later()]),
            ("the resolver fails", failed, vec![Effect::WarnUnresolved { host: host(), why: "down".into() }]),
            ("a bad address is left out", Event::Routes { routes: routes(&[1]) }, vec![publish(&[2])]),
            ("all addresses are bad", Event::Routes { routes: routes(&[1, 2]) }, vec![publish(&[1, 2])]),
            ("a restart", started(), vec![publish(&[1, 2]), resolve(), own(), later(), Effect::Answer]),
            ("an unchanged result", found(&[1, 2]), vec![]),
            ("the server is removed", Event::Routes { routes: BTreeMap::new() }, vec![nothing]),
            ("a late result", found(&[3]), vec![]),
        ] {
            if event == started() {
                responder = responder.restarted();
            }
            let mut effects = Vec::new();
            responder.on(Turn::default(), event, &mut effects);
            assert_eq!(effects, expected, "{what}");
        }
        assert_eq!(responder, Responder::default());
    }
}
