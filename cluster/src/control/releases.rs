//! Tracks the release that each node runs, and decides whether the format level can be raised.
//!
//! This is soft state: it arrives with every report and is never written to the Raft log.

use core::time::Duration;
use std::collections::BTreeMap;

use postroad_core::{collect::Collect, level::Level, time::MonotonicTime};
use serde::{Deserialize, Serialize};

use crate::{
    id::NodeId,
    limits::{RELEASE_CHARS_MAX, REPORT_STALE},
    printable::{cleaned, some},
    refusal::{Refusal, code},
    state::{ClusterState, NodeRecord},
};

/// The maximum number of nodes listed in an error message. `node list` shows the rest.
const NAMED_MAX: usize = 10;

/// The release information that a node announces.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Release {
    /// The version string. It is for display only, and no decision depends on it.
    pub version: String,
    /// The highest format level that the node can read.
    pub level: Level,
}

impl Release {
    /// The first release that reads `level`.
    #[must_use]
    pub fn first_at(level: Level) -> Self {
        Self { version: level.first_release().unwrap_or("unknown").to_owned(), level }
    }

    /// The release assumed for a node that does not announce one.
    #[must_use]
    pub fn unannounced() -> Self {
        Self::first_at(Level::FIRST)
    }

    /// Returns a sanitized copy of a peer's announcement that is safe to store and display.
    #[must_use]
    pub fn cleaned(&self) -> Self {
        Self { version: cleaned(&self.version, RELEASE_CHARS_MAX), level: self.level.max(Level::FIRST) }
    }
}

/// A node's last announcement.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Announced {
    pub release: Release,
    /// The age of the announcement, in milliseconds.
    pub age_ms: u64,
}

impl Announced {
    /// Creates an announcement with age zero, for a release that is known firsthand.
    #[must_use]
    pub const fn now(release: Release) -> Self {
        Self { release, age_ms: 0 }
    }

    /// Whether the announcement is recent enough to assume that the node still runs this release.
    #[must_use]
    pub fn is_fresh(&self) -> bool {
        u128::from(self.age_ms) <= REPORT_STALE.as_millis()
    }
}

pub type Announcements = BTreeMap<NodeId, Announced>;

/// Merges in the announcements that another control node received. For each node, the newer announcement wins.
pub fn merge(own: &mut Announcements, other: &Announcements) {
    for (node, Announced { release, age_ms }) in other {
        if own.get(node).is_none_or(|known| known.age_ms > *age_ms) {
            own.insert(*node, Announced { release: release.cleaned(), age_ms: *age_ms });
        }
    }
}

/// The members that must support a level before it is raised. A placeholder for a lost node runs no release, and its
/// new host can join only if it supports the cluster's level.
fn members_with_host(state: &ClusterState) -> impl Iterator<Item = (&NodeId, &NodeRecord)> {
    state.nodes.iter().filter(|(node, _)| !state.awaits_host(**node))
}

/// Returns a human-readable list of the members that are not known to support `level`, or `None` if all support it.
#[must_use]
pub fn behind(state: &ClusterState, announced: &Announcements, level: Level) -> Option<String> {
    let behind = members_with_host(state).filter_map(|(node, record)| match announced.get(node) {
        Some(Announced { release, .. }) if release.level < level => {
            Some(format!("{} (release {}, level {})", record.name, release.version, release.level))
        }
        Some(announced) if announced.is_fresh() => None,
        _ => Some(format!("{} (has not reported its release recently)", record.name)),
    });
    let mut names: Vec<String> = behind.collect();
    let more = names.len().saturating_sub(NAMED_MAX);
    names.truncate(NAMED_MAX);
    names.extend((more > 0).then(|| format!("and {more} more")));
    (!names.is_empty()).then(|| names.join(", "))
}

/// Builds a `LEVEL_TOO_LOW` error that lists the members that prevent raising the level.
#[must_use]
pub fn name_behind(state: &ClusterState, announced: &Announcements, message: &str) -> Refusal {
    let next = state.level.next();
    let Some(names) = behind(state, announced, next) else {
        let hint = "Raise the format level. After that, nodes cannot be downgraded to an earlier release: postroad \
            node raise-level";
        return Refusal::new(code::LEVEL_TOO_LOW, format!("{message}; every node supports level {next}"), hint);
    };
    let mut unreachable = Vec::new();
    let mut has_old_release = false;
    for (node, record) in members_with_host(state) {
        match announced.get(node) {
            Some(announced) if announced.is_fresh() => has_old_release |= announced.release.level < next,
            _ => unreachable.push(record.name.as_str()),
        }
    }
    let hint = match &state.cluster {
        Some(cluster) if !has_old_release => replacement_hint(cluster.as_str(), &unreachable),
        _ => format!(
            "Upgrade them to {}, or remove the nodes that no longer exist. Then run: postroad node raise-level",
            next.releases()
        ),
    };
    Refusal::new(code::LEVEL_TOO_LOW, format!("{message}; these nodes are behind: {names}"), hint)
}

/// Explains how to continue when unreachable nodes block an upgrade.
#[doc(hidden)]
#[must_use]
pub fn replacement_hint(cluster: &str, unreachable: &[&str]) -> String {
    let flags: String = unreachable.iter().take(NAMED_MAX).flat_map(|node| [" --off ", node, "=TARGET"]).collect();
    format!(
        "Start {}. If a host is permanently lost, replace it first, which loses any data that only it has: postroad \
         recover {cluster}{flags}",
        some(unreachable)
    )
}

/// The announcements that one control node has received.
#[derive(Debug, Default)]
pub struct Releases(BTreeMap<NodeId, ReleaseReport>);

#[derive(Debug)]
struct ReleaseReport {
    release: Release,
    /// When the node first announced this release. `None` from a restart of the wait until the next announcement.
    since: Option<MonotonicTime>,
    last: MonotonicTime,
}

impl Releases {
    /// Records an announcement. Only cluster members are kept, which bounds the table's size.
    pub fn heard(&mut self, state: &ClusterState, node: NodeId, release: &Release, now: MonotonicTime) {
        let release = release.cleaned();
        match self.0.get_mut(&node) {
            Some(known) if known.release == release => {
                known.since = known.since.or(Some(now));
                known.last = now;
            }
            _ => {
                self.0.insert(node, ReleaseReport { release, since: Some(now), last: now });
                self.0.retain(|node, _| state.nodes.contains_key(node));
            }
        }
    }

    /// Restarts the waiting period for every node. Only the leader hears from all nodes, so a new leader may have
    /// missed a temporary downgrade.
    pub fn restart_wait(&mut self) {
        for heard in self.0.values_mut() {
            heard.since = None;
        }
    }

    #[must_use]
    pub fn announced(&self, now: MonotonicTime) -> Announcements {
        let announced = |heard: &ReleaseReport| Announced {
            release: heard.release.clone(),
            age_ms: now.duration_since(heard.last).as_millis() as u64,
        };
        self.0.iter().map(|(node, heard)| (*node, announced(heard))).collect_map()
    }

    /// Whether the format level can be raised: every member supports the next level, no member has changed its release
    /// for `wait`, and no update is awaiting confirmation.
    #[must_use]
    pub fn may_raise(&self, state: &ClusterState, wait: Duration, now: MonotonicTime) -> bool {
        let waited = |heard: &ReleaseReport| heard.since.is_some_and(|since| heard.last.duration_since(since) >= wait);
        let has_waited = |node| self.0.get(node).is_some_and(waited);
        !state.updates.holds_level()
            && state.nodes.keys().all(has_waited)
            && behind(state, &self.announced(now), state.level.next()).is_none()
    }
}
