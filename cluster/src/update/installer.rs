//! A node's behavior during an update run. It prepares the ordered release, hands over to it, and reports the outcome.
//!
//! The handover ends the process, so the installer persists nothing itself. The next process reads the order from its
//! snapshot and the outcome from the release port.

use core::time::Duration;

use postroad_core::{
    behavior::{Behavior, DeliveryClass, Turn},
    codec::Since,
};
use serde::{Deserialize, Serialize};

use super::{
    limits::{CHECK_INTERVAL, HANDOVER_PAUSE, HANDOVER_TRIES_MAX},
    view::{Order, Progress},
};
use crate::{
    archive::{Archive, Digest},
    id::Version,
    refusal::{Refusal, code},
};

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Installer {
    /// The version of this process.
    pub version: String,
    pub architecture: String,
    pub order: Option<Box<Order>>,
    /// The progress of the order.
    pub progress: Option<Progress>,
    /// The number of handovers that this process has attempted for the order.
    pub tries: u32,
    /// Set if this process was started by a restart instead of a handover. It holds the attempt that had ordered a
    /// replacement at that time, and the reason why the previous worker exited.
    #[serde(default, with = "Since::<3>")]
    pub restart: Option<(Version, String)>,
}

/// Builds the note for a node whose new worker did not keep running.
pub(super) fn restart_note(version: &str, reason: &str) -> String {
    format!("its worker of release {version} was restarted, because {reason}")
}

/// The status of the last handover to another binary.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum Standing {
    UnderWay,
    Done,
    Failed(Refusal),
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum Event {
    Ordered {
        order: Option<Box<Order>>,
    },
    Prepared {
        attempt: Version,
        result: Result<(), Refusal>,
    },
    /// The reply to [`Effect::Check`].
    Checked {
        /// The last attempt that the port knows.
        last: Option<(Version, Standing)>,
        /// The version to which the node can roll back.
        previous: Option<String>,
    },
    /// The port started the handover or rejected it.
    Begun {
        attempt: Version,
        result: Result<(), Refusal>,
    },
    CheckTimer,
    RetryTimer,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum Effect {
    /// Delete all archives except `keep`, then fetch, verify and test this one.
    Prepare { attempt: Version, archive: Box<Archive>, keep: Vec<Digest> },
    /// Ask the port what is installed.
    Check,
    /// Hand over to the binary in an archive, or to the previous binary if `archive` is `None`.
    Replace { attempt: Version, archive: Option<Digest>, force: bool },
    /// Send [`Event::CheckTimer`] later.
    CheckAfter { after: Duration },
    /// Send [`Event::RetryTimer`] later.
    RetryAfter { after: Duration },
    /// Report this from now on.
    Report { progress: Option<(Version, Progress)> },
}

impl postroad_core::behavior::Event for Event {
    fn kind(&self) -> &'static str {
        match self {
            Self::Ordered { .. } => "ordered",
            Self::Prepared { .. } => "prepared",
            Self::Checked { .. } => "checked",
            Self::Begun { .. } => "begun",
            Self::CheckTimer => "check-timer",
            Self::RetryTimer => "retry-timer",
        }
    }

    fn class(&self) -> DeliveryClass {
        match self {
            Self::Ordered { .. } => DeliveryClass::Latest { key: 0 },
            _ => DeliveryClass::Internal,
        }
    }
}

impl Installer {
    #[must_use]
    pub const fn new(version: String, architecture: String) -> Self {
        Self { version, architecture, order: None, progress: None, tries: 0, restart: None }
    }

    fn archive<'a>(&self, order: &'a Order) -> Option<&'a Archive> {
        order.archives.iter().flatten().find(|archive| archive.description.architecture == self.architecture)
    }

    fn begin(&self, order: &Order, effects: &mut Vec<Effect>) -> Progress {
        let is_prepared = order.archives.is_none() || order.version == self.version;
        match self.archive(order) {
            None if !is_prepared => Progress::Failed(format!("the update has no archive for {}", self.architecture)),
            _ if order.replaces => {
                effects.push(Effect::Check);
                Progress::Replacing
            }
            Some(archive) if !is_prepared => {
                let keep = order.archives.iter().flatten().map(|archive| archive.id).collect();
                effects.push(Effect::Prepare { attempt: order.attempt, archive: Box::new(archive.clone()), keep });
                Progress::Preparing
            }
            _ => Progress::Prepared,
        }
    }

    fn replace(&mut self, order: &Order, effects: &mut Vec<Effect>) -> Progress {
        self.tries += 1;
        let archive = self.archive(order).map(|archive| archive.id);
        effects.push(Effect::Replace { attempt: order.attempt, archive, force: order.force });
        Progress::Replacing
    }

    fn on_rejected(&self, refusal: &Refusal, effects: &mut Vec<Effect>) -> Progress {
        if refusal.code == code::RELEASE_DEFERRED && self.tries < HANDOVER_TRIES_MAX {
            effects.push(Effect::RetryAfter { after: HANDOVER_PAUSE });
            return Progress::Replacing;
        }
        Progress::Failed(refusal.to_string())
    }

    fn checked(
        &mut self,
        order: &Order,
        standing: Option<Standing>,
        previous: Option<&str>,
        effects: &mut Vec<Effect>,
    ) -> Progress {
        match standing {
            Some(Standing::Failed(refusal)) => self.on_rejected(&refusal, effects),
            Some(Standing::Done) | None if order.version == self.version => match &self.restart {
                Some((attempt, reason)) if *attempt == order.attempt && order.archives.is_some() => {
                    Progress::Failed(restart_note(&self.version, reason))
                }
                _ => Progress::Replaced,
            },
            Some(Standing::Done) => {
                Progress::Failed(format!("it runs {} after the replacement, and not {}", self.version, order.version))
            }
            None if order.archives.is_none() && previous != Some(&order.version) => {
                Progress::Failed(format!("it no longer has {} to go back to", order.version))
            }
            None if self.tries == 0 => self.replace(order, effects),
            Some(Standing::UnderWay) | None => {
                effects.push(Effect::CheckAfter { after: CHECK_INTERVAL });
                Progress::Replacing
            }
        }
    }

    /// Returns the progress after an event for the current order, or `None` if the event is outdated.
    fn follow(&mut self, order: &Order, event: Event, effects: &mut Vec<Effect>) -> Option<Progress> {
        Some(match (self.progress.as_ref()?, event) {
            (Progress::Preparing, Event::Prepared { attempt, result }) if attempt == order.attempt => {
                result.map_or_else(|refusal| Progress::Failed(refusal.to_string()), |()| Progress::Prepared)
            }
            (Progress::Replacing, Event::Checked { last, previous }) => {
                let standing = last.filter(|(attempt, _)| *attempt == order.attempt).map(|(_, standing)| standing);
                self.checked(order, standing, previous.as_deref(), effects)
            }
            (Progress::Replacing, Event::Begun { attempt, result: Err(refusal) }) if attempt == order.attempt => {
                self.on_rejected(&refusal, effects)
            }
            (Progress::Replacing, Event::Begun { .. } | Event::CheckTimer) => {
                effects.push(Effect::Check);
                Progress::Replacing
            }
            (Progress::Replacing, Event::RetryTimer) => self.replace(order, effects),
            _ => return None,
        })
    }

    fn reported(&self) -> Option<(Version, Progress)> {
        Some((self.order.as_ref()?.attempt, self.progress.clone()?))
    }
}

impl Behavior for Installer {
    const NAME: &'static str = "installer";
    type Event = Event;
    type Effect = Effect;

    fn on(&mut self, _turn: Turn, event: Event, effects: &mut Vec<Effect>) {
        let before = self.reported();
        match (event, self.order.clone()) {
            (Event::Ordered { order }, known) => {
                let task = |order: &Order| (order.attempt, order.replaces);
                if order.as_deref().map(task) != known.as_deref().map(task) {
                    self.progress = order.as_deref().map(|order| self.begin(order, effects));
                    self.tries = 0;
                }
                self.order = order;
            }
            (event, Some(order)) => {
                if let Some(progress) = self.follow(&order, event, effects) {
                    self.progress = Some(progress);
                }
            }
            (_, None) => {}
        }
        if self.reported() != before {
            effects.push(Effect::Report { progress: self.reported() });
        }
    }
}
