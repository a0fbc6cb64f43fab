//! The actor that prepares and installs a release on its node when the node's snapshot orders an update.

use std::{collections::BTreeSet, sync::Arc};

use postroad_cluster::{
    archive::{Archive, Digest},
    id::Version,
    refusal::Refusal,
    update::installer::{Effect, Event, Installer, Standing},
};
use postroad_core::collect::Collect;
use postroad_runtime::{actor::EffectHandler, handle::Handle, locks::lock};

use super::Updates;
use crate::ports::release::{ArchiveFetcher, Attempt, Installation, Outcome, ReleaseStore};

type Me = Handle<Installer>;

pub(super) struct InstallerHandler {
    updates: Arc<Updates>,
    store: Arc<dyn ReleaseStore>,
}

impl InstallerHandler {
    pub(super) const fn new(updates: Arc<Updates>, store: Arc<dyn ReleaseStore>) -> Self {
        Self { updates, store }
    }

    fn check(&self) -> Event {
        let Installation { last, previous, .. } = self.store.installation();
        let standing = |outcome| match outcome {
            Outcome::UnderWay => Standing::UnderWay,
            Outcome::Done => Standing::Done,
            Outcome::Failed(refusal) => Standing::Failed(refusal),
        };
        Event::Checked { last: last.map(|(number, outcome)| (Version(number), standing(outcome))), previous }
    }
}

async fn prepare(
    store: Arc<dyn ReleaseStore>,
    fetcher: Arc<dyn ArchiveFetcher>,
    archive: Archive,
    keep: BTreeSet<Digest>,
) -> Result<(), Refusal> {
    store.retain(keep).await?;
    fetcher.fetch(archive.id, archive.bytes).await?;
    store.prepare(archive).await
}

/// Runs `work` and sends the resulting event to the actor. The leader's timeouts limit the wait.
fn finish(me: &Me, work: impl Future<Output = Event> + Send + 'static) {
    let back = me.clone();
    me.spawn(async move {
        let _ = back.send(work.await);
    });
}

impl EffectHandler<Installer> for InstallerHandler {
    type Reply = ();

    fn handle_effect(&mut self, effect: Effect, me: &Me) {
        match effect {
            Effect::Prepare { attempt, archive, keep } => {
                let store = Arc::clone(&self.store);
                let fetcher = Arc::clone(&self.updates.fetcher);
                let preparing = prepare(store, fetcher, *archive, keep.into_iter().collect_set());
                finish(me, async move { Event::Prepared { attempt, result: preparing.await } });
            }
            Effect::Check => {
                let _ = me.send(self.check());
            }
            Effect::Replace { attempt, archive, force } => {
                tracing::info!(%attempt, "replacing this node's binary for an update");
                let number = Attempt { number: attempt.0, force };
                let begun = archive.map_or_else(|| self.store.go_back(number), |id| self.store.install(id, number));
                finish(me, async move { Event::Begun { attempt, result: begun.await } });
            }
            Effect::CheckAfter { after } => me.set_timer_after(after, 0, Event::CheckTimer),
            Effect::RetryAfter { after } => me.set_timer_after(after, 0, Event::RetryTimer),
            Effect::Report { progress } => {
                *lock(&self.updates.progress) = progress;
                self.updates.report_soon.notify_waiters();
            }
        }
    }

    fn on_start(&mut self, _me: &Me) -> Option<Event> {
        *lock(&self.updates.progress) = None;
        let order = self.updates.node.snapshot()?.content.updates.order.clone()?;
        Some(Event::Ordered { order: Some(order) })
    }
}
