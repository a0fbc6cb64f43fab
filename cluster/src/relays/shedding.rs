//! Load shedding: detects when a relay is short of CPU, memory or file descriptors, and decides which requests it
//! rejects (RP-20).

use std::collections::BTreeMap;

use postroad_core::time::MonotonicTime;
use serde::{Deserialize, Serialize};

use crate::{
    id::{LinkId, NodeId},
    limits::{
        RELAY_BACKOFF_MIN, RELAY_BACKOFF_RETRY, RESERVED_SHARE_DIVISOR, RESOURCES_INTERVAL, SHORTAGE_CPU_PERCENT,
        SHORTAGE_DESCRIPTORS_MAX, SHORTAGE_LEFT_PERCENT, SHORTAGE_MEMORY_BYTES_MAX,
    },
    refusal::{Refusal, code},
};

/// The resource usage and headroom of a relay's process. The default value has no shortage.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Resources {
    /// The CPU usage over the last few seconds, as a percentage of the processors available to the process.
    pub cpu_percent: u8,
    pub memory_bytes: Supply,
    pub descriptors: Supply,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Supply {
    pub left: u64,
    pub total: u64,
}

impl Supply {
    /// Returns `None` while at least the margin is free. Otherwise returns whether the share for reserved links is also
    /// used up.
    fn shortage(self, margin_max: u64) -> Option<bool> {
        let margin = (self.total.saturating_mul(SHORTAGE_LEFT_PERCENT) / 100).min(margin_max);
        (self.left < margin).then_some(self.left <= margin / RESERVED_SHARE_DIVISOR)
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
enum Resource {
    Cpu,
    Memory,
    Descriptors,
}

/// The worst shortage of a relay.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Shortage {
    resource: Resource,
    /// Whether reserved links are also rejected.
    is_severe: bool,
    measured: MonotonicTime,
}

/// The kind of request that a node makes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Demand {
    Tunnel,
    ReservedTunnel,
    Lane,
}

/// Decides which requests a relay rejects under load.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Shedding {
    shortage: Option<Shortage>,
    /// When each consumer of a link was turned away because of a CPU shortage. The policy bounds the size of this map.
    #[serde(rename = "sent_away")]
    rejected_at: BTreeMap<LinkId, BTreeMap<NodeId, MonotonicTime>>,
}

impl Shedding {
    /// Records a measurement. `is_alone` means that the pool has no other relay in service.
    pub fn measured(&mut self, now: MonotonicTime, resources: Resources, is_alone: bool) {
        self.shortage = Shortage::detect(now, resources, is_alone);
        self.rejected_at.retain(|_, consumers| {
            consumers.retain(|_, since| now.duration_since(*since) < RELAY_BACKOFF_MIN);
            !consumers.is_empty()
        });
    }

    /// Returns an error if a lane should be rejected.
    #[must_use]
    pub fn lane(&self, now: MonotonicTime) -> Option<Refusal> {
        self.shortage?.refusal(now, Demand::Lane)
    }

    /// Returns an error if a tunnel should be rejected.
    ///
    /// A rejected node tries all other relays first (RP-21). If it comes back soon, those relays must be down, busy or
    /// unreachable. A CPU shortage then no longer rejects it, because slow service is better than none.
    pub fn tunnel(&mut self, now: MonotonicTime, link: LinkId, consumer: NodeId, is_reserved: bool) -> Option<Refusal> {
        let shortage = self.shortage?;
        let refusal = shortage.refusal(now, if is_reserved { Demand::ReservedTunnel } else { Demand::Tunnel })?;
        if shortage.resource != Resource::Cpu {
            return Some(refusal);
        }
        let since = self.rejected_at.entry(link).or_default().entry(consumer).or_insert(now);
        if now.duration_since(*since) >= RELAY_BACKOFF_MIN {
            *since = now;
        }
        // Requests that arrive sooner were sent before the node saw the rejection.
        (now.duration_since(*since) < RELAY_BACKOFF_RETRY).then_some(refusal)
    }
}

impl Shortage {
    /// Returns the worst shortage in a measurement. A CPU shortage slows flows down but does not break them, so it
    /// never rejects a reserved link. It is ignored on a relay that `is_alone` in its pool, where a rejection would
    /// only delay the connection.
    fn detect(now: MonotonicTime, resources: Resources, is_alone: bool) -> Option<Self> {
        let found = [
            (Resource::Cpu, (resources.cpu_percent >= SHORTAGE_CPU_PERCENT && !is_alone).then_some(false)),
            (Resource::Memory, resources.memory_bytes.shortage(SHORTAGE_MEMORY_BYTES_MAX)),
            (Resource::Descriptors, resources.descriptors.shortage(SHORTAGE_DESCRIPTORS_MAX)),
        ];
        let (is_severe, resource) =
            found.into_iter().filter_map(|(resource, is_severe)| Some((is_severe?, resource))).max()?;
        Some(Self { resource, is_severe, measured: now })
    }

    /// Returns an error if the request should be rejected and the measurement is still current.
    fn refusal(&self, now: MonotonicTime, demand: Demand) -> Option<Refusal> {
        let is_refused = match demand {
            Demand::Tunnel => true,
            Demand::ReservedTunnel => self.is_severe,
            // A flow uses less CPU on a lane than on its circuit, where it would stay if the lane were rejected.
            Demand::Lane => self.resource != Resource::Cpu,
        };
        let resource = match self.resource {
            Resource::Cpu => "CPU",
            Resource::Memory => "memory",
            Resource::Descriptors => "file descriptors",
        };
        (is_refused && now.duration_since(self.measured) <= 2 * RESOURCES_INTERVAL).then(|| {
            // RP-62: the text is kept stable.
            let message = format!("the relay refuses new tunnels under load: it is short of {resource}");
            Refusal::new(
                code::RELAY_OVERLOADED,
                message,
                "Give the relay more resources, or add another relay. To measure capacity: postroad relay test",
            )
        })
    }
}

#[cfg(test)]
mod tests {
    use core::time::Duration;

    use super::*;

    const NOW: MonotonicTime = MonotonicTime::ZERO;

    /// Returns whether an ordinary tunnel, a reserved tunnel and a lane are rejected.
    fn refused(resources: Resources, is_alone: bool, age: Duration) -> [bool; 3] {
        let shortage = Shortage::detect(NOW, resources, is_alone);
        let now = NOW.saturating_add(age);
        [Demand::Tunnel, Demand::ReservedTunnel, Demand::Lane]
            .map(|demand| shortage.is_some_and(|shortage| shortage.refusal(now, demand).is_some()))
    }

    #[test]
    fn resource_shortage_sheds_ordinary_links_before_reserved_links() {
        let plenty = Resources::default();
        let cpu = |cpu_percent| Resources { cpu_percent, ..plenty };
        let memory = |left: u64, total: u64| Resources {
            memory_bytes: Supply { left: left << 20, total: total << 20 },
            ..plenty
        };
        let descriptors = |left, total| Resources { descriptors: Supply { left, total }, ..plenty };
        let none = [false; 3];
        let ordinary = [true, false, true];
        let all = [true; 3];
        for (resources, expected) in [
            (plenty, none),
            (cpu(89), none),
            (cpu(90), [true, false, false]),
            (cpu(100), [true, false, false]),
            (memory(64, 65_536), none),
            (memory(63, 65_536), ordinary),
            (memory(16, 65_536), all),
            (memory(13, 128), none),
            (memory(12, 128), ordinary),
            (descriptors(102, 1_024), none),
            (descriptors(101, 1_024), ordinary),
            (descriptors(25, 1_024), all),
            (descriptors(1_024, 1 << 20), none),
            (Resources { cpu_percent: 100, ..descriptors(0, 1_024) }, all),
        ] {
            assert_eq!(refused(resources, false, RESOURCES_INTERVAL), expected, "{resources:?}");
            assert_eq!(refused(resources, false, RESOURCES_INTERVAL * 3), none, "outdated: {resources:?}");
        }
        assert_eq!([cpu(100), memory(0, 128)].map(|resources| refused(resources, true, Duration::ZERO)), [none, all]);
    }

    #[test]
    fn retrying_node_is_admitted_only_if_the_shortage_is_cpu() {
        let cpu = Resources { cpu_percent: 100, ..Resources::default() };
        let both = Resources { descriptors: Supply { left: 50, total: 1_000 }, ..cpu };
        let mut shedding = Shedding::default();
        for (ms, resources, link, consumer, is_refused) in [
            (0, cpu, 1, 1, true),
            (999, cpu, 1, 1, true),
            (1_000, cpu, 1, 1, false),
            (2_000, cpu, 2, 1, true),
            (2_000, cpu, 1, 2, true),
            (3_000, both, 1, 1, true),
            (29_999, cpu, 1, 1, false),
            (30_000, cpu, 1, 1, true),
            (60_000, Resources::default(), 1, 1, false),
        ] {
            let now = NOW.saturating_add(Duration::from_millis(ms));
            shedding.measured(now, resources, false);
            assert_eq!(shedding.tunnel(now, LinkId(link), NodeId(consumer), false).is_some(), is_refused, "{ms} ms");
        }
        assert_eq!(shedding, Shedding::default(), "old rejections should expire");
    }
}
