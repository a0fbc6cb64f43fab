//! Checks that no initial replica overcommits its host's memory while another host has capacity for it. This may happen
//! after faults, because replicas do not move back. The convergence check verifies that a lack of capacity never blocks
//! a replica.

use super::rollouts::running;
use crate::{
    deploys::{Kind, REPLICA_BYTES},
    world::World,
};

/// Compares the running replicas with the memory of each host.
pub(crate) fn is_used(world: &World, memory_bytes: &[u64]) -> Result<(), String> {
    let hosts =
        |kind| running(world, kind).into_iter().filter_map(move |(node, _)| Some((kind, world.index_of(node)?)));
    let replicas: Vec<(Kind, usize)> = Kind::ALL.into_iter().flat_map(hosts).collect();
    let taken = |host: usize| replicas.iter().filter(|(_, on)| *on == host).count() as u64 * REPLICA_BYTES;
    let has_capacity =
        |host: usize, kind| taken(host) + REPLICA_BYTES <= memory_bytes[host] && !replicas.contains(&(kind, host));
    // An adopted container runs where it was found, and a replica that fits nowhere else may overcommit any host.
    let has_choice = |kind| kind != Kind::Adopted && (0..memory_bytes.len()).any(|host| has_capacity(host, kind));
    for (host, bytes) in memory_bytes.iter().enumerate() {
        let chosen = replicas.iter().filter(|(kind, on)| *on == host && has_choice(*kind));
        if chosen.count() as u64 * REPLICA_BYTES > *bytes {
            return Err(format!(
                "host {host} is overcommitted although another host has capacity: replicas {replicas:?}, memory {memory_bytes:?}"
            ));
        }
    }
    Ok(())
}
