//! A workload's replica policy: how many replicas it has, and how they are replaced.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use super::mode::{Mode, Scheduling};
use crate::{
    refusal::{Refusal, code},
    workload::{
        limits::{
            DRAIN_SECONDS_MAX, FAILBACK_SECONDS_MAX, REPLACE_AFTER_SECONDS, REPLACE_AFTER_SECONDS_MAX, REPLICAS_MAX,
        },
        routing::ingress::HttpAddresses,
    },
};

/// The operator's settings for a workload's replicas.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Policy {
    /// The number of replicas, each on a different node. A single replica has a lease, so that a second replica never
    /// runs.
    #[serde(rename = "copies")]
    pub replicas: u32,
    /// How many seconds a preferred node must be healthy before the workload fails back to it. If unset, the workload
    /// stays where it is.
    #[serde(alias = "failbackDelaySeconds")]
    pub failback_delay_seconds: Option<u32>,
    /// Seconds for which a node must be unreachable before another node gets its replica. A lease has its own timing.
    #[serde(rename = "replacement_grace_seconds", alias = "replacementGraceSeconds")]
    pub replace_after_seconds: u32,
    /// How many replicas a planned change may take out of service at the same time.
    #[serde(alias = "maxUnavailable")]
    pub max_unavailable: u32,
    /// How many seconds a replica keeps serving its open connections after it stops receiving new connections.
    #[serde(alias = "drainSeconds")]
    pub drain_seconds: u32,
    /// Whether the only replica runs without a lease. If so, its successor starts before it stops, and an unreachable
    /// replica keeps running alongside its replacement.
    #[serde(alias = "availableMode")]
    pub available_mode: bool,
    /// How many extra replicas a planned change may start before it stops old ones. Only for several replicas.
    #[serde(alias = "maxSurge")]
    pub max_surge: u32,
}

impl Default for Policy {
    fn default() -> Self {
        Self::STRICT
    }
}

impl Policy {
    /// One replica without a lease, which may overlap with its successor.
    pub const AVAILABLE: Self = Self { available_mode: true, ..Self::STRICT };

    /// One replica with a lease, so that a second replica never runs. This is the default.
    pub const STRICT: Self = Self {
        replicas: 1,
        failback_delay_seconds: None,
        replace_after_seconds: REPLACE_AFTER_SECONDS,
        max_unavailable: 1,
        drain_seconds: 5,
        available_mode: false,
        max_surge: 0,
    };

    #[doc(hidden)]
    #[must_use]
    pub const fn mode(&self) -> Mode {
        Mode::new(self.replicas, self.available_mode)
    }

    /// The number of replicas that the leader places, or `None` if a lease decides where the only replica runs.
    pub(crate) const fn placed_replicas(&self) -> Option<usize> {
        match self.mode().scheduling() {
            Scheduling::Lease => None,
            Scheduling::Placements => Some(self.replicas as usize),
        }
    }

    /// Whether relays vote on which node runs the only replica.
    #[must_use]
    pub const fn has_lease(&self) -> bool {
        self.mode().needs_lease()
    }

    /// How many extra replicas a planned change may start.
    #[must_use]
    pub const fn surge(&self) -> u32 {
        match self.mode() {
            Mode::Available => 1,
            Mode::Strict | Mode::Replicated => self.max_surge,
        }
    }

    /// The services of a project that must overlap during an update. In available mode, these are the services that the
    /// consumers' URLs route to. The main service may have an empty name here.
    #[doc(hidden)]
    pub fn available_services<'a>(&self, consumers: impl Iterator<Item = &'a String>) -> BTreeSet<String> {
        let mut services = BTreeSet::new();
        if self.mode() != Mode::Available {
            return services;
        }
        for addresses in consumers.filter_map(|text| HttpAddresses::new(text)) {
            for address in addresses.parse_each().unwrap_or_default() {
                if address.redirect.is_none() {
                    services.insert(address.backend.service);
                }
            }
        }
        services
    }

    /// Rejects a policy that cannot be satisfied. `nodes` is the number of nodes that the workload lists, if it lists
    /// any. `count_all_nodes` returns the number of nodes that it could list.
    pub(in crate::workload) fn check(
        &self,
        nodes: usize,
        count_all_nodes: impl FnOnce() -> usize,
    ) -> Result<(), Refusal> {
        let invalid = |found: String, hint: String| Err(Refusal::new(code::WORKLOAD_INVALID, found, hint));
        if !(1..=REPLICAS_MAX).contains(&self.replicas) {
            return invalid(
                format!("{} is not a valid number of replicas", self.replicas),
                format!("Use a value from 1 to {REPLICAS_MAX}: --replicas 3"),
            );
        }
        if nodes > 0 && self.replicas as usize > nodes {
            let replicas = self.replicas;
            let found =
                format!("{replicas} replicas need {replicas} nodes, but the workload is allowed on only {nodes}");
            let all_nodes = count_all_nodes();
            if all_nodes >= replicas as usize {
                return invalid(found, "Add nodes to its list with --on NODE, or allow any node: --on any".to_owned());
            }
            let fewer = format!("--replicas {all_nodes} --on any");
            let hint =
                format!("The cluster has too few nodes. Use at most {fewer}, or add hosts: postroad node add TARGET");
            return invalid(found, hint);
        }
        self.check_mode()?;
        if self.max_surge > self.replicas {
            let found = format!("a surge of {} is too large for {} replicas", self.max_surge, self.replicas);
            return invalid(found, "Use a value from 0 to the number of replicas: --surge 1".to_owned());
        }
        if !(REPLACE_AFTER_SECONDS..=REPLACE_AFTER_SECONDS_MAX).contains(&self.replace_after_seconds) {
            return invalid(
                format!("{} s is not a valid replacement delay", self.replace_after_seconds),
                format!(
                    "Use a value from {REPLACE_AFTER_SECONDS} to {REPLACE_AFTER_SECONDS_MAX} seconds. A node is never \
                     considered lost sooner than that"
                ),
            );
        }
        if self.drain_seconds > DRAIN_SECONDS_MAX {
            let found = format!("a drain of {} s is too long", self.drain_seconds);
            return invalid(found, format!("Use at most {DRAIN_SECONDS_MAX} seconds"));
        }
        if !(1..=self.replicas).contains(&self.max_unavailable) {
            return invalid(
                format!("--max-unavailable {} is not valid for {} replicas", self.max_unavailable, self.replicas),
                "Use a value from 1 to the number of replicas: --max-unavailable 1".to_owned(),
            );
        }
        match self.failback_delay_seconds {
            Some(_) if nodes < 2 => invalid(
                "failback needs a preferred node, but this workload has none".to_owned(),
                "List the nodes, preferred node first: --on NODE --on NODE".to_owned(),
            ),
            Some(delay) if delay > FAILBACK_SECONDS_MAX => {
                let hint = format!("Use at most {FAILBACK_SECONDS_MAX} seconds");
                invalid(format!("a failback delay of {delay} s is too long"), hint)
            }
            _ => Ok(()),
        }
    }

    /// Rejects settings that do not apply to the mode.
    fn check_mode(&self) -> Result<(), Refusal> {
        const AVAILABLE_IS_SINGLE: &str =
            "available mode is for a single replica, and always starts one extra replica during a change";
        let Self { failback_delay_seconds, drain_seconds, .. } = *self;
        let strict = Self { failback_delay_seconds, drain_seconds, ..Self::STRICT };
        let (found, hint) = match self.mode() {
            Mode::Strict if *self != strict => (
                "a single replica in strict mode does not support a replacement delay or rolling update options",
                "Use --failover to set how quickly it fails over. The other options require multiple replicas \
                 (--replicas 3), or a replica that may overlap with its successor (--mode available)",
            ),
            Mode::Available if self.replicas > 1 => (
                AVAILABLE_IS_SINGLE,
                "For multiple replicas, set how many extra replicas a change may start: --mode strict --surge 1",
            ),
            Mode::Available if self.max_surge > 0 => {
                (AVAILABLE_IS_SINGLE, "Remove --surge, because this mode implies a surge of 1")
            }
            Mode::Strict | Mode::Available | Mode::Replicated => return Ok(()),
        };
        Err(Refusal::new(code::WORKLOAD_INVALID, found, hint))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn more_nodes_are_only_suggested_if_the_cluster_has_enough() {
        let policy = Policy { replicas: 4, ..Policy::STRICT };
        for (all_nodes, advice) in [(3, "--replicas 3"), (4, "--on NODE")] {
            let refusal = policy.check(2, || all_nodes).unwrap_err();
            assert!(refusal.hint.contains(advice), "{refusal}");
        }
    }

    // AV-15, with `available_mode_starts_new_replica_before_stopping_old_one` and
    // `av53_replaced_replica_gets_no_connections_and_shows_unfenced_until_node_returns`.
    #[test]
    fn mode_is_derived_from_the_stored_fields() {
        assert_eq!(Policy::STRICT.mode(), Mode::Strict);
        assert_eq!(Policy::AVAILABLE.mode(), Mode::Available);
        assert_eq!(Policy { replicas: 2, ..Policy::STRICT }.mode(), Mode::Replicated);
        for replicas in 0..3 {
            assert_eq!(Policy { replicas, ..Policy::STRICT }.has_lease(), replicas <= 1);
            assert!(!Policy { replicas, ..Policy::AVAILABLE }.has_lease());
        }
    }

    // AV-20: the bounds of each setting, and which go with one replica.
    // AV-1, with `av35_a_lost_replica_is_replaced`, `av2_replicas_are_not_moved_or_added_automatically` and
    // `av50_replica_fails_over_while_all_control_nodes_are_down`.
    // AV-22, with `workload_fails_back_to_the_preferred_node`, `replicas_return_to_preferred_nodes` and
    // `av27_failback_follows_node_order_in_every_mode`.
    #[test]
    fn accepts_only_valid_policies() {
        let one = Policy::default();
        let three = Policy { replicas: 3, ..Policy::default() };
        assert_eq!(three.replace_after_seconds, 15);
        let failback = |delay| Policy { failback_delay_seconds: Some(delay), ..one };
        for (policy, nodes, is_possible) in [
            (one, 0, true),
            (three, 0, true),
            (three, 3, true),
            (three, 2, false),
            (Policy { replicas: 0, ..one }, 0, false),
            (Policy { replicas: REPLICAS_MAX + 1, ..one }, 0, false),
            (Policy { drain_seconds: 9, ..one }, 0, true),
            (Policy { drain_seconds: 9, ..three }, 0, true),
            (Policy { drain_seconds: 601, ..three }, 0, false),
            (Policy { replace_after_seconds: 14, ..three }, 0, false),
            (Policy { max_unavailable: 0, ..three }, 0, false),
            (Policy { max_unavailable: 3, ..three }, 0, true),
            (Policy { max_surge: 1, ..one }, 0, false),
            (Policy { max_surge: 3, ..three }, 0, true),
            (Policy { max_surge: 4, ..three }, 0, false),
            (Policy { available_mode: true, ..three }, 0, false),
            (Policy { drain_seconds: 9, ..Policy::AVAILABLE }, 1, true),
            (failback(300), 2, true),
            (failback(0), 2, true),
            (failback(300), 0, false),
            (failback(3_601), 2, false),
        ] {
            assert_eq!(policy.check(nodes, || nodes).is_ok(), is_possible, "{policy:?} on {nodes} nodes");
        }
    }
}
