//! Queries on a node's `status` output, which the demo uses to wait for conditions.

use postroad_api::status::{
    control::ControlView,
    node::Status,
    relays::{Circuit, Link, RelayState},
};
use postroad_cluster::{id::Version, media::placement};
use serde::Deserialize;

#[derive(Clone, Debug, Deserialize)]
pub struct NodeStatus(Status);

impl NodeStatus {
    /// The relay that carries the most flows, else the one that carries a circuit.
    pub fn in_use(&self) -> Option<&str> {
        in_use(&self.0.links, &self.0.circuits)
    }

    /// The relay that carries a lane.
    pub fn lane_relay(&self) -> Option<&str> {
        self.0.flows.lanes.paths.first().map(|path| path.relay.as_str())
    }

    /// Whether each circuit could immediately move to any relay.
    pub fn can_use_all_relays(&self) -> bool {
        let candidates = |circuit: &Circuit| circuit.channels.iter().filter(|channel| channel.candidate).count();
        self.0.circuits.iter().all(|circuit| candidates(circuit) == self.0.sessions.len())
    }

    /// How many flows `relay` carries.
    pub fn flows_of(&self, relay: &str) -> u64 {
        flows_of(&self.0.links, relay)
    }

    /// How many relays are ready.
    pub fn relays_ready(&self) -> usize {
        self.0.relays.list.iter().filter(|relay| relay.state == RelayState::Ready).count()
    }

    /// Whether the session with `relay` is established.
    pub fn reaches(&self, relay: &str) -> bool {
        self.0.sessions.iter().any(|session| session.name == relay && session.up)
    }

    /// Whether there is a circuit, and each circuit could immediately move to another relay.
    pub fn has_spares(&self) -> bool {
        has_spares(&self.0.circuits)
    }

    /// Whether this node listens for a link.
    pub fn listens(&self) -> bool {
        self.0.links.iter().any(|link| link.listener.as_deref() == Some("open"))
    }

    /// How many relays hold a registration of this node's endpoint.
    pub fn registered_at(&self) -> usize {
        self.0.links.iter().map(|link| link.registered_at.len()).sum()
    }

    /// Whether the control plane has a leader.
    pub fn has_leader(&self) -> bool {
        self.0.control.as_ref().is_some_and(|control| control.leader.is_some())
    }

    /// The name of the leader, if this node knows one.
    pub(super) fn leader(&self) -> Option<&str> {
        let control = self.0.control.as_ref()?;
        let leader = control.members.iter().find(|member| Some(member.id) == control.leader)?;
        Some(&leader.name)
    }

    /// The newest Raft term that this node knows.
    pub(super) fn term(&self) -> u64 {
        self.0.control.as_ref().map_or(0, |control| control.term)
    }

    /// Returns the ID of one of this node's links.
    pub(super) fn link_id(&self, name: &str) -> Option<u64> {
        self.0.links.iter().find(|link| link.name.as_str() == name).map(|link| link.id.0)
    }

    /// Whether this node's media balancer accepts requests and uses this version of the table or a newer version.
    pub(super) fn has_media_table(&self, version: Version) -> bool {
        self.0.media.as_ref().is_some_and(|media| media.unavailable.is_none() && media.version >= Some(version))
    }

    /// How many media relays this node's media balancer reaches.
    pub(super) fn media_relays_up(&self) -> usize {
        let Some(media) = &self.0.media else { return 0 };
        media.relays.values().filter(|health| health.state == placement::RelayState::Up).count()
    }

    /// Whether viewers have received media from `relay` through this node's media balancer.
    pub(super) fn passes_media_from(&self, relay: &str) -> bool {
        let Some(media) = &self.0.media else { return false };
        media.namespaces.iter().any(|load| load.relay.as_str() == relay && load.bytes > 0)
    }

    /// Whether there is a leader and exactly `voters` certified voters, with no membership change pending.
    pub fn agrees_with(&self, voters: usize) -> bool {
        agrees_with(self.0.control.as_ref(), voters)
    }
}

fn in_use<'a>(links: &'a [Link], circuits: &'a [Circuit]) -> Option<&'a str> {
    let carried = links.iter().flat_map(|link| &link.flows_by_relay).filter(|(relay, _)| !relay.is_empty());
    let busiest = carried.max_by_key(|(_, flows)| **flows).map(|(relay, _)| relay.as_str());
    busiest.or_else(|| circuits.iter().find_map(|circuit| circuit.relay_name.as_deref()))
}

fn flows_of(links: &[Link], relay: &str) -> u64 {
    links.iter().filter_map(|link| link.flows_by_relay.get(relay)).sum()
}

fn has_spares(circuits: &[Circuit]) -> bool {
    let spare = |circuit: &Circuit| {
        let own = circuit.relay_name.as_deref();
        circuit.connected && circuit.channels.iter().any(|channel| channel.candidate && own != Some(&channel.name))
    };
    !circuits.is_empty() && circuits.iter().all(spare)
}

fn agrees_with(control: Option<&ControlView>, voters: usize) -> bool {
    control.is_some_and(|control| {
        let voting = control.voters().filter(|member| member.certified).count();
        control.leader.is_some() && !control.changing && voting == voters
    })
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, from_value, json};

    use super::*;

    /// A circuit over `fra`, with a channel for each relay and whether that is a candidate.
    fn circuit(connected: bool, channels: &[(&str, bool)]) -> Circuit {
        let channel = |(name, candidate): &(&str, bool)| json!({ "relay": 1, "name": name, "candidate": candidate, "connected": true, "avoided": false });
        let circuit = json!({
            "peer": 2, "peer_name": "db", "circuit": 1, "connected": connected, "relay_name": "fra", "choice": "",
            "flows": 0, "takes_flows": "", "stranded": false, "moves": 0, "replayed": 0, "sent_bytes": 0,
            "received_bytes": 0, "channels": channels.iter().map(channel).collect::<Value>(),
        });
        from_value(circuit).unwrap()
    }

    #[test]
    fn the_relay_in_use_carries_the_most_flows() {
        let links = json!([{
            "id": 1, "name": "files", "generation": 1, "target": 2, "target_name": "db", "spread": 1,
            "registered_at": [], "flows": 142, "sent_bytes": 0, "received_bytes": 0, "flows_by_circuit": {},
            "flows_by_relay": { "": 90, "fra": 2, "par": 50 },
        }]);
        let links = from_value::<Vec<Link>>(links).unwrap();
        let circuits = [circuit(true, &[])];
        assert_eq!((in_use(&links, &circuits), flows_of(&links, "par"), flows_of(&links, "ams")), (Some("par"), 50, 0));
        assert_eq!(in_use(&[], &circuits), Some("fra"));
        assert_eq!(in_use(&[], &[]), None);
    }

    #[test]
    fn a_spare_is_a_candidate_that_is_not_in_use() {
        let cases = [
            (vec![], false),
            (vec![circuit(true, &[("fra", true)])], false),
            (vec![circuit(true, &[("fra", true), ("par", false)])], false),
            (vec![circuit(true, &[("fra", false), ("par", true)])], true),
            (vec![circuit(true, &[("par", true)]), circuit(false, &[("par", true)])], false),
        ];
        for (circuits, expected) in cases {
            assert_eq!(has_spares(&circuits), expected, "{circuits:?}");
        }
    }

    #[test]
    fn control_nodes_agree_once_all_vote_under_a_leader() {
        let control = |leader: Option<u64>, certified: &[bool]| -> ControlView {
            let member =
                |certified| json!({ "id": 1, "name": "a", "votes": true, "learns": false, "certified": certified });
            let view = json!({
                "seen_by": 1, "leader": leader, "term": 1, "leads_since": 0, "log": 1, "committed": 1, "applied": 1,
                "changing": false, "members": certified.iter().map(member).collect::<Value>(),
            });
            from_value(view).unwrap()
        };
        assert!(agrees_with(Some(&control(Some(1), &[true, true])), 2));
        assert!(!agrees_with(Some(&control(Some(1), &[true, false])), 2));
        assert!(!agrees_with(Some(&control(None, &[true])), 1));
        assert!(!agrees_with(None, 0));
    }
}
