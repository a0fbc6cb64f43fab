//! Runs the storage tasks that the CLI sends to a host, to inspect and prepare volumes and files before they are added
//! to the workload's record.

use std::{
    collections::BTreeMap,
    ffi::OsStr,
    fs::{self, DirBuilder, File, OpenOptions},
    io,
    os::{
        fd::OwnedFd,
        unix::fs::{DirBuilderExt as _, FileExt as _},
    },
    path::{Component, Path, PathBuf},
};

use data_encoding::BASE64;
use flate2::read::GzDecoder;
use postroad_actors::ports::{
    engine::{EngineError, ReplicaId},
    original::{StorageTask, Writer},
};
use postroad_api::types::{path_settings::PathSettings, storage::Filling};
use postroad_cluster::{id::Name, workload::container::PinnedImage};
use rustix::{
    fs::{AtFlags, CWD, FileType, Mode, OFlags, RenameFlags, fchmod, mkdirat, openat, renameat_with, statat, syncfs},
    io::Errno,
};
use serde_json::{Value, json};

use super::{
    archive::{self, FILES_BYTES_MAX, ROOT},
    request::{declared, has_volume},
    seed,
    users::is_live,
};
use crate::workload::docker::{
    client::{Client, Request, escaped},
    definition::ports,
    images::{Images, inspect_image, local_name},
    inspect::{items, text},
    names::{COMPOSE_PROJECT, Names, OWNER, TRIAL},
};

/// The subdirectory of the data directory that holds the relative bind mounts of projects.
pub(crate) const DIRECTORY: &str = "mounts";

/// The subdirectory where archives are uploaded and unpacked. It is not a valid workload name.
const INCOMING: &str = ".incoming";

pub(crate) struct Storage<'a> {
    pub(crate) client: &'a Client,
    pub(crate) names: &'a Names,
    pub(crate) images: &'a Images,
    /// The lock that must be held while containers with dry-run labels exist.
    pub(crate) trial: &'a tokio::sync::Mutex<()>,
    pub(crate) directory: &'a Path,
}

impl Storage<'_> {
    pub(crate) async fn run(&self, task: StorageTask) -> Result<Value, EngineError> {
        let lasting = |workload: Name| PersistentDirectory { all: self.directory.to_owned(), workload };
        match task {
            StorageTask::PinFromRegistry { reference } => Ok(json!(self.images.pin_from_registry(&reference).await?)),
            StorageTask::Pull { reference } => self.images.refresh(&reference).await.map(|()| Value::Null),
            StorageTask::ImageVolumes { images } => {
                let mut found = BTreeMap::new();
                for (service, image) in images {
                    let about = inspect_image(self.client, &local_name(&image)).await?;
                    found.extend(about.map(|about| (service, declared(&about).collect::<Vec<_>>())));
                }
                Ok(json!(found))
            }
            StorageTask::ImagePaths { images } => {
                let mut found = BTreeMap::new();
                for (service, image) in images {
                    if let Some(about) = inspect_image(self.client, &local_name(&image)).await? {
                        found.insert(service, path_settings(&about["Config"]));
                    }
                }
                Ok(json!(found))
            }
            StorageTask::Directory { workload } => Ok(json!(lasting(workload).directory().display().to_string())),
            StorageTask::Volume { name, creation } => self.volume(&name, creation).await.map(Value::from),
            StorageTask::Path { path, is_made, workload, images } => {
                self.path(&path, is_made, workload, &images).await.map(Value::from)
            }
            StorageTask::Find { workload, path } => {
                let lasting = lasting(workload);
                on_disk(move || lasting.has(Path::new(&path)).map(Value::from)).await
            }
            StorageTask::Upload { workload, offset, base64 } => {
                let bytes = BASE64
                    .decode(base64.as_bytes())
                    .map_err(|_| EngineError::refused("an uploaded chunk is corrupt"))?;
                let lasting = lasting(workload);
                on_disk(move || lasting.upload(offset, &bytes).map(|()| Value::Null)).await
            }
            StorageTask::Place { workload, path, is_filled } => {
                let lasting = lasting(workload);
                on_disk(move || lasting.place(Path::new(&path), is_filled).map(|()| Value::Null)).await
            }
            StorageTask::Compare { path, digests } => {
                on_disk(move || Ok(json!(seed::differing(Path::new(&path), digests)))).await
            }
            StorageTask::Read { path } => {
                on_disk(move || archive::for_definition(Path::new(&path)).map(Value::from)).await
            }
            StorageTask::Writers { target } => self.writers(Path::new(&target)).await.map(|all| json!(all)),
            StorageTask::Measure(_) | StorageTask::Journals { .. } => {
                Err(EngineError::refused("data is measured by the node, not by its engine"))
            }
            StorageTask::Filling { workload, path } => {
                let lasting = lasting(workload);
                on_disk(move || Ok(json!(lasting.inspect(Path::new(&path))))).await
            }
            StorageTask::Refill { path, .. } => Err(EngineError::refused(format!(
                "this command would overwrite files in {path}, which is data. Upgrade postroad on your machine"
            ))),
            StorageTask::FileNames { image, offset } => {
                Ok(json!(self.images.file_names(&image, offset).await?.map(|part| BASE64.encode(&part))))
            }
            StorageTask::BusyPorts { workload, ports: requested } => {
                ports::find_busy(self.client, &workload, &requested).await.map(|busy| json!(busy))
            }
            StorageTask::HasSelinux => {
                let info = self.client.get("/info").await?;
                Ok(json!(items(&info["SecurityOptions"]).iter().any(|option| text(option).contains("selinux"))))
            }
        }
    }

    async fn writers(&self, target: &Path) -> Result<Vec<Writer>, EngineError> {
        let listed = self.client.get("/containers/json?all=1").await?;
        let mut found = Vec::new();
        let is_match = |mount: &&Value| Path::new(text(&mount["Destination"])) == target && mount["RW"] != false;
        for container in items(&listed) {
            let Some(mount) = items(&container["Mounts"]).iter().find(is_match) else { continue };
            // A replica also has Compose labels, but it is not a project that can be adopted.
            let labels = &container["Labels"];
            let project = if labels[OWNER].is_null() { text(&labels[COMPOSE_PROJECT]) } else { "" };
            found.push(Writer {
                container: text(&container["Names"][0]).trim_start_matches('/').to_owned(),
                project: project.to_owned(),
                source: text(&mount[if mount["Type"] == "volume" { "Name" } else { "Source" }]).to_owned(),
                is_live: is_live(self.client, container).await,
            });
        }
        Ok(found)
    }

    async fn volume(&self, name: &str, creation: Option<Value>) -> Result<bool, EngineError> {
        let is_there = has_volume(self.client, name).await?;
        if let Some(Value::Object(mut request)) = creation
            && !is_there
        {
            // Strip Postroad's own labels, because they could make the node mistake the volume for a scratch volume.
            if let Some(Value::Object(labels)) = request.get_mut("Labels") {
                labels.retain(|key, _| !key.starts_with("postroad."));
            }
            request.insert("Name".to_owned(), json!(name));
            self.client.post("/volumes/create", &request.into()).await?;
        }
        Ok(is_there)
    }

    /// Returns whether a host path existed, and creates it if `is_made` is set.
    ///
    /// The node's systemd unit may hide parts of the host or make them read-only. The node therefore has the engine
    /// check and create the path, by mounting it in a container that is never started. The engine creates the path just
    /// as it would for Compose.
    async fn path(&self, path: &str, is_made: bool, workload: Name, all: &[PinnedImage]) -> Result<bool, EngineError> {
        if Path::new(path).exists() {
            return Ok(true);
        }
        let mut image = None;
        for candidate in all {
            if image.is_none() && inspect_image(self.client, &local_name(candidate)).await?.is_some() {
                image = Some(local_name(candidate));
            }
        }
        let image = image.ok_or_else(|| {
            EngineError::refused(format!("{path} seems to be missing. Create it, or pin the images on this node"))
        })?;
        let labels = self.names.labels(&ReplicaId { workload, epoch: TRIAL });
        let request = |host| json!({ "Image": image, "Entrypoint": ["true"], "Labels": labels, "HostConfig": host });
        let _guard = self.trial.lock().await;
        let looking = request(json!({ "Mounts": [{ "Type": "bind", "Source": path, "Target": "/probe" }] }));
        match self.probe(&looking).await {
            Ok(()) => return Ok(true),
            Err(error) if !["does not exist", "no such file"].iter().any(|phrase| error.message.contains(phrase)) => {
                return Err(error);
            }
            Err(_) => {}
        }
        if is_made {
            self.probe(&request(json!({ "Binds": [format!("{path}:/probe")] }))).await?;
            self.probe(&looking).await?;
        }
        Ok(false)
    }

    async fn probe(&self, request: &Value) -> Result<(), EngineError> {
        let id = escaped(text(&self.client.post("/containers/create", request).await?["Id"]));
        // Requesting a file makes the engine set up the container's mounts, even though the file does not exist.
        let mounted = self.client.send(Request::get(format!("/containers/{id}/archive?path=/probe/.postroad"))).await;
        // `v=1` is safe, because the only volumes are those that the engine just created for the image.
        self.client.delete(&format!("/containers/{id}?v=1")).await?;
        mounted.map(drop)
    }
}

fn path_settings(config: &Value) -> PathSettings {
    let variables: Vec<(&str, &str)> =
        items(&config["Env"]).iter().filter_map(|line| text(line).split_once('=')).collect();
    let command: Vec<&str> = items(&config["Cmd"]).iter().map(text).collect();
    PathSettings::new(&variables, &command)
}

async fn on_disk(work: impl FnOnce() -> io::Result<Value> + Send + 'static) -> Result<Value, EngineError> {
    let done = tokio::task::spawn_blocking(work).await.map_err(io::Error::other);
    done.flatten().map_err(|error| EngineError::refused(error.to_string()))
}

/// The persistent directory for a workload's relative bind mounts. Containers can write to it, so symlinks are never
/// followed.
pub(crate) struct PersistentDirectory {
    pub(crate) all: PathBuf,
    pub(crate) workload: Name,
}

impl PersistentDirectory {
    pub(super) fn directory(&self) -> PathBuf {
        self.all.join(self.workload.as_str())
    }

    fn incoming(&self, extension: &str) -> io::Result<PathBuf> {
        DirBuilder::new().recursive(true).mode(0o700).create(self.all.join(INCOMING))?;
        Ok(self.all.join(INCOMING).join(format!("{}.{extension}", self.workload)))
    }

    /// Opens the parent directory of `path`, and returns it along with the file name. If `makes` is set, missing
    /// parents are created.
    fn parent<'a>(&self, path: &'a Path, makes: bool) -> io::Result<(OwnedFd, &'a OsStr)> {
        let outside = || io::Error::other(format!("{} is not in {}", path.display(), self.directory().display()));
        let within = path.strip_prefix(&self.all).ok().filter(|within| within.starts_with(self.workload.as_str()));
        let within = within.filter(|within| within.components().all(|part| matches!(part, Component::Normal(_))));
        let (above, name) = within.and_then(|within| within.parent().zip(within.file_name())).ok_or_else(outside)?;
        let mut directory = OwnedFd::from(File::open(&self.all)?);
        for part in above {
            if makes {
                match create_directory(&directory, part) {
                    Ok(_) | Err(Errno::EXIST) => {}
                    Err(error) => return Err(error.into()),
                }
            }
            directory = open_directory(&directory, part).map_err(|error| match error {
                Errno::LOOP | Errno::NOTDIR => no_directory(path),
                other => other.into(),
            })?;
        }
        Ok((directory, name))
    }

    pub(super) fn has(&self, path: &Path) -> io::Result<bool> {
        let found =
            self.parent(path, false).and_then(|(above, name)| Ok(statat(above, name, AtFlags::SYMLINK_NOFOLLOW)?));
        match found {
            Ok(about) if FileType::from_raw_mode(about.st_mode) == FileType::Symlink => Err(no_directory(path)),
            Ok(_) => Ok(true),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(false),
            Err(error) => Err(error),
        }
    }

    /// Describes a mount, or returns `None` if the path is missing or is outside the workload's directory.
    fn inspect(&self, path: &Path) -> Option<Filling> {
        let (above, name) = self.parent(path, false).ok()?;
        // A container may have replaced the path with a symlink or a pipe.
        let flags = OFlags::RDONLY | OFlags::NOFOLLOW | OFlags::NONBLOCK | OFlags::CLOEXEC;
        seed::inspect(&openat(above, name, flags, Mode::empty()).ok()?.into(), path)
    }

    pub(super) fn upload(&self, offset: u64, bytes: &[u8]) -> io::Result<()> {
        let path = self.incoming("tar.gz")?;
        let file = OpenOptions::new().write(true).create(true).truncate(offset == 0).open(path)?;
        // Allow a margin above the limit, because compression can make the data slightly larger.
        if offset != file.metadata()?.len() || offset > FILES_BYTES_MAX + (FILES_BYTES_MAX >> 6) {
            return Err(io::Error::other(
                "another command is uploading files for this workload, or the upload is too large",
            ));
        }
        file.write_all_at(bytes, offset)
    }

    /// Creates `path` atomically, without ever replacing an existing entry.
    pub(super) fn place(&self, path: &Path, is_filled: bool) -> io::Result<()> {
        let packed = self.incoming("tar.gz")?;
        let draft = self.incoming("new")?;
        let placed = self.parent(path, true).and_then(|(above, name)| {
            if is_filled {
                archive::unpack(GzDecoder::new(File::open(&packed)?), &draft, true)?;
                seed::mark(&draft.join(ROOT));
                syncfs(&above)?;
                renameat_with(CWD, draft.join(ROOT), &above, name, RenameFlags::NOREPLACE)?;
            } else {
                create_directory(&above, name)?;
            }
            Ok(syncfs(&above)?)
        });
        let _ = (fs::remove_file(packed), fs::remove_dir_all(draft));
        placed.map_err(|error| io::Error::new(error.kind(), format!("could not create {}: {error}", path.display())))
    }
}

/// Creates a directory with the mode that Docker gives a missing bind mount source, and opens it.
fn create_directory(parent: &OwnedFd, name: &OsStr) -> Result<OwnedFd, Errno> {
    let mode = Mode::from_raw_mode(0o755);
    mkdirat(parent, name, mode)?;
    let directory = open_directory(parent, name)?;
    // Set the mode explicitly, because the node's umask would lock out every container user except root.
    fchmod(&directory, mode)?;
    Ok(directory)
}

fn open_directory(parent: &OwnedFd, name: &OsStr) -> Result<OwnedFd, Errno> {
    openat(parent, name, OFlags::DIRECTORY | OFlags::NOFOLLOW | OFlags::CLOEXEC, Mode::empty())
}

fn no_directory(path: &Path) -> io::Error {
    io::Error::other(format!(
        "the path {} passes through a symbolic link or a file, which is not allowed for a mount",
        path.display()
    ))
}
