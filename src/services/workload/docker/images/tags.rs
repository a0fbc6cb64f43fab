//! Gives images this node's tags, and takes them away. An image keeps no other name that the node has caused, so the
//! engine's other names always are the operator's.

use std::{collections::BTreeSet, path::PathBuf, time::SystemTime};

use postroad_actors::ports::engine::EngineError;
use postroad_core::collect::Collect;
use tokio::sync::Mutex;

use super::{
    manifest::Digest,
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
    /// The name under which this node has just pulled or loaded it.
    pub(super) came_as: Option<Reference>,
    /// Whether the engine lacked it before that.
    pub(super) is_new: bool,
    /// As in a [`Record`].
    pub(super) blobs: Vec<Digest>,
}

impl Arrival {
    pub(super) fn found(image: LocalImage) -> Self {
        Self { image, came_as: None, is_new: false, blobs: Vec::new() }
    }

    /// Runs a pull or a load that gives an image this name.
    pub(super) async fn by(
        store: &Store,
        name: &Reference,
        fetch: impl Future<Output = Result<(), EngineError>>,
    ) -> Result<Self, EngineError> {
        let before = store.ids().await?;
        fetch.await?;
        let image = store.find(&name.to_string()).await?;
        let image = image.ok_or_else(|| EngineError::unavailable("the engine has not kept the image"))?;
        Ok(Self { is_new: !before.contains(&image.id), image, came_as: Some(name.clone()), blobs: Vec::new() })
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

    /// Whether this node has set the tag and not removed it, whatever others have done to it since.
    pub(super) async fn was_set(&self, tag: &str) -> bool {
        self.records.lock().await.by_tag.contains_key(tag)
    }

    /// The blobs that the containerd store is known to have.
    pub(super) async fn stored_blobs(&self) -> Result<BTreeSet<Digest>, EngineError> {
        let ids = self.store.ids().await?;
        let records = self.records.lock().await;
        let present = records.by_tag.values().filter(|record| ids.contains(&record.id));
        Ok(present.flat_map(|record| record.blobs.iter().copied()).collect_set())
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
        let blobs = match records.by_tag.get(tag) {
            Some(known) if known.id == image.id && arrival.blobs.is_empty() => known.blobs.clone(),
            _ => arrival.blobs.clone(),
        };
        let record = Record { id: image.id.clone(), is_ours, content, blobs, unclaimed_since };
        records.by_tag.insert(tag.to_owned(), record);
        records.store().await;
        self.store.tag(&image.id, tag).await?;
        if let Some(name) = &arrival.came_as {
            self.remove_first_name(name, &image.id, is_ours).await;
        }
        Ok(())
    }

    /// Removes the name under which an image has come.
    async fn remove_first_name(&self, name: &Reference, id: &str, is_ours: bool) {
        // Removing a tag would also remove the names by digest that the operator's image has.
        let removed = if name.digest.is_none() && !is_ours {
            self.store.untag(&name.to_string(), id).await
        } else {
            self.store.remove(&name.to_string()).await
        };
        if let Err(error) = removed {
            tracing::warn!(%name, %error, "an image keeps the name under which it has come");
        }
    }

    /// Sets a tag again that has been removed from an image that is still there, and says whether it has. `docker image
    /// prune --all` may leave an image that is in use only one of its tags.
    pub(super) async fn restore(&self, tag: &str) -> Result<bool, EngineError> {
        let Some(record) = self.records.lock().await.by_tag.get(tag).cloned() else { return Ok(false) };
        let Some(image) = self.store.find(&record.id).await? else { return Ok(false) };
        self.keep(&Arrival::found(image), tag, record.content, record.unclaimed_since).await.map(|()| true)
    }

    /// Removes an image that was fetched in vain. One that the engine had before only loses its new tag.
    pub(super) async fn discard(&self, arrival: &Arrival) {
        if let Some(name) = &arrival.came_as
            && (arrival.is_new || name.digest.is_none())
        {
            self.remove_first_name(name, &arrival.image.id, arrival.is_new).await;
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
