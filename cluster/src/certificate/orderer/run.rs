//! The steps of one order, from the account to the certificate. The cluster records each before the authority hears of
//! the next.

use core::time::Duration;

use postroad_core::time::MonotonicTime;
use serde::{Deserialize, Serialize};

use super::{Effect, Notice, Setback, Survey};
use crate::{
    certificate::{
        limits::{CHALLENGE_SPREAD_TIMEOUT, ORDER_LEASE, ORDER_PAUSE, ORDER_TIMEOUT},
        record::{Challenge, FailureCause, OrderFailure},
    },
    id::Version,
    printable::some,
    refusal::Refusal,
};

/// How often a step is repeated after a refused nonce, and the pause before that. The client sends each request three
/// times in a row, but an authority refuses many nonces while one of its servers restarts.
const NONCE_RETRIES: u32 = 8;
const NONCE_PAUSE: Duration = Duration::from_millis(500);

/// A step of an order, in their sequence.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Task {
    /// Prepare the requests to the authority, and decrypt the account's key.
    Open,
    LogIn,
    Deactivate,
    /// Log in again, which must fail: the client ignores the answer to a deactivation.
    ConfirmDeactivation,
    /// Make a key for a new account, and have the cluster store it.
    CreateAccount,
    Place,
    RecordAcceptance,
    FetchChallenge,
    RecordChallenge(Challenge),
    /// Have the authority look for the answer to its challenge.
    Respond,
    AwaitProof,
    /// Make the certificate's key, and ask for the certificate.
    Finalize,
    Download,
    /// Have the cluster store the certificate with its key.
    Store,
    RecordFailure(OrderFailure),
}

/// What came of a task.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Answer {
    Done,
    /// The version of the agreed state after the step.
    Recorded(Version),
    Opened(Account),
    /// Nothing if the authority remembers an earlier proof.
    Challenge(Option<Challenge>),
}

/// The cluster's account. It is replaced if it is lost, deactivated or outdated. No certificate depends on it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Account {
    Missing,
    Current,
    Outdated,
    /// This order has made it.
    New,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Run {
    pub(super) order: Version,
    host: String,
    began: MonotonicTime,
    /// The task that was called last, or the first one.
    task: Task,
    awaited: Awaited,
    /// How often that task was repeated.
    retries: u32,
    account: Account,
    /// Whether the authority has accepted the order.
    is_counted: bool,
    /// The nodes that serve the name, and have not confirmed the challenge in time.
    silent: Vec<String>,
    retry_after: Duration,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
enum Awaited {
    /// This node's copy of the agreed state does not have the order yet.
    Entry,
    Answer,
    Retry,
    /// The authority may ask any node that serves the name, and asks only once.
    Confirmations,
}

pub(super) enum Next {
    Wait,
    Call(Task),
    End,
    NotRecorded(Refusal),
}

impl Run {
    pub(super) const fn new(order: Version, host: String, began: MonotonicTime) -> Self {
        Self {
            order,
            host,
            began,
            task: Task::Open,
            awaited: Awaited::Entry,
            retries: 0,
            account: Account::Missing,
            is_counted: false,
            silent: Vec::new(),
            retry_after: Duration::ZERO,
        }
    }

    pub(super) fn calls(&mut self, task: Task) {
        self.retries = if task == self.task { self.retries } else { 0 };
        self.task = task;
        self.awaited = Awaited::Answer;
    }

    /// Whether the authority's part is over.
    const fn is_ending(&self) -> bool {
        matches!(self.task, Task::Store | Task::RecordFailure(_))
    }

    pub(super) fn surveyed(&self, version: Version, survey: &Survey) -> Next {
        if version < self.order || self.is_ending() {
            return Next::Wait;
        }
        // An operator has disabled ACME, or chosen another authority.
        if survey.agenda.order.as_ref().is_none_or(|order| order.id != self.order) {
            return Next::End;
        }
        match self.awaited {
            Awaited::Entry => Next::Call(Task::Open),
            Awaited::Confirmations if is_spread(survey) => Next::Call(Task::Respond),
            Awaited::Answer | Awaited::Retry | Awaited::Confirmations => Next::Wait,
        }
    }

    pub(super) fn answered(&mut self, answer: Answer, survey: &Survey, effects: &mut Vec<Effect>) -> Next {
        if let Answer::Opened(account) = answer {
            self.account = account;
        }
        Next::Call(match self.task {
            Task::Open if self.account == Account::Missing => Task::CreateAccount,
            Task::Open => Task::LogIn,
            // An outdated account is deactivated. Whoever has its key could otherwise order for the names that it has
            // proven.
            Task::LogIn if self.account == Account::Outdated => Task::Deactivate,
            Task::LogIn => Task::Place,
            Task::Deactivate => Task::ConfirmDeactivation,
            Task::ConfirmDeactivation => return replace_account(Notice::AccountStillActive, effects),
            Task::CreateAccount => {
                self.account = Account::New;
                Task::LogIn
            }
            Task::Place => {
                self.is_counted = true;
                Task::RecordAcceptance
            }
            Task::RecordAcceptance => Task::FetchChallenge,
            Task::FetchChallenge => match answer {
                Answer::Challenge(Some(challenge)) => Task::RecordChallenge(challenge),
                _ => Task::AwaitProof,
            },
            Task::RecordChallenge(_) if is_spread(survey) => Task::Respond,
            Task::RecordChallenge(_) => return self.wait(Awaited::Confirmations, CHALLENGE_SPREAD_TIMEOUT, effects),
            Task::Respond => Task::AwaitProof,
            Task::AwaitProof => Task::Finalize,
            Task::Finalize => Task::Download,
            Task::Download => Task::Store,
            Task::Store => {
                effects.push(Effect::Log(Notice::Issued { host: self.host.clone() }));
                return Next::End;
            }
            Task::RecordFailure(_) => return Next::End,
        })
    }

    pub(super) fn failed(
        &mut self,
        now: MonotonicTime,
        setback: Setback,
        retry_after: Duration,
        effects: &mut Vec<Effect>,
    ) -> Next {
        self.retry_after = retry_after;
        match (&self.task, setback) {
            (Task::RecordFailure(_), Setback::Cluster(refusal)) => Next::NotRecorded(refusal),
            // Storing is retried until an election is over, because authorities limit how many certificates they issue.
            (Task::Store, Setback::Cluster(refusal))
                if refusal.code.kind().may_help_elsewhere() && now.duration_since(self.began) < ORDER_LEASE =>
            {
                self.wait(Awaited::Retry, ORDER_PAUSE, effects)
            }
            // A refused nonce says nothing about the order, so the step is repeated (RFC 8555, 6.5).
            (_, setback) if setback.is("badNonce") && self.retries < NONCE_RETRIES => {
                self.retries += 1;
                self.wait(Awaited::Retry, NONCE_PAUSE, effects)
            }
            (Task::ConfirmDeactivation, _) => replace_account(Notice::AccountDeactivated, effects),
            // That is the answer for a deactivated account (RFC 8555, 7.3.6).
            (Task::LogIn, setback) if setback.is("unauthorized") && self.account != Account::New => {
                replace_account(Notice::AccountRejected, effects)
            }
            (_, setback) => self.give_up(setback, effects),
        }
    }

    pub(super) fn timer(&mut self, survey: &Survey, effects: &mut Vec<Effect>) -> Next {
        match self.awaited {
            Awaited::Entry | Awaited::Answer => Next::Wait,
            Awaited::Retry => Next::Call(self.task.clone()),
            // A dead node must not prevent a renewal.
            Awaited::Confirmations if survey.confirmed > 0 => {
                self.silent.clone_from(&survey.silent);
                Next::Call(Task::Respond)
            }
            Awaited::Confirmations => {
                let reason = "no node that serves the name has confirmed the challenge";
                self.give_up(Setback::Other(FailureCause::Cluster, reason.to_owned()), effects)
            }
        }
    }

    pub(super) fn deadline(&self, effects: &mut Vec<Effect>) -> Next {
        if self.is_ending() {
            return Next::Wait;
        }
        self.give_up(Setback::authority(format!("the order did not end within {} s", ORDER_TIMEOUT.as_secs())), effects)
    }

    fn wait(&mut self, awaited: Awaited, limit: Duration, effects: &mut Vec<Effect>) -> Next {
        self.awaited = awaited;
        effects.push(Effect::SetTimer(limit));
        Next::Wait
    }

    fn give_up(&self, setback: Setback, effects: &mut Vec<Effect>) -> Next {
        let (cause, mut reason, is_refusal) = setback.explain();
        if cause == FailureCause::Validation && !self.silent.is_empty() {
            // The silent nodes come first, because the end of a long reason is cut off.
            let silent = some(&self.silent);
            reason =
                format!("{silent} did not confirm the challenge, and the name's DNS records may lead there; {reason}");
        }
        effects.push(Effect::Log(Notice::NotIssued { host: self.host.clone(), reason: reason.clone() }));
        let is_counted = self.is_counted || is_refusal;
        let retry_after = self.retry_after;
        Next::Call(Task::RecordFailure(OrderFailure { cause, reason, is_counted, retry_after }))
    }
}

const fn is_spread(survey: &Survey) -> bool {
    survey.confirmed > 0 && survey.silent.is_empty()
}

fn replace_account(why: Notice, effects: &mut Vec<Effect>) -> Next {
    effects.push(Effect::Log(why));
    Next::Call(Task::CreateAccount)
}
