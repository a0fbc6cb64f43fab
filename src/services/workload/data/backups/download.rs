//! Downloads a snapshot into the scratch directory, and locates a workload's roots and images in it.
//!
//! An attacker who has stolen a host can forge its workload's snapshots. A path from the manifest is therefore used
//! only after checking that it resolves to a file or directory inside the download, without following any symbolic
//! link.

use std::{
    fs::File,
    io::{self, Read as _},
    os::unix::ffi::OsStrExt as _,
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};

use postroad_actors::ports::{
    backup::{Download, Repository},
    data::DataRequest,
};
use postroad_cluster::{
    id::Name,
    printable::printable,
    workload::{
        backup::{BackupCause, BackupError},
        container::PinnedImage,
        data::DataRoot,
    },
};
use postroad_copier::files::{Files, Kind, Place, Root};
use postroad_core::collect::StableSort as _;
use postroad_host::{output::format::bytes, system::files::SystemFiles};
use tokio::time::sleep;

use super::{
    account::ProcessAccount,
    location::Purpose,
    manifest::{self, Manifest, damaged},
    on_own_disk,
};
use crate::workload::{
    data::{
        LocatedRoot, MISSING_PLACEHOLDER, SystemData, layout,
        scratch::{self, Scratch},
        staging::{Disks, is_ample},
    },
    restic::{Contents, Restic, failure},
};

/// How often free disk space is checked during a download. A fast disk writes a few hundred MiB in that time.
const SPACE_CHECK_INTERVAL: Duration = Duration::from_millis(200);

/// The most roots that a manifest may list. This is far more than a workload can have.
const ROOTS_MAX: usize = 1_000;

const FREE_SPACE_HINT: &str =
    "Free that space. Without --to, a restore also needs space for the files that it replaces";

/// Resolves a path in a snapshot that was restored to `top`. Returns `None` unless it exists and is one of `kinds`.
fn locate(top: &Path, path: &str, kinds: &[Kind]) -> Option<PathBuf> {
    let below = layout::below(path)?;
    let files = SystemFiles::new(None, vec![(String::new(), top.to_owned())]).ok()?;
    let about = files.about(Place { root: Root::Data(0), path: below.as_os_str().as_bytes() }).ok()??;
    kinds.contains(&about.kind).then(|| top.join(below))
}

fn open_file(top: &Path, path: &str) -> io::Result<File> {
    File::open(locate(top, path, &[Kind::File]).ok_or(io::ErrorKind::NotFound)?)
}

fn read_manifest(top: &Path) -> Result<Manifest, BackupError> {
    let mut text = Vec::new();
    let read =
        open_file(top, manifest::FILE).and_then(|file| file.take(manifest::BYTES_MAX as u64).read_to_end(&mut text));
    read.map_err(|_| damaged("has no readable manifest"))?;
    Manifest::parse(&text)
}

/// Reads the manifest under `top`, and returns it with the paths of all its roots. The directory that holds the images
/// is added as a root.
fn find_all_roots(top: &Path) -> Result<(Manifest, Vec<PathBuf>), BackupError> {
    let mut manifest = read_manifest(top)?;
    if !manifest.images.is_empty() {
        manifest.add_root(&DataRoot::of_path(manifest::DIRECTORY), manifest::DIRECTORY);
    }
    let roots = manifest.roots();
    // Reject nested roots. The outer root could contain a symbolic link that redirects the writes to the inner root.
    let mut relative_paths =
        layout::relative_paths(&roots).map_err(|_| damaged("lists a volume or directory with an invalid name"))?;
    relative_paths.stable_sort_by_key(PathBuf::clone);
    if roots.len() > ROOTS_MAX || relative_paths.windows(2).any(|pair| pair[1].starts_with(&pair[0])) {
        return Err(damaged("lists volumes or directories that Postroad could not have written"));
    }
    let paths = paths_of(top, &manifest, &roots, top)?;
    Ok((manifest, paths))
}

/// Reads the manifest under `top`, and returns it with the path of each root. A root that is not in the manifest gets
/// the path `placeholder`.
fn find_roots(top: &Path, roots: &[DataRoot], placeholder: &Path) -> Result<(Manifest, Vec<PathBuf>), BackupError> {
    let manifest = read_manifest(top)?;
    let paths = paths_of(top, &manifest, roots, placeholder)?;
    Ok((manifest, paths))
}

fn paths_of(
    top: &Path,
    manifest: &Manifest,
    roots: &[DataRoot],
    placeholder: &Path,
) -> Result<Vec<PathBuf>, BackupError> {
    let mut paths = Vec::new();
    for root in roots {
        let path = match manifest.path_of(root) {
            Some(path) => locate(top, path, &[Kind::Directory, Kind::File]),
            None => Some(placeholder.to_owned()),
        };
        paths.push(path.ok_or_else(|| damaged(&format!("does not contain {root} at the path in its manifest")))?);
    }
    Ok(paths)
}

/// Gives the downloaded roots at `paths` the IDs that the workload's user has on this host.
async fn map_account(old: Option<ProcessAccount>, data: &DataRequest, paths: &[PathBuf]) -> Result<(), BackupError> {
    let Some(old) = old else { return Ok(()) };
    let program = data.program.clone();
    let paths = paths.to_vec();
    on_own_disk(move || ProcessAccount::find(&program).map_or(Ok(()), |new| new.take_files_of(&old, &paths))).await
}

async fn available_bytes(scratch: &Scratch) -> Result<u64, BackupError> {
    let scratch = scratch.clone();
    on_own_disk(move || scratch.available_bytes()).await
}

/// Moves the empty scratch directory to the disk that is best for the download, and checks that the download fits.
async fn choose_disk(restic: &Restic, contents: &Contents, scratch: &Scratch, disks: Disks) -> Result<(), BackupError> {
    let measured = disks.clone();
    let space = on_own_disk(move || measured.space()).await?;
    let free = space.node.max(space.other);
    let mut needed = contents.bytes;
    let mut advice = FREE_SPACE_HINT;
    if needed > free {
        // The download may still fit, because restic's total counts holes and every hard link. Only the manifest
        // records the size without those.
        let text = restic.read(contents, &format!("/{}", manifest::FILE), manifest::BYTES_MAX).await?;
        let stored_bytes = Manifest::parse(&text)?.stored_bytes;
        if stored_bytes > free || restic.supports_sparse_restore() {
            needed = stored_bytes;
        } else {
            advice = "Free that space, or install restic 0.15 or later, which restores sparse files";
        }
    }
    if needed > free {
        let place = if space.other > space.node { "the data" } else { "the node's data directory" };
        let what = format!(
            "the download needs {} more on the disk that holds {place}, which has {} free above its reserve",
            bytes(needed - free),
            bytes(free)
        );
        return Err(failure(BackupCause::Full, &what, advice));
    }
    let scratch = scratch.clone();
    on_own_disk(move || scratch.renew_in(disks.choose(scratch::DIRECTORY, needed)?.as_deref())).await
}

/// Completes when only the disk's reserve is left. The initial check is not enough, because the manifest may be wrong
/// and other programs also write to the disk.
async fn wait_until_full(scratch: &Scratch, contents: &Contents) -> BackupError {
    loop {
        sleep(SPACE_CHECK_INTERVAL).await;
        if available_bytes(scratch).await == Ok(0) {
            let size = bytes(contents.bytes);
            let what = format!("the disk that holds {} filled up during a download of {size}", scratch.path.display());
            return failure(BackupCause::Full, &what, "Free some space on that disk");
        }
    }
}

impl SystemData {
    /// Restores a snapshot into the workload's scratch directory, which may be on the disk of one of `roots`.
    async fn restore_to_scratch(
        &self,
        repository: &Repository,
        snapshot: &str,
        workload: &Name,
        roots: &[DataRoot],
    ) -> Result<Scratch, BackupError> {
        let scratch = self.scratches.take(workload).await;
        let restic = self.restic(repository, Purpose::Read).await?.with_lock(scratch.scratch_lock.clone());
        let renewed = scratch.clone();
        on_own_disk(move || renewed.renew()).await?;
        let contents = restic.contents(snapshot).await?;
        if !is_ample(available_bytes(&scratch).await?, contents.bytes) {
            choose_disk(&restic, &contents, &scratch, self.disks(workload, roots).await).await?;
        }
        let top = scratch.files();
        tokio::select! {
            biased;
            restored = restic.restore(&contents, &top) => restored?,
            error = wait_until_full(&scratch, &contents) => return Err(error),
        }
        Ok(scratch)
    }

    /// Opens the downloaded files for the copier, together with the workload's copier directory, which stores the
    /// blocks of earlier copies (the vault).
    async fn open_download(
        &self,
        workload: &Name,
        roots: Vec<DataRoot>,
        paths: Vec<PathBuf>,
    ) -> Result<Arc<dyn Files>, BackupError> {
        let files = self.files(Some(self.own_path(workload.as_str())), LocatedRoot::at(roots, paths), None).await;
        files.map_err(|error| failure(BackupCause::Other, &error.to_string(), "Check the node's data directory"))
    }

    /// Downloads everything that a snapshot contains. Its images remain files, and are not loaded into the engine.
    pub(super) async fn download_all(
        &self,
        repository: &Repository,
        snapshot: &str,
        data: &DataRequest,
        target: &str,
    ) -> Result<Download, BackupError> {
        let workload = &data.workload;
        let mut places = data.roots.clone();
        places.push(DataRoot::of_path(target));
        let scratch = self.restore_to_scratch(repository, snapshot, workload, &places).await?;
        let top = scratch.files();
        let (manifest, paths) = on_own_disk(move || Ok(find_all_roots(&top))).await??;
        let roots = manifest.roots();
        map_account(manifest.account, data, &paths).await?;
        Ok(Download { files: self.open_download(workload, roots.clone(), paths).await?, roots })
    }

    pub(super) async fn download(
        &self,
        repository: &Repository,
        snapshot: &str,
        data: DataRequest,
    ) -> Result<Arc<dyn Files>, BackupError> {
        let scratch = self.restore_to_scratch(repository, snapshot, &data.workload, &data.roots).await?;
        let top = scratch.files();
        let searched = top.clone();
        let roots = data.roots.clone();
        let placeholder = self.own_path(MISSING_PLACEHOLDER);
        let (manifest, paths) = on_own_disk(move || Ok(find_roots(&searched, &roots, &placeholder))).await??;
        map_account(manifest.account, &data, &paths).await?;
        for image in manifest.images {
            let Err(reason) = self.import_image(&image, &top).await else { continue };
            let image = printable(&image.reference).into_owned();
            if data.roots.is_empty() {
                let what = format!("could not load the image {image}: {reason}");
                return Err(failure(BackupCause::Other, &what, "Fix that error, or choose another backup"));
            }
            // The data is still worth restoring without the image.
            tracing::warn!(workload = %data.workload, image, reason, "could not load an image from a backup");
        }
        if data.roots.is_empty() {
            self.check_own_images(&data).await?;
        }
        self.open_download(&data.workload, data.roots, paths).await
    }

    /// Checks that the engine has each workload image that cannot be pulled from a registry. A backup from before the
    /// last deploy does not provide these images, because it contains the earlier ones.
    async fn check_own_images(&self, data: &DataRequest) -> Result<(), BackupError> {
        let Some(containers) = &data.program.containers else { return Ok(()) };
        let engine_failure = |reason: String| failure(BackupCause::Other, &reason, "Check the host's container engine");
        let engine = self.engine().map_err(|error| engine_failure(error.to_string()))?;
        for image in containers.all_images().filter(|image| image.upstream.is_none()) {
            if !engine.has_image(image).await.map_err(|error| engine_failure(error.message))? {
                let what = format!(
                    "that backup does not contain the version of {} that the workload runs",
                    printable(&image.reference)
                );
                let advice = "Choose another backup, or deploy the image again with --build or --push";
                return Err(failure(BackupCause::Other, &what, advice));
            }
        }
        Ok(())
    }

    async fn import_image(&self, image: &PinnedImage, top: &Path) -> Result<(), String> {
        let engine = self.engine().map_err(|error| error.to_string())?;
        let name = manifest::image_file(image).ok_or("its digest is malformed")?;
        let top = top.to_owned();
        let file = on_own_disk(move || open_file(&top, &name)).await.map_err(|error| error.reason)?;
        engine.import_image(image.clone(), file).await.map_err(|error| error.message)
    }
}

#[cfg(test)]
mod tests {
    use std::{fs, os::unix::fs::symlink};

    use super::*;

    #[test]
    fn finds_all_manifest_roots_and_rejects_nested_ones() {
        let directory = tempfile::tempdir().unwrap();
        let top = directory.path().canonicalize().unwrap();
        for path in [manifest::DIRECTORY, "a", "b"] {
            fs::create_dir(top.join(path)).unwrap();
        }
        let found = |second: &str| {
            let mut manifest = Manifest::new();
            manifest.add_root(&DataRoot::of_path("/srv/old"), "a");
            manifest.add_root(&DataRoot::Path(second.to_owned()), "b");
            fs::write(top.join(manifest::FILE), serde_json::to_vec(&manifest).unwrap()).unwrap();
            find_all_roots(&top).ok().map(|(_, paths)| paths)
        };
        assert_eq!(found("/srv/older"), Some(vec![top.join("a"), top.join("b")]));
        for forged in ["/srv/old/link/etc", "/srv//old", "/srv", "/", "/srv/../../etc"] {
            assert_eq!(found(forged), None, "{forged}");
        }
    }

    #[test]
    fn manifest_paths_cannot_escape_the_top_directory() {
        let directory = tempfile::tempdir().unwrap();
        let outside = directory.path().canonicalize().unwrap();
        let top = outside.join("files");
        let placeholder = outside.join("nowhere");
        for path in [top.join(manifest::DIRECTORY), top.join("volumes/db"), outside.join("keys")] {
            fs::create_dir_all(path).unwrap();
        }
        fs::write(top.join("-a, b*"), "").unwrap();
        symlink(&outside, top.join("link")).unwrap();
        let roots = [DataRoot::Volume("db".to_owned()), DataRoot::of_path("/srv/added")];
        let found = |at: &str| {
            let mut manifest = Manifest::new();
            manifest.add_root(&roots[0], at);
            fs::write(top.join(manifest::FILE), serde_json::to_vec(&manifest).unwrap()).unwrap();
            find_roots(&top, &roots, &placeholder).ok().map(|(_, paths)| paths)
        };
        for at in ["volumes/db", "-a, b*"] {
            assert_eq!(found(at), Some(vec![top.join(at), placeholder.clone()]));
        }
        for at in ["", "../keys", "volumes/../../keys", "link", "link/keys", "volumes/missing"] {
            assert_eq!(found(at), None, "{at}");
        }

        assert!(found("volumes/db").is_some());
        fs::rename(top.join(manifest::FILE), outside.join("manifest.json")).unwrap();
        symlink(outside.join("manifest.json"), top.join(manifest::FILE)).unwrap();
        assert!(find_roots(&top, &roots, &placeholder).is_err());
    }
}
