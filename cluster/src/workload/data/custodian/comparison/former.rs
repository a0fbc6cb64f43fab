//! What a host does with the data of one workload: it makes its own record fit the cluster's, and then sends or takes
//! copies. It does one job at a time, and hears only of views that are on the node's disk, so no restart takes it back.
//!
//! - `standing`: what the host knows of its data, whether anything may start on it, and what it reports
//! - `schedule`: which copy is due

use core::time::Duration;

use postroad_core::{
    behavior::{Behavior, Turn},
    retry::backoff,
    time::MonotonicTime,
};
use serde::{Deserialize, Serialize};

use self::schedule::{Schedule, receivers};
pub use self::{
    event::{Effect, Event, Job, Outcome},
    standing::{KnownCopy, Recorded, Standing, Transfer},
};
use crate::id::NodeId;
use crate::workload::data::{ChangeStep, DataRole, DataRoot, DataTrouble, DataView, Origin, Ownership, TroubleKind};

mod event;
mod schedule;
mod standing;

/// The waits before a job on the host's own data is tried again. A move's gap may include the first ones, and a disk
/// that is mounted again should not wait long either.
const RETRY_MIN: Duration = Duration::from_millis(200);
const RETRY_MAX: Duration = Duration::from_secs(15);

/// The state of a host towards the data of one workload.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Custodian {
    pub me: NodeId,
    /// Without a view the host only reads its record, which may forbid a start.
    pub view: Option<Box<DataView>>,
    pub standing: Standing,
    running: Option<Running>,
    /// Whether the record on disk may differ from the known one.
    is_stale: bool,
    failed: Option<Failed>,
    /// The node whose stream waits to be taken.
    offer: Option<NodeId>,
    schedule: Schedule,
    wakes_at: Option<MonotonicTime>,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
struct Running {
    job: Job,
    /// The roots that it was given.
    roots: Vec<DataRoot>,
    is_cancelled: bool,
    awaits_stop: bool,
    may_finish: bool,
}

/// A job on the host's own data that has failed.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
struct Failed {
    job: Job,
    trouble: DataTrouble,
    count: u32,
    retry_at: MonotonicTime,
}

fn step(ownership: &Ownership) -> Option<ChangeStep> {
    ownership.change.map(|change| change.step)
}

/// Whether the data has a root that a copy of these would lack. Such a copy cannot be promoted.
fn has_more(view: &DataView, roots: &[DataRoot]) -> bool {
    view.roots.iter().any(|root| !roots.contains(root))
}

impl Custodian {
    #[must_use]
    pub fn new(me: NodeId) -> Self {
        Self {
            me,
            view: None,
            standing: Standing::default(),
            running: None,
            is_stale: true,
            failed: None,
            offer: None,
            schedule: Schedule::default(),
            wakes_at: None,
        }
    }

    /// A trouble with this host's own data. One that will not pass ends a move that needs the host.
    fn trouble(&self, kind: TroubleKind, reason: String) -> DataTrouble {
        let ownership = self.view.as_ref().map(|view| &view.ownership);
        let change = ownership.and_then(|it| it.change.filter(|change| [it.owner, change.to].contains(&self.me)));
        let moving = change.filter(|change| matches!(change.step, ChangeStep::Copying | ChangeStep::Stopping));
        DataTrouble { kind, reason, of_move: moving.filter(|_| kind != TroubleKind::Failed).map(|change| change.id) }
    }

    /// What the host has to do before its record fits the view, or why it never will.
    fn duty(&self) -> Result<Option<Job>, DataTrouble> {
        if self.is_stale {
            return Ok(Some(Job::Read));
        }
        let Some(view) = self.view.as_deref().filter(|view| !view.ownership.is_doubted) else { return Ok(None) };
        let (own, term) = (self.standing.record_of(view.added), view.ownership.term);
        if let Some(own) = own.filter(|own| own.term > term) {
            let reason = format!("this host has recorded term {}, and the cluster knows only term {term}", own.term);
            return Err(self.trouble(TroubleKind::Superseded, reason));
        }
        if view.ownership.owner == self.me { self.duty_of_owner(view, own) } else { self.duty_of_other(view, own) }
    }

    fn duty_of_owner(&self, view: &DataView, own: Option<&Recorded>) -> Result<Option<Job>, DataTrouble> {
        let Ownership { term, since, origin, is_recorded, .. } = view.ownership;
        // A cluster that was restored from before the first copy takes this host for the owner, and nobody has chosen it.
        let is_unchosen = view.ownership.outcome.as_ref().is_none_or(|outcome| outcome.failure.is_some());
        let is_former = own.is_some_and(|own| !matches!(own.role, DataRole::Owner { .. }));
        let own = own.filter(|own| own.role == DataRole::Owner { since });
        if crate::mutation::forgets_lost_data() {
            let failed = self.failed.as_ref().filter(|it| it.trouble.kind == TroubleKind::Lost);
            if failed.is_some() || own.is_none() && is_recorded {
                return Ok(Some(Job::Found { since }));
            }
        }
        let Some(own) = own else {
            return match origin {
                _ if is_recorded => {
                    let reason = "this host has no record that it owns the data, so its disk was lost or replaced";
                    Err(self.trouble(TroubleKind::Lost, reason.to_owned()))
                }
                Origin::Own if is_former && is_unchosen => {
                    let reason = "this host has recorded that another node owns the data";
                    Err(self.trouble(TroubleKind::Superseded, reason.to_owned()))
                }
                Origin::Own => Ok(Some(Job::Found { since })),
                Origin::Moved(of) | Origin::Promoted(of) => Ok(Some(Job::TakeOver { of, since })),
            };
        };
        // That term is meant for its successor, unless the promotion is given up.
        let term = if step(&view.ownership) == Some(ChangeStep::Fencing) { own.term } else { term };
        Ok((own.term < term || !self.standing.has_checked(view)).then_some(Job::Confirm { term }))
    }

    fn duty_of_other(&self, view: &DataView, own: Option<&Recorded>) -> Result<Option<Job>, DataTrouble> {
        let (ownership, term) = (&view.ownership, view.ownership.term);
        let is_owner = |record: &Recorded| matches!(record.role, DataRole::Owner { .. });
        if ownership.discarding.contains(&self.me) {
            // The order is also for what an earlier workload of this name has left.
            return Ok(match &self.standing.record {
                Some(record) if is_owner(record) => Some(Job::StepDown { term: term.max(record.term) }),
                _ => (!self.standing.is_discarded).then_some(Job::Discard),
            });
        }
        if own.is_some_and(is_owner) {
            // After a move that was not its own, or with files that have changed since, it may have the only writes.
            let is_refused = self.failed.as_ref().is_some_and(|failed| match failed.job {
                Job::StandBy { .. } => matches!(failed.trouble.kind, TroubleKind::Occupied | TroubleKind::Lost),
                Job::StepDown { .. } => true,
                _ => false,
            });
            return Ok(Some(match ownership.origin {
                Origin::Moved(last) if !is_refused && !ownership.replaced.contains_key(&self.me) => {
                    Job::StandBy { term, moved: Some(last) }
                }
                _ => Job::StepDown { term },
            }));
        }
        if !receivers(ownership).any(|node| node == self.me) {
            return Ok(None);
        }
        if own.is_some_and(|own| own.role == DataRole::Replaced) {
            let reason = "this host has the files of a former owner, which stay until they are discarded";
            return Err(self.trouble(TroubleKind::Occupied, reason.to_owned()));
        }
        let is_ready = own.is_some_and(|own| own.term == term) && self.standing.has_checked(view);
        Ok((!is_ready).then_some(Job::StandBy { term, moved: None }))
    }

    /// Whether the view lets this host take a copy from that node.
    fn takes_from(&self, from: NodeId) -> bool {
        self.view.as_ref().map(|view| &view.ownership).is_some_and(|it| {
            it.owner == from
                && !it.is_doubted
                && step(it) != Some(ChangeStep::Fencing)
                && receivers(it).any(|node| node == self.me)
        })
    }

    /// Whether a job is still wanted. Only copies are broken off.
    fn may_go_on(&self, running: &Running) -> bool {
        let is_settled = || self.duty() == Ok(None);
        match running.job {
            // An owner that opens another stream has given this one up.
            Job::Receive { from } => is_settled() && self.takes_from(from) && self.offer != Some(from),
            Job::Send(transfer) => {
                let Some(ownership) = self.view.as_ref().map(|view| &view.ownership) else { return false };
                let fits = match ownership.change {
                    None => {
                        transfer.for_move.is_none()
                            && receivers(ownership).any(|node| node == transfer.to)
                            && self.view.as_ref().is_some_and(|view| !has_more(view, &running.roots))
                    }
                    Some(change) if transfer.for_move != Some(change.id) => false,
                    // A session that has begun anew would copy everything while the replica is stopped.
                    Some(change) => change.step == ChangeStep::Copying || running.awaits_stop,
                };
                fits && is_settled()
                    && (ownership.owner, ownership.term, ownership.is_doubted) == (self.me, transfer.term, false)
            }
            _ => true,
        }
    }

    fn begin(&mut self, job: Job, effects: &mut Vec<Effect>) {
        let roots = self.view.as_ref().map(|view| view.roots.clone()).unwrap_or_default();
        self.running = Some(Running { job, roots, is_cancelled: false, awaits_stop: false, may_finish: false });
        effects.push(Effect::Begin { job, view: self.view.clone() });
    }

    /// Begins or ends what the state asks for. Returns when it has to look again.
    fn follow(&mut self, turn: Turn, effects: &mut Vec<Effect>) -> Option<MonotonicTime> {
        if let Some(mut running) = self.running.take() {
            let is_stopping = self.view.as_ref().is_some_and(|it| step(&it.ownership) == Some(ChangeStep::Stopping));
            if !running.is_cancelled && !self.may_go_on(&running) {
                running.is_cancelled = true;
                effects.push(Effect::Cancel);
            } else if !running.is_cancelled && running.awaits_stop && is_stopping && !running.may_finish {
                running.may_finish = true;
                effects.push(Effect::Finish);
            }
            self.running = Some(running);
            return None;
        }
        let (at, job) = match self.duty() {
            Ok(Some(job)) => (self.failed.as_ref().filter(|it| it.job == job).map_or(turn.now, |it| it.retry_at), job),
            Ok(None) => {
                self.failed = None;
                self.next_copy(turn)?
            }
            Err(trouble) => {
                effects.extend(self.offer.take().map(|_| Effect::Refuse { trouble }));
                return None;
            }
        };
        if at > turn.now {
            return Some(at);
        }
        self.begin(job, effects);
        None
    }

    fn next_copy(&mut self, turn: Turn) -> Option<(MonotonicTime, Job)> {
        if let Some(from) = self.offer.filter(|from| self.takes_from(*from)) {
            self.offer = None;
            return Some((turn.now, Job::Receive { from }));
        }
        let view = self.view.as_deref().filter(|it| it.ownership.owner == self.me && !it.ownership.is_doubted)?;
        let last = self.standing.record_of(view.added)?.copy.as_ref();
        self.schedule.next(turn, view, last).map(|(at, transfer)| (at, Job::Send(transfer)))
    }

    fn changed(&mut self, now: MonotonicTime, view: Option<Box<DataView>>) {
        let tenure = |view: &Option<Box<DataView>>| view.as_ref().map(|it| (it.added, it.ownership.since));
        if tenure(&self.view) != tenure(&view) {
            self.schedule = Schedule::default();
        }
        if let Some(view) = view.as_deref().filter(|view| self.view.as_deref() != Some(*view)) {
            // An operator may have mended what has failed.
            self.failed.iter_mut().for_each(|failed| failed.retry_at = now);
            self.schedule.changed(view, self.view.as_ref().is_some_and(|known| has_more(view, &known.roots)));
        }
        self.standing.is_discarded &= view.as_ref().is_some_and(|view| view.ownership.discarding.contains(&self.me));
        self.view = view;
    }

    fn fail(&mut self, turn: Turn, job: Job, kind: TroubleKind, reason: String) {
        let count = self.failed.as_ref().filter(|it| it.job == job).map_or(0, |it| it.count).saturating_add(1);
        let retry_at = turn.now.saturating_add(backoff(&turn, count, RETRY_MIN, RETRY_MAX));
        self.failed = Some(Failed { job, trouble: self.trouble(kind, reason), count, retry_at });
    }

    fn ended(&mut self, turn: Turn, outcome: Outcome, effects: &mut Vec<Effect>) {
        let Some(Running { job, roots, .. }) = self.running.take() else { return };
        let is_done = matches!(outcome, Outcome::Done { .. });
        // A job that did not finish may have changed the record all the same.
        self.is_stale = !is_done;
        match job {
            Job::Found { .. } | Job::TakeOver { .. } | Job::Confirm { .. } | Job::StandBy { .. } => {
                self.standing.checked = is_done.then_some(roots);
            }
            Job::StepDown { .. } | Job::Discard => self.standing.checked = None,
            Job::Receive { .. } if !is_done => self.standing.checked = None,
            Job::Read | Job::Send(_) | Job::Receive { .. } => {}
        }
        match (job, outcome) {
            (_, Outcome::Done { record }) => {
                self.standing.take(turn, record);
                self.standing.is_discarded |= job == Job::Discard;
                self.failed.take_if(|failed| job != Job::Read || failed.job == Job::Read);
                if let Job::Send(transfer) = job {
                    self.schedule.sent(transfer, self.standing.record.and_then(|record| record.copy));
                }
            }
            (Job::Send(transfer), Outcome::Failed { kind, reason }) => {
                // If a recorded root is meant, and not one that the next start will make, the check says so.
                self.standing.checked.take_if(|_| kind == TroubleKind::Lost);
                // The leader takes these two for the loss of the owner, which no standby may bring about.
                let kind = match kind {
                    TroubleKind::Lost => TroubleKind::Failed,
                    TroubleKind::Superseded => TroubleKind::Unsound,
                    other => other,
                };
                if let Some(view) = &self.view {
                    self.schedule.failed(turn, view, transfer, DataTrouble { kind, reason, of_move: None });
                }
            }
            // The owner reports why a copy has failed.
            (Job::Receive { .. }, _) | (_, Outcome::Cancelled) => {}
            (_, Outcome::Failed { kind, reason }) => {
                if self.offer.take_if(|_| kind != TroubleKind::Failed).is_some() {
                    effects.push(Effect::Refuse { trouble: self.trouble(kind, reason.clone()) });
                }
                self.fail(turn, job, kind, reason);
            }
        }
    }

    /// Brings up to date what the rest of the node is told.
    fn describe(&mut self) {
        let trouble = match self.duty() {
            Err(trouble) => Some(trouble),
            Ok(_) => self.failed.as_ref().map(|failed| failed.trouble.clone()),
        };
        self.standing.trouble = self.schedule.trouble_of_move().or(trouble).or_else(|| self.schedule.trouble());
        self.standing.sending = self.running.as_ref().filter(|it| !it.is_cancelled).and_then(|it| match it.job {
            Job::Send(transfer) => Some((transfer, it.awaits_stop)),
            _ => None,
        });
    }
}

impl Behavior for Custodian {
    const NAME: &'static str = "custodian";
    type Event = Event;
    type Effect = Effect;

    fn on(&mut self, turn: Turn, event: Event, effects: &mut Vec<Effect>) {
        let (before, first) = (self.standing.clone(), effects.len());
        match event {
            Event::Changed { view } => self.changed(turn.now, view),
            Event::Ended { outcome } => self.ended(turn, outcome, effects),
            Event::AwaitsStop => self.running.iter_mut().for_each(|running| running.awaits_stop = true),
            Event::Offered { from } => {
                self.offer = Some(from);
                self.failed.iter_mut().for_each(|failed| failed.retry_at = turn.now);
            }
            Event::CheckFailed { kind, reason } => {
                self.standing.checked = None;
                if let Ok(Some(job)) = self.duty() {
                    self.fail(turn, job, kind, reason);
                }
            }
            Event::Timer => self.wakes_at = None,
        }
        let at = self.follow(turn, effects);
        if core::mem::replace(&mut self.wakes_at, at) != at {
            effects.push(Effect::WakeAt { at });
        }
        self.describe();
        if self.standing != before {
            let (standing, is_news) = (Box::new(self.standing.clone()), self.standing.is_news_after(&before));
            effects.insert(first, Effect::Publish { standing, is_news });
        }
    }
}
