//! The state machine of one ACME order, from the account to the certificate. The cluster records each step before the
//! next request goes to the certificate authority (CA).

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

/// How often a step is retried after a rejected nonce, and the pause before each retry. The ACME client already tries
/// each request three times, but a CA rejects many nonces while one of its servers restarts.
const NONCE_RETRIES: u32 = 8;
const NONCE_PAUSE: Duration = Duration::from_millis(500);

/// The steps of an order, in sequence.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Task {
    /// Set up the connection to the CA and decrypt the account key.
    Open,
    LogIn,
    Deactivate,
    /// Log in again, which must fail. This is needed because the ACME client ignores the response to a deactivation.
    ConfirmDeactivation,
    /// Generate a key for a new account and store it in the cluster.
    CreateAccount,
    Place,
    RecordAcceptance,
    FetchChallenge,
    RecordChallenge(Challenge),
    /// Ask the CA to validate the challenge.
    Respond,
    AwaitProof,
    /// Generate the certificate's key and request the certificate.
    Finalize,
    Download,
    /// Store the certificate and its key in the cluster.
    Store,
    RecordFailure(OrderFailure),
}

/// The result of a task.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Answer {
    Done,
    /// The version of the cluster state after the step.
    Recorded(Version),
    Opened(Account),
    /// `None` if the CA still has a valid authorization for the name.
    Challenge(Option<Challenge>),
}

/// The state of the cluster's ACME account. The account is replaced if it is lost, deactivated or outdated. No
/// certificate depends on it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Account {
    Missing,
    Current,
    Outdated,
    /// The current order created the account.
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
    /// How often that task has been retried.
    retries: u32,
    account: Account,
    /// Whether the CA has accepted the order.
    is_counted: bool,
    /// The nodes that serve the name but did not confirm the challenge in time.
    silent: Vec<String>,
    retry_after: Duration,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
enum Awaited {
    /// This node's copy of the cluster state does not have the order yet.
    Entry,
    Answer,
    Retry,
    /// Waiting for the ingress nodes to confirm the challenge. The CA may query any node that serves the name, and it
    /// tries only once.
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

    /// Whether the exchange with the CA is over.
    const fn is_ending(&self) -> bool {
        matches!(self.task, Task::Store | Task::RecordFailure(_))
    }

    pub(super) fn on_survey(&self, version: Version, survey: &Survey) -> Next {
        if version < self.order || self.is_ending() {
            return Next::Wait;
        }
        // An operator has disabled ACME or chosen a different CA.
        if survey.agenda.order.as_ref().is_none_or(|order| order.id != self.order) {
            return Next::End;
        }
        match self.awaited {
            Awaited::Entry => Next::Call(Task::Open),
            Awaited::Confirmations if is_challenge_propagated(survey) => Next::Call(Task::Respond),
            Awaited::Answer | Awaited::Retry | Awaited::Confirmations => Next::Wait,
        }
    }

    pub(super) fn on_response(&mut self, answer: Answer, survey: &Survey, effects: &mut Vec<Effect>) -> Next {
        if let Answer::Opened(account) = answer {
            self.account = account;
        }
        Next::Call(match self.task {
            Task::Open if self.account == Account::Missing => Task::CreateAccount,
            Task::Open => Task::LogIn,
            // Deactivate an outdated account. Otherwise anyone with its key could order certificates for the names that
            // it has validated.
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
            Task::RecordChallenge(_) if is_challenge_propagated(survey) => Task::Respond,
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
            // Retry storing long enough to outlast a leader election, because CAs limit how many certificates they
            // issue.
            (Task::Store, Setback::Cluster(refusal))
                if refusal.code.kind().may_help_elsewhere() && now.duration_since(self.began) < ORDER_LEASE =>
            {
                self.wait(Awaited::Retry, ORDER_PAUSE, effects)
            }
            // A rejected nonce says nothing about the order, so retry the step (RFC 8555, 6.5).
            (_, setback) if setback.is("badNonce") && self.retries < NONCE_RETRIES => {
                self.retries += 1;
                self.wait(Awaited::Retry, NONCE_PAUSE, effects)
            }
            (Task::ConfirmDeactivation, _) => replace_account(Notice::AccountDeactivated, effects),
            // This is the response for a deactivated account (RFC 8555, 7.3.6).
            (Task::LogIn, setback) if setback.is("unauthorized") && self.account != Account::New => {
                replace_account(Notice::AccountRejected, effects)
            }
            (_, setback) => self.abort(setback, effects),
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
                self.abort(Setback::Other(FailureCause::Cluster, reason.to_owned()), effects)
            }
        }
    }

    pub(super) fn deadline(&self, effects: &mut Vec<Effect>) -> Next {
        if self.is_ending() {
            return Next::Wait;
        }
        self.abort(Setback::authority(format!("the order did not end within {} s", ORDER_TIMEOUT.as_secs())), effects)
    }

    fn wait(&mut self, awaited: Awaited, limit: Duration, effects: &mut Vec<Effect>) -> Next {
        self.awaited = awaited;
        effects.push(Effect::SetTimer(limit));
        Next::Wait
    }

    fn abort(&self, setback: Setback, effects: &mut Vec<Effect>) -> Next {
        let (cause, mut reason, is_refusal) = setback.explain();
        if cause == FailureCause::Validation && !self.silent.is_empty() {
            // Name the unconfirmed nodes first, because a long reason is truncated.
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

const fn is_challenge_propagated(survey: &Survey) -> bool {
    survey.confirmed > 0 && survey.silent.is_empty()
}

fn replace_account(why: Notice, effects: &mut Vec<Effect>) -> Next {
    effects.push(Effect::Log(why));
    Next::Call(Task::CreateAccount)
}
