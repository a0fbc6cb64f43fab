//! The backup scheduler, which runs on the leader. It starts backups when they are due, and records their results in
//! the log.
//!
//! Whether a backup is due depends only on the log and the time. A new leader therefore resumes where the previous one
//! stopped, and a missed nightly backup runs immediately.
//!
//! A workload's first backup does not wait for the night. The scheduler requests it once a revision is proven.

use core::time::Duration;
use std::collections::{BTreeMap, BTreeSet};

use postroad_core::{
    behavior::{Behavior, DeliveryClass, Turn},
    codec::Since,
    collect::Collect as _,
    time::{MonotonicTime, WallTime},
};
use serde::{Deserialize, Serialize};

use super::{BackupCause, BackupError, BackupLog, BackupRun, BackupStep};
use crate::{
    id::{Name, NodeId, Version},
    workload::{
        archivist::view::{ErrandReport, ErrandState},
        limits::{BACKUP_RETRY_AFTER, BACKUP_RETRY_AFTER_MAX, BACKUPS_AT_ONCE, ERRAND_UNREPORTED_MAX},
        record::WorkloadRecords,
    },
};

const DAY_MS: u64 = 24 * 3_600_000;

/// How often the scheduler checks for due backups and unresponsive hosts.
const POLL_INTERVAL: Duration = Duration::from_secs(20);

/// The delay after each proposal, which prevents a failing proposal from being retried in a tight loop.
const AFTER_PROPOSAL: Duration = Duration::from_secs(1);

/// The maximum number of passwords in one proposal. It is small because the proposal has to wait until the control
/// nodes have stored a key for each password.
const PASSWORDS_PER_PROPOSAL: usize = 16;

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Scheduler {
    pub is_leader: bool,
    /// `None` while backups are disabled.
    pub agreed: Option<Agreed>,
    /// The latest report on each run.
    heard: BTreeMap<Name, RunReport>,
    is_proposing: bool,
    is_backing_up_cluster: bool,
    /// Nothing is started or proposed before this time.
    #[serde(rename = "rests_until")]
    paused_until: MonotonicTime,
    /// The workload whose first backup is being requested.
    #[serde(default, with = "Since::<6>")]
    requesting_first: Option<Name>,
    /// When the first backup of a workload may be requested again.
    #[serde(default, with = "Since::<6>")]
    first_retry_at: BTreeMap<Name, MonotonicTime>,
}

/// The part of the replicated state that the scheduler needs.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Agreed {
    pub settings: Version,
    pub since: WallTime,
    pub minute_of_day: u32,
    pub cluster: BackupLog,
    pub workloads: BTreeMap<Name, Subject>,
}

/// A workload that needs backups, because it has data or images that are not in any registry.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Subject {
    pub made: WallTime,
    /// The node that makes the backups. `None` while that is uncertain, or during a restore or an update.
    pub host: Option<NodeId>,
    pub has_password: bool,
    pub log: BackupLog,
    pub run: Option<BackupRun>,
    /// Whether the workload has a proven revision.
    #[serde(default, with = "Since::<6>")]
    pub is_proven: bool,
}

impl Subject {
    fn awaits_first_backup(&self) -> bool {
        let BackupLog { last, failure, requested, .. } = &self.log;
        let has_begun = last.is_some() || failure.is_some() || requested.is_some() || self.run.is_some();
        self.is_proven && self.host.is_some() && !has_begun
    }
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename = "Heard")]
struct RunReport {
    run: BackupRun,
    /// When the run's node last reported on it, or when this leader learned of the run if there has been no report.
    at: MonotonicTime,
    state: Option<ErrandState>,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum Event {
    LeadershipChanged {
        is_leader: bool,
    },
    StateChanged {
        agreed: Option<Box<Agreed>>,
    },
    Reported {
        from: NodeId,
        errands: BTreeMap<Name, ErrandReport>,
    },
    /// [`Effect::Propose`] or [`Effect::MakePasswords`] has finished, whether or not it succeeded.
    ProposalDone,
    /// [`Effect::BackUpCluster`] has ended, and its result was proposed.
    ClusterDone,
    Timer,
    /// [`Effect::RequestFirstBackup`] has finished, whether or not it made a request.
    FirstRequestDone,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum Effect {
    Propose {
        settings: Version,
        steps: BTreeMap<Name, BackupStep>,
    },
    /// Encrypt the passwords of these workloads' repositories, and propose them.
    MakePasswords {
        workloads: Vec<Name>,
    },
    /// Back up the cluster's state from this node, and propose the result.
    BackUpCluster,
    /// Send [`Event::Timer`] after this time, replacing any earlier request.
    WakeAfter {
        after: Duration,
    },
    /// Request a backup of this workload, unless its repository already has backups. Those are from an earlier workload
    /// with this name, and the operator may be about to restore the latest one.
    RequestFirstBackup {
        workload: Name,
    },
}

impl Agreed {
    /// Extracts the scheduler's state, or returns `None` if backups are disabled. `time` is the cluster time.
    #[must_use]
    pub fn of(records: &WorkloadRecords, time: WallTime) -> Option<Self> {
        let settings = records.backups.settings.as_ref()?;
        let mut workloads = BTreeMap::new();
        for (name, record) in records.workloads.iter().filter(|(_, record)| record.needs_backups()) {
            let backups = &record.backups;
            let subject = Subject {
                made: unless_reset(record.made, time),
                host: record.host_for_backup().filter(|_| !record.awaits_end_of_update()),
                has_password: backups.password.is_some(),
                log: backups.log.as_of(time),
                run: backups.run,
                is_proven: record.history.last_proven().is_some(),
            };
            workloads.insert(name.clone(), subject);
        }
        Some(Self {
            settings: settings.version,
            since: unless_reset(settings.since, time),
            minute_of_day: settings.target.minute_of_day,
            cluster: records.backups.cluster.as_of(time),
            workloads,
        })
    }
}

/// Returns `logged`, or the Unix epoch if `node reset-time` has set the cluster time back to before it.
#[must_use]
pub fn unless_reset(logged: WallTime, time: WallTime) -> WallTime {
    if logged > time { WallTime(0) } else { logged }
}

impl BackupLog {
    /// Returns the log without the attempts that ended after the cluster time, so that their future dates do not delay
    /// the next backup.
    #[must_use]
    pub fn as_of(&self, time: WallTime) -> Self {
        let mut log = self.clone();
        log.last.take_if(|last| last.ended > time);
        log.failure.take_if(|failure| failure.ended > time);
        log
    }
}

/// Returns when the next backup to a repository is due. Nightly backups that were missed before `since` are ignored.
#[must_use]
pub fn next_due(log: &BackupLog, since: WallTime, minute_of_day: u32) -> WallTime {
    if log.requested.is_some() {
        return WallTime(0);
    }
    if let Some(failure) = &log.failure {
        let wait = BACKUP_RETRY_AFTER.saturating_mul(2_u32.saturating_pow(failure.count.saturating_sub(1)));
        return failure.ended.after(wait.min(BACKUP_RETRY_AFTER_MAX));
    }
    let last = log.last.as_ref().map_or(since, |last| last.ended.max(since));
    let that_day = last.0 - last.0 % DAY_MS + u64::from(minute_of_day) * 60_000;
    WallTime(if that_day > last.0 { that_day } else { that_day.saturating_add(DAY_MS) })
}

impl Behavior for Scheduler {
    const NAME: &'static str = "backup-scheduler";
    type Event = Event;
    type Effect = Effect;

    fn on(&mut self, turn: Turn, event: Event, effects: &mut Vec<Effect>) {
        // Reports arrive frequently, and must not keep postponing the timer.
        let sets_timer = !matches!(event, Event::Reported { .. });
        match event {
            Event::LeadershipChanged { is_leader } if is_leader == self.is_leader => return,
            Event::LeadershipChanged { is_leader } => {
                self.is_leader = is_leader;
                self.heard.clear();
            }
            Event::StateChanged { agreed } => self.agreed = agreed.map(|agreed| *agreed),
            Event::Reported { from, errands } => self.record_report(turn.now, from, errands),
            Event::ProposalDone => {
                self.is_proposing = false;
                self.paused_until = turn.now.saturating_add(AFTER_PROPOSAL);
            }
            Event::ClusterDone => {
                self.is_backing_up_cluster = false;
                self.paused_until = turn.now.saturating_add(AFTER_PROPOSAL);
            }
            Event::FirstRequestDone => self.requesting_first = None,
            Event::Timer => {}
        }
        if !self.is_leader || self.agreed.is_none() {
            return;
        }
        self.record_runs(turn.now);
        let rest = self.paused_until.duration_since(turn.now);
        if rest.is_zero() {
            self.act(turn, effects);
            self.request_first_backup(turn.now, effects);
        }
        if sets_timer {
            effects.push(Effect::WakeAfter { after: if rest.is_zero() { POLL_INTERVAL } else { rest } });
        }
    }
}

impl Scheduler {
    /// Records a node's reports. Reports about runs that are not assigned to that node are ignored.
    fn record_report(&mut self, now: MonotonicTime, from: NodeId, errands: BTreeMap<Name, ErrandReport>) {
        for (name, report) in errands {
            if let Some(heard) = self.heard.get_mut(&name)
                && heard.run.id == report.id
                && heard.run.node() == from
            {
                heard.at = now;
                heard.state = Some(report.state);
            }
        }
    }

    fn record_runs(&mut self, now: MonotonicTime) {
        let Some(agreed) = &self.agreed else { return };
        self.heard.retain(|name, heard| agreed.workloads.get(name).and_then(|subject| subject.run) == Some(heard.run));
        for (name, subject) in &agreed.workloads {
            if let Some(run) = subject.run {
                self.heard.entry(name.clone()).or_insert(RunReport { run, at: now, state: None });
            }
        }
    }

    fn act(&mut self, turn: Turn, effects: &mut Vec<Effect>) {
        let Some(agreed) = &self.agreed else { return };
        let is_cluster_due = next_due(&agreed.cluster, agreed.since, agreed.minute_of_day) <= turn.wall;
        if is_cluster_due && !self.is_backing_up_cluster {
            self.is_backing_up_cluster = true;
            effects.push(Effect::BackUpCluster);
        }
        if self.is_proposing {
            return;
        }

        let mut steps = self.steps_of_runs(turn.now);
        steps.extend(runs_to_start(agreed, turn.wall).into_iter().map(|name| (name, BackupStep::Begun)));
        let without_password = agreed.workloads.iter().filter(|(_, subject)| !subject.has_password);
        let workloads: Vec<Name> =
            without_password.map(|(name, _)| name.clone()).take(PASSWORDS_PER_PROPOSAL).collect();
        if !steps.is_empty() {
            self.is_proposing = true;
            effects.push(Effect::Propose { settings: agreed.settings, steps });
        } else if !workloads.is_empty() {
            self.is_proposing = true;
            effects.push(Effect::MakePasswords { workloads });
        }
    }

    /// Handles one workload at a time, because each request runs restic on the leader.
    fn request_first_backup(&mut self, now: MonotonicTime, effects: &mut Vec<Effect>) {
        let Some(agreed) = &self.agreed else { return };
        self.first_retry_at.retain(|name, at| now < *at && agreed.workloads.contains_key(name));
        if self.requesting_first.is_some() {
            return;
        }
        let mut waiting = agreed.workloads.iter().filter(|(_, subject)| subject.awaits_first_backup());
        let Some((name, _)) = waiting.find(|(name, _)| !self.first_retry_at.contains_key(*name)) else { return };
        self.requesting_first = Some(name.clone());
        self.first_retry_at.insert(name.clone(), now.saturating_add(BACKUP_RETRY_AFTER));
        effects.push(Effect::RequestFirstBackup { workload: name.clone() });
    }

    fn steps_of_runs(&self, now: MonotonicTime) -> BTreeMap<Name, BackupStep> {
        let mut steps = BTreeMap::new();
        for (name, heard) in &self.heard {
            let run = heard.run.id;
            let step = match &heard.state {
                Some(ErrandState::BackedUp(result)) => BackupStep::Ended { run, result: result.clone() },
                Some(ErrandState::HandedOver) if heard.run.standby.is_none() => BackupStep::HandedOver { run },
                _ if now.duration_since(heard.at) >= ERRAND_UNREPORTED_MAX => {
                    let error = BackupError::new(BackupCause::Data, "the host does not answer, or runs no workloads");
                    BackupStep::Ended { run, result: Err(error) }
                }
                _ => continue,
            };
            steps.insert(name.clone(), step);
        }
        steps
    }
}

/// Selects the due backups to start, most overdue first. Each host gets only one at a time.
fn runs_to_start(agreed: &Agreed, now: WallTime) -> Vec<Name> {
    let runs = || agreed.workloads.values().filter_map(|subject| subject.run);
    let mut busy: BTreeSet<NodeId> = runs().map(|run| run.node()).collect_set();
    let mut due = BTreeSet::new();
    for (name, subject) in &agreed.workloads {
        let at = next_due(&subject.log, subject.made.max(agreed.since), agreed.minute_of_day);
        if let Some(host) = subject.host
            && subject.has_password
            && subject.run.is_none()
            && at <= now
        {
            due.insert((at, name, host));
        }
    }
    let mut begun = Vec::new();
    let free = BACKUPS_AT_ONCE.saturating_sub(runs().count());
    for (_, name, host) in due {
        if begun.len() < free && busy.insert(host) {
            begun.push(name.clone());
        }
    }
    begun
}

impl postroad_core::behavior::Event for Event {
    fn kind(&self) -> &'static str {
        match self {
            Self::LeadershipChanged { .. } => "leadership-changed",
            Self::StateChanged { .. } => "state-changed",
            Self::Reported { .. } => "reported",
            Self::ProposalDone => "proposal-done",
            Self::ClusterDone => "cluster-done",
            Self::Timer => "timer",
            Self::FirstRequestDone => "first-request-done",
        }
    }

    fn class(&self) -> DeliveryClass {
        match self {
            Self::LeadershipChanged { .. } => DeliveryClass::Latest { key: 0 },
            Self::StateChanged { .. } => DeliveryClass::Latest { key: u64::MAX },
            Self::Reported { from, .. } => DeliveryClass::Latest { key: from.0 },
            Self::ProposalDone | Self::ClusterDone | Self::FirstRequestDone | Self::Timer => DeliveryClass::Internal,
        }
    }
}
