//! Stores a workload's files in a snapshot, along with a manifest and the images that are not in any registry.
//!
//! restic runs at the top of the scratch directory. A snapshot therefore has a standby's roots at their absolute paths,
//! and a staging copy's roots at their paths relative to that directory. Both stay the same from night to night, so
//! restic finds the previous snapshot and skips a standby's unchanged files.

use std::{
    fs::{self, File},
    path::PathBuf,
};

use postroad_actors::ports::{
    backup::{BackupContent, Repository},
    data::DataRequest,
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
    account::ProcessAccount,
    location::{self, Purpose},
    manifest::{self, Manifest},
    on_own_disk, on_share,
    previous::measure_snapshot,
    survey::{Survey, read_last_run, write_last_run},
};
use crate::workload::{
    data::{LocatedRoot, SystemData, layout, on_disk, reject_unsuitable, scratch::Scratch, with_timeout},
    restic::{Tags, WorkKind, failure},
};

#[expect(clippy::needless_pass_by_value, reason = "it is the argument of `map_err`")]
fn data_error(error: Error) -> BackupError {
    BackupError::new(BackupCause::Data, shortened(&error.to_string(), DATA_REASON_BYTES_MAX - 1))
}

/// The subdirectory of the data directory in which the node records each workload's last run.
const LAST_RUNS: &str = "restic/last-runs";

/// Measures the files to back up. `paths` holds the path of each root, followed by the directory of the manifest and
/// the images.
async fn survey(
    data: DataRequest,
    paths: Vec<PathBuf>,
    originals: Vec<PathBuf>,
    last_run: PathBuf,
) -> Result<Survey, BackupError> {
    let surveying = on_disk(move || {
        let mut survey = Survey::default();
        for ((root, path), original) in data.roots.iter().zip(&paths).zip(&originals) {
            survey.add_root(&data, root, path, original)?;
        }
        for path in paths.iter().skip(data.roots.len()) {
            survey.add_other(path)?;
        }
        survey.contents.previous_run = read_last_run(&last_run);
        Ok(survey)
    });
    surveying.await.map_err(data_error)
}

impl SystemData {
    /// Locates the workload's real data roots, as opposed to a staging copy, and checks that they do not overlap the
    /// repository.
    async fn find_for_backup(
        &self,
        repository: &Repository,
        data: &DataRequest,
    ) -> Result<Vec<LocatedRoot>, BackupError> {
        let all = with_timeout(self.find_all(&data.workload, &data.roots)).await.map_err(data_error)?;
        if location::is_directory(repository) {
            let repository = repository.clone();
            let all = all.clone();
            on_share(move || location::check_no_overlap(&repository, &all)).await?;
        }
        Ok(all)
    }

    /// Returns the paths of the workload's real data roots, provided that restic may read them with the node's
    /// privileges.
    async fn paths_in_place(&self, data: &DataRequest, all: Vec<LocatedRoot>) -> Result<Vec<PathBuf>, Error> {
        reject_unsuitable(&all)?;
        if self.user_for(&data.program).await?.is_some() {
            return Err(Error::Unsound("workload.users prevents restic from reading the data in place".to_owned()));
        }
        Ok(all.into_iter().map(|found| found.path).collect())
    }

    pub(super) async fn upload_ahead(&self, repository: &Repository, data: &DataRequest) -> Result<(), BackupError> {
        let restic = self.restic(repository, Purpose::Write).await?;
        let all = self.find_for_backup(repository, data).await?;
        let paths = self.paths_in_place(data, all).await.map_err(data_error)?;
        restic.warm_up(&paths).await
    }

    pub(super) async fn upload(&self, repository: &Repository, content: &BackupContent) -> BackupResult {
        let data = &content.data;
        let scratch = self.scratches.take(&data.workload).await;
        let restic = self.restic(repository, Purpose::Write).await?.with_lock(scratch.scratch_lock.clone());
        let all = self.find_for_backup(repository, data).await?;
        let originals: Vec<PathBuf> = all.iter().map(|found| found.path.clone()).collect();
        let has_only_images = data.roots.is_empty();
        let paths = if content.is_staged || has_only_images {
            layout::relative_paths(&data.roots)
        } else {
            self.paths_in_place(data, all).await
        };
        let mut paths = paths.map_err(data_error)?;

        let mut manifest = Manifest::new();
        for (root, path) in data.roots.iter().zip(&paths) {
            let is_reserved = path.strip_prefix("/").unwrap_or(path).starts_with(manifest::DIRECTORY);
            if is_reserved || path.to_str().is_none() {
                let what = format!("cannot back up {root} at {}", path.display());
                return Err(failure(BackupCause::Data, &what, "Move the data to another path"));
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
        // A backup of the data is still useful if an image could not be exported. If the workload has only images, fail
        // instead, because the incomplete snapshot would hide an earlier, complete one.
        if has_only_images && let Some(lack) = &warning {
            return Err(BackupError::new(BackupCause::Data, lack.clone()));
        }
        // `join` leaves an absolute path unchanged.
        let measured: Vec<PathBuf> = paths.iter().map(|path| scratch.files().join(path)).collect();
        let last_run = self.node.join(LAST_RUNS).join(data.workload.as_str());
        let Survey { mut contents, stored_bytes } = survey(data.clone(), measured, originals, last_run.clone()).await?;
        manifest.stored_bytes = stored_bytes;
        let program = data.program.clone();
        manifest.account = on_own_disk(move || Ok(ProcessAccount::find(&program))).await?;
        let written = scratch.clone();
        on_own_disk(move || fs::write(written.files().join(manifest::FILE), serde_json::to_vec_pretty(&manifest)?))
            .await?;

        // The upload of a staging copy gets a low priority, because it shares its host with the running workload and
        // nothing waits for it. The upload of a standby's files does not, because the standby cannot receive new copies
        // until it finishes.
        let work_kind = if content.is_staged || has_only_images { WorkKind::Background } else { WorkKind::Awaited };
        let total = contents.total();
        let tags = Tags {
            bytes: Some(if has_only_images { stored_bytes } else { total.bytes }),
            files: (!has_only_images).then_some(total.files),
            run: Some(content.run),
            cluster: repository.cluster.clone(),
        };
        let mut backup = restic.back_up(&scratch.files(), &paths, content.taken, &tags, work_kind).await?;
        let run = content.run;
        on_own_disk(move || write_last_run(&last_run, run)).await?;
        if let Some(previous) = &content.unmeasured
            && !has_only_images
        {
            match measure_snapshot(&restic, previous, &data.roots).await {
                Ok(sizes) => contents.previous_roots = sizes,
                Err(BackupError { reason, .. }) => {
                    tracing::warn!(workload = %data.workload, reason, "could not measure the previous backup");
                }
            }
        }
        backup.warning = warning;
        backup.contents = Some(Box::new(contents));
        Ok(backup)
    }

    /// Exports the images that are not in any registry, next to the manifest. Returns a warning if one could not be
    /// exported.
    async fn export_images(&self, data: &DataRequest, scratch: &Scratch, manifest: &mut Manifest) -> Option<String> {
        let containers = data.program.containers.as_ref()?;
        let mut warning = None;
        for image in containers.all_images() {
            if image.upstream.is_some() || manifest.images.contains(image) {
                continue;
            }
            // Services that build the same image share one file. The manifest still lists each of them, because a
            // restore must load the image under each of their names.
            if manifest.images.iter().any(|known| known.digest == image.digest) {
                manifest.images.push(image.clone());
                continue;
            }
            match self.export_image(image, scratch).await {
                Ok(()) => manifest.images.push(image.clone()),
                Err(error) => {
                    let text = format!("the backup does not include the image {}: {error}", image.reference);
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
        let file =
            on_disk(move || if scratch.available_bytes()? < size { Ok(None) } else { File::create(created).map(Some) });
        let file =
            file.await?.ok_or_else(|| Error::NoRoom("not enough space in the node's data directory".to_owned()))?;
        if let Err(error) = engine.export_image(image, file).await {
            on_disk(move || fs::remove_file(path)).await?;
            return Err(Error::Failed(error.message));
        }
        Ok(())
    }
}
