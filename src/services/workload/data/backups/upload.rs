//! Puts a workload's files into a snapshot, with a manifest and the images that no registry has.
//!
//! restic runs at the top of the scratch directory. So the snapshot has a standby's roots at their own paths, and those
//! of a stage at their places below the top. Both stay the same from night to night, so restic finds the
//! last snapshot, and skips the files of a standby that have not changed since.

use std::{
    fs::{self, File},
    io,
    os::unix::fs::MetadataExt as _,
    path::{Path, PathBuf},
};

use postroad_actors::ports::{
    backup::{BackupContent, Repository},
    data::WantedData,
};
use postroad_cluster::{
    printable::shortened,
    workload::{
        backup::{BackupCause, BackupError, BackupResult},
        container::PinnedImage,
        limits::DATA_REASON_BYTES_MAX,
    },
};
use postroad_copier::Error;

use super::{
    location::{self, Purpose},
    manifest::{self, Manifest},
    on_own_disk, on_share,
};
use crate::workload::{
    data::{Found, SystemData, in_time, layout, on_disk, refuse_unfit, scratch::Scratch},
    restic::{Pace, failure},
};

#[expect(clippy::needless_pass_by_value, reason = "it is the argument of `map_err`")]
fn of_data(error: Error) -> BackupError {
    BackupError::new(BackupCause::Data, shortened(&error.to_string(), DATA_REASON_BYTES_MAX - 1))
}

/// The room that a file or a tree takes, without holes. It fails if the top is missing, which restic would pass over.
fn stored_bytes(top: &Path) -> io::Result<u64> {
    let mut bytes = 0;
    let mut left = vec![top.to_owned()];
    while let Some(path) = left.pop() {
        let named = |error: io::Error| io::Error::new(error.kind(), format!("{}: {error}", path.display()));
        let about = fs::symlink_metadata(&path).map_err(named)?;
        if !about.is_dir() {
            bytes += about.len().min(about.blocks() * 512) / about.nlink().max(1);
            continue;
        }
        for entry in fs::read_dir(&path).map_err(named)? {
            left.push(entry?.path());
        }
    }
    Ok(bytes)
}

impl SystemData {
    /// Finds the data's own roots, and checks that the repository is not among them.
    async fn find_for_backup(&self, repository: &Repository, data: &WantedData) -> Result<Vec<Found>, BackupError> {
        let all = in_time(self.find_all(&data.workload, &data.roots)).await.map_err(of_data)?;
        if location::is_directory(repository) {
            let repository = repository.clone();
            let all = all.clone();
            on_share(move || location::check_apart(&repository, &all)).await?;
        }
        Ok(all)
    }

    /// The paths of the data's own roots, if restic may read them with the node's rights.
    async fn paths_in_place(&self, data: &WantedData, all: Vec<Found>) -> Result<Vec<PathBuf>, Error> {
        refuse_unfit(&all)?;
        if self.user_for(&data.program).await?.is_some() {
            return Err(Error::Unsound("workload.users keeps restic from reading the data in place".to_owned()));
        }
        Ok(all.into_iter().map(|found| found.path).collect())
    }

    pub(super) async fn upload_ahead(&self, repository: &Repository, data: &WantedData) -> Result<(), BackupError> {
        let restic = self.restic(repository, Purpose::Write).await?;
        let all = self.find_for_backup(repository, data).await?;
        let paths = self.paths_in_place(data, all).await.map_err(of_data)?;
        restic.warm_up(&paths).await
    }

    pub(super) async fn upload(&self, repository: &Repository, content: &BackupContent) -> BackupResult {
        let data = &content.data;
        let scratch = self.scratches.take(&data.workload).await;
        let restic = self.restic(repository, Purpose::Write).await?.holding(scratch.turn.clone());
        let all = self.find_for_backup(repository, data).await?;
        let has_only_images = data.roots.is_empty();
        let paths = if content.is_staged || has_only_images {
            layout::places(&data.roots)
        } else {
            self.paths_in_place(data, all).await
        };
        let mut paths = paths.map_err(of_data)?;

        let mut manifest = Manifest::new();
        for (root, path) in data.roots.iter().zip(&paths) {
            let is_reserved = path.strip_prefix("/").unwrap_or(path).starts_with(manifest::DIRECTORY);
            if is_reserved || path.to_str().is_none() {
                let what = format!("a backup cannot have {root} at {}", path.display());
                return Err(failure(BackupCause::Data, &what, "Keep the data at another path"));
            }
            manifest.add_root(root, &path.to_string_lossy());
        }
        paths.push(PathBuf::from(manifest::DIRECTORY));

        let is_staged = content.is_staged;
        let prepared = scratch.clone();
        on_own_disk(move || {
            if !is_staged {
                prepared.renew()?;
            }
            fs::create_dir_all(prepared.files().join(manifest::DIRECTORY))
        })
        .await?;
        let warning = self.export_images(data, &scratch, &mut manifest).await;
        // The data is worth having without an image. Without data, the snapshot would only hide an earlier one that is whole.
        if has_only_images && let Some(lack) = &warning {
            return Err(BackupError::new(BackupCause::Data, lack.clone()));
        }
        // An absolute path stays as it is.
        let measured: Vec<PathBuf> = paths.iter().map(|path| scratch.files().join(path)).collect();
        let measuring = on_disk(move || measured.iter().map(|path| stored_bytes(path)).sum::<io::Result<u64>>());
        manifest.stored_bytes = measuring.await.map_err(of_data)?;
        let written = scratch.clone();
        on_own_disk(move || fs::write(written.files().join(manifest::FILE), serde_json::to_vec_pretty(&manifest)?))
            .await?;

        // A stage is beside the running workload, and holds nothing up. Copies wait while restic reads a standby's files.
        let pace = if content.is_staged || has_only_images { Pace::Background } else { Pace::Awaited };
        let mut made = restic.back_up(&scratch.files(), &paths, content.taken, pace).await?;
        made.warning = warning;
        Ok(made)
    }

    /// Writes the images that no registry has beside the manifest. Returns a warning if one is lacking.
    async fn export_images(&self, data: &WantedData, scratch: &Scratch, manifest: &mut Manifest) -> Option<String> {
        let containers = data.program.containers.as_ref()?;
        let mut warning = None;
        for image in containers.images.values() {
            if image.upstream.is_some() || manifest.images.contains(image) {
                continue;
            }
            // Services that build the same image share its file, and the engine needs it under each of their names.
            if manifest.images.iter().any(|known| known.digest == image.digest) {
                manifest.images.push(image.clone());
                continue;
            }
            match self.export_image(image, scratch).await {
                Ok(()) => manifest.images.push(image.clone()),
                Err(error) => {
                    let text = format!("the backup lacks the image {}: {error}", image.reference);
                    warning = Some(shortened(&text, DATA_REASON_BYTES_MAX - 1));
                }
            }
        }
        warning
    }

    async fn export_image(&self, image: &PinnedImage, scratch: &Scratch) -> Result<(), Error> {
        let engine = self.engine()?;
        let name = manifest::image_file(image).ok_or_else(|| Error::Unsound("its digest is malformed".to_owned()))?;
        let path = scratch.files().join(name);
        let size = image.size;
        let scratch = scratch.clone();
        let created = path.clone();
        let file = on_disk(move || if scratch.room()? < size { Ok(None) } else { File::create(created).map(Some) });
        let file =
            file.await?.ok_or_else(|| Error::NoRoom("the node's data directory has no room for it".to_owned()))?;
        if let Err(error) = engine.export_image(image, file).await {
            on_disk(move || fs::remove_file(path)).await?;
            return Err(Error::Failed(error.message));
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn holes_and_further_links_take_no_room_and_a_missing_root_is_named() {
        let directory = tempfile::tempdir().unwrap();
        let top = directory.path();
        fs::write(top.join("file"), [1; 8_192]).unwrap();
        fs::hard_link(top.join("file"), top.join("link")).unwrap();
        File::create(top.join("sparse")).unwrap().set_len(1 << 30).unwrap();
        assert!(stored_bytes(top).unwrap() <= 8_192);
        assert!(stored_bytes(&top.join("uploads")).unwrap_err().to_string().contains("uploads"));
    }
}
