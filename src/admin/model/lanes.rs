//! Formats lane statistics for `status` and for both consoles.

use postroad_actors::relays::status::Lanes;
use postroad_host::output::format;

use super::overview::NodeCard;

/// Summarizes the number of lanes, their memory use, and their total traffic.
pub fn summary(lanes: &Lanes) -> String {
    let [memory, budget, sent, received] =
        [lanes.memory_bytes as u64, lanes.memory_bytes_max as u64, lanes.sent_bytes, lanes.received_bytes]
            .map(format::bytes);
    format!("{} open here · memory {memory} of {budget} · {sent} sent, {received} received", lanes.open)
}

/// The peer, the relay and the state of each path that is used or avoided.
pub fn rows(lanes: &Lanes) -> impl Iterator<Item = [String; 3]> {
    let used = lanes.paths.iter().map(|path| {
        let peer = format!("{} {}", if path.sends { "to" } else { "from" }, path.peer);
        [peer, path.relay.clone(), format!("{} open, {} so far", path.lanes, format::bytes(path.bytes))]
    });
    let avoided = lanes.avoided.iter();
    used.chain(
        avoided.map(|avoided| {
            [format!("to {}", avoided.peer), avoided.relay.clone(), format!("avoided: {}", avoided.reason)]
        }),
    )
}

/// Like [`rows`], for all responsive nodes, with the node's name as the first column.
pub fn fleet_rows(cards: &[NodeCard]) -> Vec<[String; 4]> {
    let nodes = cards.iter().filter_map(|card| Some((&card.name, &card.current()?.flows.lanes)));
    nodes.flat_map(|(node, lanes)| rows(lanes).map(|[peer, relay, state]| [node.clone(), peer, relay, state])).collect()
}
