//! The part of a node's `status` that the demonstration needs.

use std::collections::BTreeMap;

use postroad_actors::relays::status::Flows;
use serde::Deserialize;

/// The needed fields of a status; missing ones are empty, as on nodes that know less.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default)]
pub struct NodeStatus {
    relays: Relays,
    circuits: Vec<Circuit>,
    sessions: Vec<Session>,
    links: Vec<Link>,
    flows: Flows,
    control: Option<Control>,
}

#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default)]
struct Relays {
    list: Vec<Relay>,
}

#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default)]
struct Relay {
    name: String,
    state: String,
}

#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default)]
struct Circuit {
    connected: bool,
    relay_name: Option<String>,
    channels: Vec<Channel>,
}

#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default)]
struct Channel {
    name: String,
    candidate: bool,
}

#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default)]
struct Session {
    name: String,
    up: bool,
}

#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default)]
struct Link {
    listener: Option<String>,
    registered_at: Vec<String>,
    flows_by_relay: BTreeMap<String, u64>,
}

#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default)]
struct Control {
    leader: Option<u64>,
    changing: bool,
    members: Vec<Member>,
}

#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default)]
struct Member {
    votes: bool,
    certified: bool,
}

impl NodeStatus {
    /// The relay that carries the most flows, else the one that carries a circuit.
    pub fn in_use(&self) -> Option<&str> {
        let carried = self.links.iter().flat_map(|link| &link.flows_by_relay).filter(|(relay, _)| !relay.is_empty());
        let busiest = carried.max_by_key(|(_, flows)| **flows).map(|(relay, _)| relay.as_str());
        busiest.or_else(|| self.circuits.iter().find_map(|circuit| circuit.relay_name.as_deref()))
    }

    /// The relay that carries a lane.
    pub fn lane_relay(&self) -> Option<&str> {
        self.flows.lanes.paths.first().map(|path| path.relay.as_str())
    }

    /// Whether each circuit could move to every relay at once.
    pub fn can_use_all_relays(&self) -> bool {
        let candidates = |circuit: &Circuit| circuit.channels.iter().filter(|channel| channel.candidate).count();
        self.circuits.iter().all(|circuit| candidates(circuit) == self.sessions.len())
    }

    /// How many flows `relay` carries.
    pub fn flows_of(&self, relay: &str) -> u64 {
        self.links.iter().filter_map(|link| link.flows_by_relay.get(relay)).sum()
    }

    /// How many relays are ready.
    pub fn relays_ready(&self) -> usize {
        self.relays.list.iter().filter(|relay| relay.state == "ready").count()
    }

    /// Whether the session with `relay` is established.
    pub fn reaches(&self, relay: &str) -> bool {
        self.sessions.iter().any(|session| session.name == relay && session.up)
    }

    /// Whether there is a circuit, and each could move to another relay at once.
    pub fn has_spares(&self) -> bool {
        let spare = |circuit: &Circuit| {
            let own = circuit.relay_name.as_deref();
            circuit.connected && circuit.channels.iter().any(|it| it.candidate && own != Some(&it.name))
        };
        !self.circuits.is_empty() && self.circuits.iter().all(spare)
    }

    /// Whether this node listens for a link.
    pub fn listens(&self) -> bool {
        self.links.iter().any(|link| link.listener.as_deref() == Some("open"))
    }

    /// Relays that hold this node's endpoint.
    pub fn registered_at(&self) -> usize {
        self.links.iter().map(|link| link.registered_at.len()).sum()
    }

    /// Whether the control group has a leader.
    pub fn has_leader(&self) -> bool {
        self.control.as_ref().is_some_and(|control| control.leader.is_some())
    }

    /// Whether so many control nodes vote, all certified, and no change of them is pending.
    pub fn agrees_with(&self, voters: usize) -> bool {
        let Some(control) = &self.control else { return false };
        let voting = control.members.iter().filter(|member| member.votes && member.certified).count();
        self.has_leader() && !control.changing && voting == voters
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn seen(value: serde_json::Value) -> NodeStatus {
        serde_json::from_value(value).unwrap()
    }

    #[test]
    fn the_relay_in_use_carries_the_most_flows() {
        let links = json!([{ "flows_by_relay": { "": 90, "fra": 2, "par": 50 }, "name": "unknown keys are ignored" }]);
        let busy = seen(json!({ "links": links, "circuits": [{ "relay_name": "ams" }] }));
        assert_eq!((busy.in_use(), busy.flows_of("par"), busy.flows_of("ams")), (Some("par"), 50, 0));
        assert_eq!(seen(json!({ "circuits": [{ "relay_name": "ams" }] })).in_use(), Some("ams"));
        assert_eq!(seen(json!({})).in_use(), None);
    }

    #[test]
    fn a_spare_is_a_candidate_that_is_not_in_use() {
        let circuit = |connected: bool, channels: &[(&str, bool)]| {
            let channels: Vec<_> = channels.iter().map(|(name, ok)| json!({ "name": name, "candidate": ok })).collect();
            json!({ "connected": connected, "relay_name": "fra", "channels": channels })
        };
        let cases = [
            (json!([]), false),
            (json!([circuit(true, &[("fra", true)])]), false),
            (json!([circuit(true, &[("fra", true), ("par", false)])]), false),
            (json!([circuit(true, &[("fra", false), ("par", true)])]), true),
            (json!([circuit(true, &[("par", true)]), circuit(false, &[("par", true)])]), false),
        ];
        for (circuits, expected) in cases {
            assert_eq!(seen(json!({ "circuits": circuits })).has_spares(), expected, "{circuits}");
        }
    }

    #[test]
    fn control_nodes_agree_once_all_vote_under_a_leader() {
        let member = |votes, certified| json!({ "votes": votes, "certified": certified });
        let control = |leader: Option<u64>, members| json!({ "control": { "leader": leader, "members": members } });
        assert!(seen(control(Some(1), json!([member(true, true), member(true, true)]))).agrees_with(2));
        assert!(!seen(control(Some(1), json!([member(true, true), member(true, false)]))).agrees_with(2));
        assert!(!seen(control(None, json!([member(true, true)]))).agrees_with(1));
        assert!(!seen(json!({ "control": null })).agrees_with(0));
    }
}
