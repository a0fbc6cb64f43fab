//! The mesh's replicated cluster state, which is changed by the real commands and read through the real node views.

use std::{collections::BTreeSet, time::Duration};

use postroad_cluster::{
    capabilities::CapabilityAction,
    capability::Capability as _,
    command::{Action, Command, Enrolment, IssuerRecord, Outcome, VerifierBytes},
    failure_domain::FailureDomain,
    health::{
        Health, HealthAction,
        route::{RouteServer, routes},
        server::ServerSpec,
        view::HealthView,
    },
    id::{Name, NodeId, Role, TokenId},
    setting::Setting,
    state::ClusterState,
};
use postroad_core::{level::Level, time::WallTime};

/// The number of servers per route.
const PER_ROUTE: usize = 5;

pub(super) struct Fleet {
    pub(super) state: ClusterState,
    index: u64,
}

/// The effect of a change on clients.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct RouteChange {
    /// Whether any route lost a server.
    pub(super) removes: bool,
    /// Whether any route gained a server.
    pub(super) adds: bool,
}

fn name(text: &str) -> Name {
    text.parse().expect("valid name")
}

pub(super) fn server_name(server: usize) -> Name {
    name(&format!("server-{}", server + 1))
}

/// The number in [`server_name`].
pub(super) fn server_number(name: &Name) -> usize {
    let number = name.as_str().rsplit('-').next().and_then(|number| number.parse::<usize>().ok());
    number.expect("servers are named by their numbers") - 1
}

/// Returns the ID of a server's node. The first node created the cluster.
pub(super) const fn node(server: usize) -> NodeId {
    NodeId(server as u64 + 1)
}

impl Fleet {
    /// Creates a cluster with a node on each server. `zone` returns each server's zone.
    pub(super) fn new(wall: WallTime, servers: usize, period: Duration, zone: impl Fn(usize) -> usize) -> Self {
        let mut fleet = Self { state: ClusterState::default(), index: 0 };
        let issuer =
            IssuerRecord { certificate: vec![1; 300], snapshot_key: [1; 32], snapshot_key_signature: vec![1; 64] };
        let cluster = name("mesh");
        let authority = vec![1; 300];
        let first = enrolment(0, zone(0));
        fleet.apply(wall, Action::ClusterInit { cluster, authority, first, issuer, level: Level::NEWEST });
        for server in 1..servers {
            let token = TokenId(server as u64);
            let verifier = VerifierBytes([0; 32]);
            let roles = [Role::Node].into();
            let expires = wall.after(Duration::from_hours(1));
            fleet.apply(wall, Action::TokenCreate { token, verifier, roles, expires });
            fleet.apply(wall, Action::Enrol { token, enrolment: enrolment(server, zone(server)) });
        }
        fleet.apply(wall, Action::SettingSet { setting: Setting::HealthProbeSeconds(period.as_secs()) });
        let routes = servers.div_ceil(PER_ROUTE);
        for server in 0..servers {
            let spec = ServerSpec {
                node: Some(node(server)),
                address: Some(format!("server-{}.example.net:443", server + 1)),
                // Spread each route's servers over several zones.
                routes: [name(&format!("route-{}", server % routes))].into(),
                ..ServerSpec::default()
            };
            fleet.change(wall, HealthAction::Add { name: server_name(server), spec: Box::new(spec) });
        }
        fleet
    }

    fn apply(&mut self, at: WallTime, action: Action) {
        self.index += 1;
        let command = Command { at, proposer: node(0), expected: None, action };
        if let Outcome::Refused(refusal) = self.state.apply(self.index, command) {
            panic!("the mesh proposed an invalid command: {refusal}");
        }
    }

    /// Applies a health action, and returns its effect on clients.
    pub(super) fn change(&mut self, at: WallTime, action: HealthAction) -> RouteChange {
        let before = self.served();
        self.apply(at, Action::Capability(CapabilityAction::Health(action)));
        let after = self.served();
        RouteChange { removes: !before.is_subset(&after), adds: !after.is_subset(&before) }
    }

    /// What a node has in its snapshot.
    pub(super) fn view(&self, server: usize) -> HealthView {
        Health::view(&self.state.health, node(server), &self.state)
    }

    /// Returns every pair of a route and a server that is currently served to clients.
    fn served(&self) -> BTreeSet<(Name, Name)> {
        let route_servers = |(route, servers): (Name, Vec<RouteServer>)| {
            servers.into_iter().map(move |server| (route.clone(), server.name))
        };
        routes(&self.state.health).into_iter().flat_map(route_servers).collect()
    }
}

fn enrolment(server: usize, zone: usize) -> Enrolment {
    let part = |kind: &str| Some(name(&format!("{kind}-{}", server + 1)));
    let domain = FailureDomain {
        host: part("host"),
        power: part("power"),
        network: part("network"),
        zone: Some(name(&format!("zone-{zone}"))),
    };
    let mut public = [0; 32];
    public[..8].copy_from_slice(&node(server).0.to_be_bytes());
    let advertised = (server == 0).then(|| "server-1.example.net:9443".to_owned());
    Enrolment { name: name(&format!("node-{}", server + 1)), public, advertised, domain }
}
