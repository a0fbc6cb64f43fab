//! Adds and removes this node's image tags. A pull or a load also gives an image another name, which the node removes
//! immediately. Any name other than the node's tags therefore belongs to the operator.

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
    /// The lock is held while a tag changes, so that a cleanup cannot remove a tag that was just set again.
    records: Mutex<Records>,
}

/// An image in the engine that may not have this node's tag yet.
pub(super) struct UntaggedImage {
    pub(super) image: LocalImage,
    /// The name under which this node just pulled or loaded the image.
    pub(super) source_name: Option<Reference>,
    /// Whether the engine did not have the image before.
    pub(super) is_new: bool,
    /// See [`Record::blobs`].
    pub(super) blobs: Vec<Digest>,
}

impl UntaggedImage {
    pub(super) fn existing(image: LocalImage) -> Self {
        Self { image, source_name: None, is_new: false, blobs: Vec::new() }
    }

    /// Runs a pull or a load that results in an image with this name.
    pub(super) async fn from_transfer(
        store: &Store,
        name: &Reference,
        fetch: impl Future<Output = Result<(), EngineError>>,
    ) -> Result<Self, EngineError> {
        let before = store.ids().await?;
        fetch.await?;
        let image = store.find(&name.to_string()).await?;
        let image = image.ok_or_else(|| EngineError::unavailable("the engine did not store the image"))?;
        Ok(Self { is_new: !before.contains(&image.id), image, source_name: Some(name.clone()), blobs: Vec::new() })
    }
}

impl Tags {
    pub(super) fn open(store: Store, file: PathBuf) -> Self {
        Self { store, records: Mutex::new(Records::open(file)) }
    }

    /// Returns the cached content of the image with this ID, from an earlier pin or transfer.
    pub(super) async fn content(&self, id: &str) -> Option<Content> {
        self.records.lock().await.by_tag.values().filter(|record| record.id == id).find_map(|record| record.content)
    }

    /// Returns whether this node set the tag and has not removed it, regardless of what others have done to it since.
    pub(super) async fn was_set(&self, tag: &str) -> bool {
        self.records.lock().await.by_tag.contains_key(tag)
    }

    /// Returns the blobs that the containerd store is known to have.
    pub(super) async fn stored_blobs(&self) -> Result<BTreeSet<Digest>, EngineError> {
        let ids = self.store.ids().await?;
        let records = self.records.lock().await;
        let existing = records.by_tag.values().filter(|record| ids.contains(&record.id));
        Ok(existing.flat_map(|record| record.blobs.iter().copied()).collect_set())
    }

    /// Tags an image, so that it survives `docker image prune` and a rebuild under its old name.
    pub(super) async fn keep(
        &self,
        untagged: &UntaggedImage,
        tag: &str,
        content: Option<Content>,
        unclaimed_since: Option<SystemTime>,
    ) -> Result<(), EngineError> {
        let image = &untagged.image;
        let mut records = self.records.lock().await;
        // An earlier record shows that this node fetched the image only if the image still has that record's tag. If
        // the tag is gone, the operator may have removed the image and loaded it again.
        let was_ours =
            |tag: &String| records.by_tag.get(tag).is_some_and(|known| known.is_ours && known.id == image.id);
        let is_ours = untagged.is_new || image.tags.iter().any(was_ours);
        let blobs = match records.by_tag.get(tag) {
            Some(known) if known.id == image.id && untagged.blobs.is_empty() => known.blobs.clone(),
            _ => untagged.blobs.clone(),
        };
        let record = Record { id: image.id.clone(), is_ours, content, blobs, unclaimed_since };
        records.by_tag.insert(tag.to_owned(), record);
        records.store().await;
        self.store.tag(&image.id, tag).await?;
        if let Some(name) = &untagged.source_name {
            self.remove_first_name(name, &image.id, is_ours).await;
        }
        Ok(())
    }

    /// Removes the name under which an image was pulled or loaded.
    async fn remove_first_name(&self, name: &Reference, id: &str, is_ours: bool) {
        // If the image belongs to the operator, remove only this tag. A normal removal would also delete the image's
        // `NAME@DIGEST` references.
        let removed = if name.digest.is_none() && !is_ours {
            self.store.untag(&name.to_string(), id).await
        } else {
            self.store.remove(&name.to_string()).await
        };
        if let Err(error) = removed {
            tracing::warn!(%name, %error, "could not remove the name under which an image was received");
        }
    }

    /// Restores a tag that was removed from an image that still exists, and returns whether it did. `docker image prune
    /// --all` may strip an image that is in use of all but one tag.
    pub(super) async fn restore(&self, tag: &str) -> Result<bool, EngineError> {
        let Some(record) = self.records.lock().await.by_tag.get(tag).cloned() else { return Ok(false) };
        let Some(image) = self.store.find(&record.id).await? else { return Ok(false) };
        self.keep(&UntaggedImage::existing(image), tag, record.content, record.unclaimed_since).await.map(|()| true)
    }

    /// Removes an image that was fetched but turned out to be unusable. An image that the engine already had only loses
    /// its new tag.
    pub(super) async fn discard(&self, untagged: &UntaggedImage) {
        if let Some(name) = &untagged.source_name
            && (untagged.is_new || name.digest.is_none())
        {
            self.remove_first_name(name, &untagged.image.id, untagged.is_new).await;
        }
    }

    /// Removes this node's tags except those in `named`. An image that a container still uses is left for a later call.
    pub(super) async fn clean_up(&self, named: &BTreeSet<String>) -> Result<(), EngineError> {
        let mut records = self.records.lock().await;
        let mut outcome = Ok(());
        for (tag, record) in records.unused(named, SystemTime::now()) {
            match self.remove(&tag, &record).await {
                Ok(()) => {
                    tracing::info!(tag, "untagged an unused image");
                    records.by_tag.remove(&tag);
                }
                Err(error) if error.is_transient() => {
                    outcome = Err(error);
                    break;
                }
                Err(error) => tracing::debug!(tag, %error, "could not remove an unused image yet"),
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
