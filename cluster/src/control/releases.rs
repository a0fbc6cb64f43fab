//! Which release each node reports that it runs, and whether the format level may rise.
//!
//! This is soft state: it comes with every report and never enters the log.

use core::time::Duration;
use std::collections::BTreeMap;

use postroad_core::{collect::Collect, level::Level, time::MonotonicTime};
use serde::{Deserialize, Serialize};

use crate::{
    id::NodeId,
    limits::{RELEASE_CHARS_MAX, REPORT_STALE},
    printable::cleaned,
    refusal::{Refusal, code},
    state::ClusterState,
};

/// So many nodes are named in a refusal; `node list` shows the rest.
const NAMED_MAX: usize = 10;

/// What a node announces of its program.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Release {
    /// Text for people; nothing is decided by it.
    pub version: String,
    /// The highest format level that it reads.
    pub level: Level,
}

impl Release {
    /// The first release that reads `level`.
    #[must_use]
    pub fn first_at(level: Level) -> Self {
        Self { version: level.first_release().unwrap_or("unknown").to_owned(), level }
    }

    /// The release of a node that announces none.
    #[must_use]
    pub fn unannounced() -> Self {
        Self::first_at(Level::FIRST)
    }

    /// What a peer has announced, as it may be kept and shown.
    #[must_use]
    pub fn cleaned(&self) -> Self {
        Self { version: cleaned(&self.version, RELEASE_CHARS_MAX), level: self.level.max(Level::FIRST) }
    }
}

/// A node's last announcement.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Announced {
    pub release: Release,
    /// How long ago it came, in milliseconds.
    pub age_ms: u64,
}

impl Announced {
    /// What is known at first hand, at this moment.
    #[must_use]
    pub const fn now(release: Release) -> Self {
        Self { release, age_ms: 0 }
    }

    /// Whether the node still runs this release, as far as anybody can know.
    #[must_use]
    pub fn is_fresh(&self) -> bool {
        u128::from(self.age_ms) <= REPORT_STALE.as_millis()
    }
}

pub type Announcements = BTreeMap<NodeId, Announced>;

/// Adds what another control node has heard. The newer announcement of a node counts.
pub fn merge(own: &mut Announcements, other: &Announcements) {
    for (node, Announced { release, age_ms }) in other {
        if own.get(node).is_none_or(|known| known.age_ms > *age_ms) {
            own.insert(*node, Announced { release: release.cleaned(), age_ms: *age_ms });
        }
    }
}

/// The members that are not known to read `level` now, for people; nothing if all do.
#[must_use]
pub fn behind(state: &ClusterState, announced: &Announcements, level: Level) -> Option<String> {
    let behind = state.nodes.iter().filter_map(|(node, record)| match announced.get(node) {
        Some(Announced { release, .. }) if release.level < level => {
            Some(format!("{} (release {}, level {})", record.name, release.version, release.level))
        }
        Some(announced) if announced.is_fresh() => None,
        _ => Some(format!("{} (it has not reported its release lately)", record.name)),
    });
    let mut names: Vec<String> = behind.collect();
    let more = names.len().saturating_sub(NAMED_MAX);
    names.truncate(NAMED_MAX);
    names.extend((more > 0).then(|| format!("and {more} more")));
    (!names.is_empty()).then(|| names.join(", "))
}

/// Adds to a `LEVEL_TOO_LOW` which members keep the level from rising.
#[must_use]
pub fn name_behind(state: &ClusterState, announced: &Announcements, message: &str) -> Refusal {
    let next = state.level.next();
    let Some(names) = behind(state, announced, next) else {
        let hint = "Raise the level; afterwards no node can go back to an earlier release: postroad node raise-level";
        return Refusal::new(code::LEVEL_TOO_LOW, format!("{message}; every node reads level {next}"), hint);
    };
    let hint =
        format!("Run {} on them, or remove those that are gone; then: postroad node raise-level", next.releases());
    Refusal::new(code::LEVEL_TOO_LOW, format!("{message}; these nodes are behind: {names}"), hint)
}

/// What one control node has heard.
#[derive(Debug, Default)]
pub struct Releases(BTreeMap<NodeId, Heard>);

#[derive(Debug)]
struct Heard {
    release: Release,
    /// Since when the node announces this release; nothing until the next announcement after a restart of the wait.
    since: Option<MonotonicTime>,
    last: MonotonicTime,
}

impl Releases {
    /// Notes an announcement. Only members are kept, which bounds the table.
    pub fn heard(&mut self, state: &ClusterState, node: NodeId, release: &Release, now: MonotonicTime) {
        let release = release.cleaned();
        match self.0.get_mut(&node) {
            Some(known) if known.release == release => {
                known.since = known.since.or(Some(now));
                known.last = now;
            }
            _ => {
                self.0.insert(node, Heard { release, since: Some(now), last: now });
                self.0.retain(|node, _| state.nodes.contains_key(node));
            }
        }
    }

    /// Starts every node's waiting time again. Only the leader hears all nodes, so a new one may have missed that a node went
    /// back for a while.
    pub fn restart_wait(&mut self) {
        for heard in self.0.values_mut() {
            heard.since = None;
        }
    }

    #[must_use]
    pub fn announced(&self, now: MonotonicTime) -> Announcements {
        let announced = |heard: &Heard| Announced {
            release: heard.release.clone(),
            age_ms: now.duration_since(heard.last).as_millis() as u64,
        };
        self.0.iter().map(|(node, heard)| (*node, announced(heard))).collect_map()
    }

    /// Whether every member reads the next level now, none has changed its release for `wait`, and no update
    /// waits for its confirmation.
    #[must_use]
    pub fn may_raise(&self, state: &ClusterState, wait: Duration, now: MonotonicTime) -> bool {
        let waited = |heard: &Heard| heard.since.is_some_and(|since| heard.last.duration_since(since) >= wait);
        let has_waited = |node| self.0.get(node).is_some_and(waited);
        !state.updates.holds_level()
            && state.nodes.keys().all(has_waited)
            && behind(state, &self.announced(now), state.level.next()).is_none()
    }
}
