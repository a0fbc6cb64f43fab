//! Gives images this node's tags, and takes them away. An image keeps no other name that the node has caused, so the
//! engine's other names always are the operator's.

use std::{collections::BTreeSet, path::PathBuf, time::SystemTime};

use postroad_actors::ports::engine::EngineError;
use tokio::sync::Mutex;

use super::{
    records::{Content, Record, Records},
    reference::Reference,
    store::{LocalImage, Store},
};

#[derive(Debug)]
pub(super) struct Tags {
    store: Store,
    /// The lock is held while a tag changes, so that a clean-up cannot remove one that has just been set again.
    records: Mutex<Records>,
}

/// An image on the engine that may lack this node's tag.
pub(super) struct Arrival {
    pub(super) image: LocalImage,
    /// The name under which this node has just pulled it.
    pub(super) pulled_as: Option<Reference>,
    /// Whether the engine lacked it before that pull.
    pub(super) is_new: bool,
}

impl Arrival {
    pub(super) fn found(image: LocalImage) -> Self {
        Self { image, pulled_as: None, is_new: false }
    }

    /// Runs a pull of this name.
    pub(super) async fn by(
        store: &Store,
        name: &Reference,
        pull: impl Future<Output = Result<(), EngineError>>,
    ) -> Result<Self, EngineError> {
        let before = store.ids().await?;
        pull.await?;
        let image = store.find(&name.to_string()).await?;
        let image = image.ok_or_else(|| EngineError::unavailable("the pull has ended without an image"))?;
        Ok(Self { is_new: !before.contains(&image.id), image, pulled_as: Some(name.clone()) })
    }
}

impl Tags {
    pub(super) fn open(store: Store, file: PathBuf) -> Self {
        Self { store, records: Mutex::new(Records::open(file)) }
    }

    /// What an earlier pin or transfer has found out about the image with this id.
    pub(super) async fn content(&self, id: &str) -> Option<Content> {
        self.records.lock().await.by_tag.values().filter(|record| record.id == id).find_map(|record| record.content)
    }

    /// Tags an image, so that it survives `docker image prune` and a new build under its old name.
    pub(super) async fn keep(
        &self,
        arrival: &Arrival,
        tag: &str,
        content: Option<Content>,
        unclaimed_since: Option<SystemTime>,
    ) -> Result<(), EngineError> {
        let image = &arrival.image;
        let mut records = self.records.lock().await;
        // A record whose tag is gone says nothing: the operator may have removed the image, and loaded it again.
        let was_ours =
            |tag: &String| records.by_tag.get(tag).is_some_and(|known| known.is_ours && known.id == image.id);
        let is_ours = arrival.is_new || image.tags.iter().any(was_ours);
        let record = Record { id: image.id.clone(), is_ours, content, unclaimed_since };
        records.by_tag.insert(tag.to_owned(), record);
        records.store().await;
        self.store.tag(&image.id, tag).await?;
        let removed = match &arrival.pulled_as {
            // Removing a tag would also remove the names by digest that the operator's image has.
            Some(name) if name.digest.is_none() && !is_ours => self.store.untag(&name.to_string(), &image.id).await,
            Some(name) => self.store.remove(&name.to_string()).await,
            None => Ok(()),
        };
        if let Err(error) = removed {
            tracing::warn!(tag, %error, "an image keeps the name under which it was pulled");
        }
        Ok(())
    }

    /// Sets a tag again that has been removed from an image that is still there, and says whether it has. `docker image
    /// prune --all` may leave an image that is in use only one of its tags.
    pub(super) async fn restore(&self, tag: &str) -> Result<bool, EngineError> {
        let Some(record) = self.records.lock().await.by_tag.get(tag).cloned() else { return Ok(false) };
        let Some(image) = self.store.find(&record.id).await? else { return Ok(false) };
        self.keep(&Arrival::found(image), tag, record.content, record.unclaimed_since).await.map(|()| true)
    }

    /// Removes an image that was pulled in vain.
    pub(super) async fn discard(&self, arrival: &Arrival) {
        if let Some(name) = arrival.pulled_as.as_ref()
            && arrival.is_new
            && let Err(error) = self.store.remove(&name.to_string()).await
        {
            tracing::warn!(%name, %error, "an image that is of no use cannot be removed");
        }
    }

    /// Removes this node's tags other than these. An image that a container still uses waits for a later call.
    pub(super) async fn clean_up(&self, named: &BTreeSet<String>) -> Result<(), EngineError> {
        let mut records = self.records.lock().await;
        let mut outcome = Ok(());
        for (tag, record) in records.unused(named, SystemTime::now()) {
            match self.remove(&tag, &record).await {
                Ok(()) => {
                    tracing::info!(tag, "removed the tag of an image that no workload needs");
                    records.by_tag.remove(&tag);
                }
                Err(error) if error.is_transient() => {
                    outcome = Err(error);
                    break;
                }
                Err(error) => tracing::debug!(tag, %error, "an image that no workload needs stays for now"),
            }
        }
        records.store().await;
        outcome
    }

    async fn remove(&self, tag: &str, record: &Record) -> Result<(), EngineError> {
        match self.store.find(tag).await? {
            Some(image) if image.id == record.id && record.is_ours => self.store.remove(tag).await,
            Some(image) if image.id == record.id => self.store.untag(tag, &image.id).await,
            _ => Ok(()),
        }
    }
}
