//! The actor that orders certificates. It exists on every control node, but only the leader starts orders.

use std::{sync::Arc, time::Duration};

use postroad_cluster::{
    certificate::{
        CertificateAction, Progress,
        orderer::{Account, Answer, Effect, Event, Notice, Orderer, Setback, Survey, Task},
    },
    id::Version,
    refusal::{Refusal, code},
    sealed::Sealed,
    state::ClusterState,
};
use postroad_core::time::WallTime;
use postroad_raft::Consensus;
use postroad_runtime::{actor::EffectHandler, handle::Handle};
use postroad_trust::SecretValue;
use tokio::sync::{Mutex, Notify, oneshot};

use super::Certificates;
use crate::{
    agreement::ControlPlane,
    ports::acme::{AcmeClient, AcmeOrder},
};

type Me = Handle<Orderer>;

/// The keys of the actor's timers.
const TIMER: u64 = 0;
const DEADLINE: u64 = 1;

/// The dependencies that a control node needs to order certificates.
#[derive(Clone)]
pub(super) struct Dependencies {
    pub(super) consensus: Consensus,
    pub(super) control: Arc<dyn ControlPlane>,
    pub(super) client: Arc<dyn AcmeClient>,
}

/// The secrets of the current order. They are kept outside the behavior so that they never appear in a journal.
#[derive(Default)]
struct Secrets {
    order: Option<Box<dyn AcmeOrder>>,
    account: Option<SecretValue>,
    issued: Option<(SecretValue, WallTime)>,
    /// The encrypted form of `issued`. It is kept so that the cluster can recognize a retried proposal.
    sealed: Option<Sealed>,
}

pub(super) struct OrdererHandler {
    certificates: Arc<Certificates>,
    dependencies: Dependencies,
    secrets: Arc<Mutex<Secrets>>,
    /// Dropping it cancels the last call.
    call: Option<oneshot::Sender<()>>,
    survey_requested: Arc<Notify>,
}

impl OrdererHandler {
    pub(super) fn new(certificates: Arc<Certificates>, dependencies: Dependencies) -> Self {
        Self { certificates, dependencies, secrets: Arc::default(), call: None, survey_requested: Arc::default() }
    }

    fn call(&mut self, call: u64, order: Version, task: Task, me: &Me) {
        let (cancel, cancelled) = oneshot::channel();
        self.call = Some(cancel);
        let certificates = self.certificates.clone();
        let dependencies = self.dependencies.clone();
        let secrets = self.secrets.clone();
        let back = me.clone();
        me.spawn_in_trace(async move {
            let mut secrets = secrets.lock().await;
            let result = tokio::select! {
                biased;
                _ = cancelled => return,
                result = dependencies.perform(&certificates, &mut secrets, order, task) => result,
            };
            let retry_after = secrets.order.as_ref().map_or(Duration::ZERO, |order| order.retry_after());
            let _ = back.send(outcome(call, result, retry_after));
        });
    }
}

fn outcome(call: u64, result: Result<Answer, Setback>, retry_after: Duration) -> Event {
    match result {
        Ok(answer) => Event::Answered { call, answer },
        Err(setback) => Event::Failed { call, setback, retry_after },
    }
}

impl Dependencies {
    async fn propose(&self, action: CertificateAction) -> Result<Answer, Setback> {
        self.control.propose(action.into()).await.map(Answer::Recorded).map_err(Setback::Cluster)
    }

    async fn perform(
        &self,
        certificates: &Certificates,
        secrets: &mut Secrets,
        id: Version,
        task: Task,
    ) -> Result<Answer, Setback> {
        const IN_SEQUENCE: &str = "the behavior takes the steps of an order in their sequence";
        let order = secrets.order.as_mut();
        let done = |()| Answer::Done;
        let progress = match task {
            Task::Open => return self.open(certificates, secrets, id).await,
            Task::LogIn | Task::ConfirmDeactivation => {
                let key = secrets.account.as_ref().expect(IN_SEQUENCE);
                return order.expect(IN_SEQUENCE).log_in(key).await.map(done);
            }
            Task::Deactivate => return order.expect(IN_SEQUENCE).deactivate().await.map(done),
            Task::Place => return order.expect(IN_SEQUENCE).place().await.map(done),
            Task::FetchChallenge => return order.expect(IN_SEQUENCE).challenge().await.map(Answer::Challenge),
            Task::Respond => return order.expect(IN_SEQUENCE).respond().await.map(done),
            Task::AwaitProof => return order.expect(IN_SEQUENCE).await_proof().await.map(done),
            Task::Finalize => return order.expect(IN_SEQUENCE).finalize().await.map(done),
            Task::Download => {
                secrets.issued = Some(order.expect(IN_SEQUENCE).download().await?);
                return Ok(Answer::Done);
            }
            Task::CreateAccount => {
                let key = secrets.account.insert(self.client.account_key()?);
                Progress::Account(self.control.seal(key).await.map_err(Setback::Cluster)?)
            }
            Task::RecordAcceptance => Progress::Accepted,
            Task::RecordChallenge(challenge) => Progress::Challenge(challenge),
            Task::Store => {
                let (pem, expires) = secrets.issued.as_ref().expect(IN_SEQUENCE);
                let sealed = match secrets.sealed.take() {
                    Some(sealed) => sealed,
                    None => self.control.seal(pem).await.map_err(Setback::Cluster)?,
                };
                Progress::Issued { sealed: secrets.sealed.insert(sealed).clone(), expires: *expires }
            }
            Task::RecordFailure(failure) => Progress::Failed(failure),
        };
        self.propose(CertificateAction::Advance { order: id, progress }).await
    }

    async fn open(&self, certificates: &Certificates, secrets: &mut Secrets, id: Version) -> Result<Answer, Setback> {
        self.control.fetch_keys().await;
        let state = self.consensus.state();
        let records = &state.certificates;
        let order = records.order.as_ref().filter(|order| order.id == id);
        let Some((order, authority)) = order.zip(records.enabled()) else {
            return Err(Setback::Cluster(Refusal::new(code::VERSION_CHANGED, "the order has ended", "")));
        };
        tracing::info!(host = %order.host, directory = %authority.directory, "ordering a certificate");
        secrets.order = Some(self.client.open(authority.clone(), order.host.clone()).await?);
        secrets.account = records.account.as_ref().and_then(|sealed| certificates.node.open(sealed));
        Ok(Answer::Opened(match secrets.account {
            None => Account::Missing,
            Some(_) if records.is_account_outdated => Account::Outdated,
            Some(_) => Account::Current,
        }))
    }
}

/// Builds the orderer's view of this state. It is empty on a follower unless the current order belongs to this node,
/// because a node that loses leadership still finishes its order.
fn survey(certificates: &Certificates, state: &ClusterState, leads: bool) -> Survey {
    let order = state.certificates.order.as_deref();
    if !state.certificates.is_enabled || !leads && order.is_none_or(|order| order.by != certificates.node.me) {
        return Survey::default();
    }
    certificates.decide(state, |situation| {
        let mut survey = Survey { leads, agenda: situation.agenda(), ..Survey::default() };
        if let Some(order) = order.filter(|order| order.challenge.is_some()) {
            survey.confirmed = situation.answering(&order.host, order.id).0;
            let silent = situation.silent(&order.host, order.id);
            survey.silent = silent.iter().filter_map(|node| Some(state.nodes.get(node)?.name.to_string())).collect();
        }
        survey
    })
}

/// Sends the actor a survey when it asks for one, and when the survey has changed. Other changes of the state do not
/// wake the actor.
async fn follow(certificates: Arc<Certificates>, consensus: Consensus, wanted: Arc<Notify>, me: Me) {
    let mut applied = consensus.applied();
    let mut leadership = consensus.leadership();
    let mut known = Some(Survey::default());
    loop {
        let news = certificates.next_news();
        let state = consensus.state();
        let survey = survey(&certificates, &state, consensus.is_leader());
        if known.as_ref() != Some(&survey) {
            known = Some(survey.clone());
            let _ = me.send(Event::Surveyed { version: state.version, time: state.time, survey: Box::new(survey) });
        }
        drop(state);
        tokio::select! {
            biased;
            () = wanted.notified() => known = None,
            alive = applied.changed() => if !alive { return },
            alive = leadership.changed() => if !alive { return },
            () = news => {}
        }
    }
}

fn log(notice: Notice) {
    match notice {
        Notice::Issued { host } => tracing::info!(%host, "the certificate was issued"),
        Notice::NotIssued { host, reason } => tracing::warn!(%host, ?reason, "the certificate was not issued"),
        Notice::NotRecorded(refusal) => {
            tracing::warn!(%refusal, "the cluster did not record a step of a certificate order");
        }
        Notice::AccountRejected => {
            tracing::warn!("the CA no longer accepts the ACME account; replacing it");
        }
        Notice::AccountDeactivated => tracing::info!("the previous ACME account was deactivated"),
        Notice::AccountStillActive => tracing::warn!("the CA did not deactivate the previous ACME account"),
    }
}

impl EffectHandler<Orderer> for OrdererHandler {
    type Reply = ();

    fn handle_effect(&mut self, effect: Effect, me: &Me) {
        match effect {
            Effect::Survey => self.survey_requested.notify_one(),
            Effect::Begin { call, host } => {
                let dependencies = self.dependencies.clone();
                let by = self.certificates.node.me;
                let back = me.clone();
                me.spawn_in_trace(async move {
                    let result = dependencies.propose(CertificateAction::Begin { host, by }).await;
                    let _ = back.send(outcome(call, result, Duration::ZERO));
                });
            }
            Effect::Call { call, order, task } => self.call(call, order, task, me),
            Effect::Close => {
                self.call = None;
                self.secrets = Arc::default();
                me.cancel_timer(DEADLINE);
            }
            Effect::SetTimer(after) => me.set_timer_after(after, TIMER, Event::Timer),
            Effect::SetDeadline(at) => me.set_timer(at, DEADLINE, Event::Deadline),
            Effect::Log(notice) => log(notice),
        }
    }

    fn on_start(&mut self, me: &Me) -> Option<Event> {
        let certificates = Arc::clone(&self.certificates);
        let wanted = Arc::clone(&self.survey_requested);
        me.spawn(follow(certificates, self.dependencies.consensus.clone(), wanted, me.clone()));
        None
    }
}
