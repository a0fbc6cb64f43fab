//! Implements the release port on a real host. It trusts only the node's own keys, because a request may come from a
//! compromised control node.

use std::{
    collections::BTreeSet,
    env::consts::ARCH,
    fmt,
    fs::{self, File},
    io::{self, ErrorKind, Seek as _},
    os::unix::process::parent_id,
    path::{Path, PathBuf},
    sync::{Arc, Mutex},
};

use postroad_actors::ports::release::{Attempt, Held, Installation, Outcome, ReleaseFuture, ReleaseStore};
use postroad_cluster::{
    archive::{Archive, Digest, ReleaseVersion, damaged},
    refusal::{Refusal, code},
};
use postroad_core::collect::Collect;
use postroad_host::system::{handover::worker, systemd};
use postroad_runtime::locks::lock;

use super::{
    archive,
    directory::{COMPLETE, Directory, UNPACKED},
    program,
    record::{self, Pending, Program, Record, Stamp},
    signature::{self, Signature, TrustedKeys},
    spool,
};

/// Asks the supervisor for a reload, without waiting for it to finish. The argument is [`Attempt::force`].
pub type AskReload = Box<dyn Fn(bool) -> Result<(), String> + Send + Sync>;

/// The release store inside a data directory.
#[derive(Clone)]
pub struct SystemReleases(Arc<Shared>);

struct Shared {
    directory: Directory,
    keys: TrustedKeys,
    /// The version of the running binary.
    version: String,
    /// See [`host_program`].
    host_program: Option<PathBuf>,
    ask_reload: AskReload,
    /// Held while archives are written or removed.
    spooling: Mutex<()>,
    /// Held while binaries are unpacked, removed or selected.
    installing: tokio::sync::Mutex<()>,
}

impl fmt::Debug for SystemReleases {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("SystemReleases").field(&self.0.directory).finish()
    }
}

impl SystemReleases {
    /// Opens the store when a worker of `version` starts. Nothing is created on disk until an archive arrives.
    pub fn open(data: &Path, keys: TrustedKeys, version: &str, ask_reload: AskReload) -> Self {
        let directory = Directory::in_data_directory(data);
        // A pending update that never started was interrupted: the previous worker exited before the supervisor
        // received its request.
        if Record::read(&directory).is_ok_and(|record| record.pending.is_some_and(|pending| !pending.is_begun)) {
            let refusal = record::deferred("it restarted before the handover began");
            if let Err(error) = Record::change(&directory, |record| record.fail(refusal)) {
                tracing::error!(%error, "could not record that an update was interrupted");
            }
        }
        let version = version.to_owned();
        let spooling = Mutex::default();
        let installing = tokio::sync::Mutex::default();
        Self(Arc::new(Shared {
            directory,
            keys,
            version,
            host_program: host_program(),
            ask_reload,
            spooling,
            installing,
        }))
    }

    fn blocking<T: Send + 'static>(
        &self,
        work: impl FnOnce(&Shared) -> Result<T, Refusal> + Send + 'static,
    ) -> ReleaseFuture<T> {
        let shared = Arc::clone(&self.0);
        Box::pin(async move {
            let thread_shared = Arc::clone(&shared);
            let ended = tokio::task::spawn_blocking(move || work(&thread_shared)).await;
            ended.unwrap_or_else(|error| Err(shared.failed(error.into())))
        })
    }

    /// Runs `work` under the installation lock. It runs to completion even if the caller stops waiting, because its
    /// blocking thread cannot be canceled.
    fn exclusively(&self, work: ReleaseFuture<()>) -> ReleaseFuture<()> {
        let shared = Arc::clone(&self.0);
        Box::pin(async move {
            let task_shared = Arc::clone(&shared);
            let task = tokio::spawn(async move {
                let _installing = task_shared.installing.lock().await;
                work.await
            });
            task.await.unwrap_or_else(|error| Err(shared.failed(error.into())))
        })
    }

    async fn unpack_and_test(self, archive: Archive) -> Result<(), Refusal> {
        let archive = Arc::new(archive);
        let id = archive.id;
        let shared_archive = Arc::clone(&archive);
        let is_prepared = self.blocking(move |shared| {
            shared.check_compatible(&shared_archive)?;
            match program::prepared(&shared.directory, id) {
                Some(known) if known.description != shared_archive.description => Err(program::other_release()),
                // The archive was re-signed. Its binary may be running, so update only the signature.
                Some(known) if known.key != shared_archive.key => {
                    shared.open_signed(&shared_archive)?;
                    program::mark_prepared(&shared.directory, &shared_archive)
                        .map(|()| true)
                        .map_err(|error| shared.failed(error))
                }
                known => Ok(known.is_some()),
            }
        });
        if is_prepared.await? {
            return Ok(());
        }
        let shared_archive = Arc::clone(&archive);
        let tried = match self.blocking(move |shared| shared.unpack(&shared_archive)).await {
            Ok(()) => program::smoke_test(&self.0.directory.program(id), &archive.description.version).await,
            refused => refused,
        };
        let concluded = self.blocking(move |shared| {
            let prepared = tried.and_then(|()| {
                program::mark_prepared(&shared.directory, &archive).map_err(|error| shared.failed(error))
            });
            if prepared.is_err() {
                shared.remove_unused_programs()?;
            }
            prepared
        });
        concluded.await
    }
}

impl Shared {
    #[allow(clippy::needless_pass_by_value, reason = "errors arrive by value")]
    fn failed(&self, error: io::Error) -> Refusal {
        self.directory.failed(&error)
    }

    /// Reads the record, treating a corrupt record as empty. In that case the supervisor has started the host's own
    /// binary, and `status` reports why.
    fn record(&self) -> Record {
        Record::read(&self.directory).unwrap_or_default()
    }

    /// Checks that an archive's metadata is acceptable for this node. Unpacking later verifies that the metadata is
    /// true.
    fn check_compatible(&self, archive: &Archive) -> Result<(), Refusal> {
        archive.check()?;
        self.keys.check_id(&archive.key)?;
        let version = &archive.description.version;
        let architecture = &archive.description.architecture;
        if architecture != ARCH {
            let message = format!("the archive is for {architecture}, but this node runs on {ARCH}");
            let hint = "Pass an archive for each architecture in the fleet: postroad update start ARCHIVE...";
            return Err(Refusal::new(code::RELEASE_ARCHITECTURE, message, hint));
        }
        // Reject downgrades, because an old release with known bugs still has a valid signature.
        if ReleaseVersion::parse(version) < ReleaseVersion::parse(&self.version) {
            let message = format!("release {version} is older than {}, which this node runs", self.version);
            let hint = "To undo the last update: postroad update restore";
            return Err(Refusal::new(code::RELEASE_OLDER, message, hint));
        }
        Ok(())
    }

    /// Opens the archive and verifies that it was signed by one of this node's trusted keys.
    fn open_signed(&self, archive: &Archive) -> Result<File, Refusal> {
        let signature = Signature::parse(&archive.signature)?;
        let path = self.directory.path(archive.id, COMPLETE);
        if signature.key() != archive.key {
            return Err(signature::invalid("the archive is signed by a different key than the update specifies"));
        }
        let mut file = File::open(&path).map_err(|error| match error.kind() {
            ErrorKind::NotFound => unavailable("this node does not have the archive"),
            _ => self.failed(error),
        })?;
        let Err(refusal) = self.keys.verify(&signature, &file) else { return Ok(file) };
        if file.rewind().and_then(|()| archive::digest(&file)).is_ok_and(|(found, _)| found == archive.id) {
            return Err(refusal);
        }
        // The file was corrupted on disk, so the signer is not at fault. Remove it, so that a retry fetches it again.
        fs::remove_file(path).map_err(|error| self.failed(error))?;
        Err(damaged("this node's copy was modified on disk"))
    }

    /// Rejects a rollback to the host's own binary if that binary is now a different release. Only one rollback is
    /// possible after an update, and the attempt would use it up.
    fn check_host_program(&self, previous: &Program) -> Result<(), Refusal> {
        let Some(path) = &self.host_program else { return Ok(()) };
        let version = &previous.version;
        if previous.archive.is_some() || program::version_of(path).as_ref() == Some(version) {
            return Ok(());
        }
        let message = format!("{} is no longer release {version}, and only root can restore it", path.display());
        let hint = "On a machine whose context includes this host, run: postroad update restore";
        Err(Refusal::new(code::RELEASE_NO_PREVIOUS, message, hint))
    }

    fn unpack(&self, archive: &Archive) -> Result<(), Refusal> {
        let file = self.open_signed(archive)?;
        self.remove_unused_programs()?;
        program::unpack(&self.directory, archive, &file)
    }

    fn remove_unused_programs(&self) -> Result<(), Refusal> {
        let record = self.record();
        let unpacked = self.directory.list(UNPACKED).map_err(|error| self.failed(error))?;
        let mut unused = unpacked.into_iter().filter(|id| !record.needs(*id));
        unused.try_for_each(|id| program::remove(&self.directory, id)).map_err(|error| self.failed(error))
    }

    /// Asks the supervisor to switch binaries. `choose` returns the new binary and the rollback target, or `None` if
    /// the desired binary is already running.
    fn change(
        &self,
        attempt: Attempt,
        choose: impl FnOnce(&Record) -> Result<Option<(Program, Option<Program>)>, Refusal>,
    ) -> Result<(), Refusal> {
        let record = self.record();
        let number = attempt.number;
        match (&record.pending, &record.last) {
            (Some(pending), _) if pending.number == number => return Ok(()),
            (Some(_), _) => return Err(record::deferred("another switch of binaries is in progress")),
            (None, Some((_, Outcome::Failed(refusal)))) if refusal.code == code::RELEASE_DEFERRED => {}
            (None, Some((last, _))) if *last == number => return Ok(()),
            (None, _) => {}
        }
        let write =
            |change: &dyn Fn(&mut Record)| Record::change(&self.directory, change).map_err(|error| self.failed(error));
        let Some((to, previous)) = choose(&record)? else {
            return write(&|record| record.last = Some((number, Outcome::Done)));
        };
        let pending = Pending { number, to, previous, is_begun: false };
        write(&|record| record.pending = Some(pending.clone()))?;
        tracing::info!(from = self.version, to = pending.to.version, "switching binaries for an update");
        let Err(reason) = (self.ask_reload)(attempt.force) else { return Ok(()) };
        write(&|record| record.fail(record::deferred(&reason)))?;
        Err(record::deferred(&reason))
    }
}

/// Returns the path of the binary that systemd starts for this node and its keepers. The path is read from the
/// supervisor's command line, which the supervisors of all releases preserve.
fn host_program() -> Option<PathBuf> {
    if worker::launch().is_none() || !systemd::is_service() {
        return None;
    }
    let line = fs::read_to_string(format!("/proc/{}/cmdline", parent_id())).ok()?;
    let path = PathBuf::from(line.split('\0').next()?);
    path.is_absolute().then_some(path)
}

fn unavailable(message: &str) -> Refusal {
    Refusal::new(code::RELEASE_UNAVAILABLE, message, "Try again: postroad update retry")
}

impl ReleaseStore for SystemReleases {
    fn architecture(&self) -> String {
        ARCH.to_owned()
    }

    fn keys(&self) -> BTreeSet<String> {
        self.0.keys.ids().collect_set()
    }

    fn installation(&self) -> Installation {
        let record = self.0.record();
        Installation {
            installed: record.installed(),
            previous: record.rollback_target().map(|program| program.version.clone()),
            last: record.pending.map(|pending| (pending.number, Outcome::UnderWay)).or(record.last),
        }
    }

    fn outdated_host_program(&self) -> Option<String> {
        let path = self.0.host_program.as_deref()?;
        let record = self.0.record();
        let is_outdated = record.installed().is_some() && Stamp::from_path(path) == record.host;
        is_outdated.then(|| path.display().to_string())
    }

    fn held(&self, id: Digest) -> ReleaseFuture<Held> {
        self.blocking(move |shared| Ok(spool::held(&shared.directory, id)))
    }

    fn read(&self, id: Digest, offset: u64, length: u64) -> ReleaseFuture<Vec<u8>> {
        self.blocking(move |shared| {
            spool::read(&shared.directory, id, offset, length).map_err(|error| shared.failed(error))
        })
    }

    fn append(&self, id: Digest, total: u64, offset: u64, bytes: Vec<u8>) -> ReleaseFuture<Held> {
        self.blocking(move |shared| {
            let _spooling = lock(&shared.spooling);
            spool::append(&shared.directory, id, total, offset, &bytes)
        })
    }

    fn verify(&self, archive: Archive) -> ReleaseFuture<()> {
        self.blocking(move |shared| {
            let found = archive::inspect(&shared.open_signed(&archive)?)?;
            if found == archive.description { Ok(()) } else { Err(program::other_release()) }
        })
    }

    fn prepare(&self, archive: Archive) -> ReleaseFuture<()> {
        self.exclusively(Box::pin(self.clone().unpack_and_test(archive)))
    }

    fn install(&self, id: Digest, attempt: Attempt) -> ReleaseFuture<()> {
        self.exclusively(self.blocking(move |shared| {
            shared.change(attempt, |record| {
                if record.installed() == Some(id) {
                    return Ok(None);
                }
                let archive = program::prepared(&shared.directory, id)
                    .ok_or_else(|| unavailable("the release's binary is not unpacked on this node, or was modified"))?;
                // The trusted keys and the running binary may have changed since the release was prepared.
                shared.check_compatible(&archive)?;
                let running = Program { archive: record.installed(), version: shared.version.clone() };
                Ok(Some((Program { archive: Some(id), version: archive.description.version }, Some(running))))
            })
        }))
    }

    fn go_back(&self, attempt: Attempt) -> ReleaseFuture<()> {
        self.exclusively(self.blocking(move |shared| {
            shared.change(attempt, |record| {
                let is_present = |candidate: &&Program| {
                    candidate.archive.is_none_or(|id| program::prepared(&shared.directory, id).is_some())
                };
                let previous = record.rollback_target().filter(is_present).ok_or_else(|| {
                    let hint = "Install the release that you want on that host from its package or tarball";
                    Refusal::new(code::RELEASE_NO_PREVIOUS, "this node has no previous release to roll back to", hint)
                })?;
                shared.check_host_program(previous)?;
                Ok(Some((previous.clone(), None)))
            })
        }))
    }

    fn retain(&self, ids: BTreeSet<Digest>) -> ReleaseFuture<()> {
        self.blocking(move |shared| {
            let _spooling = lock(&shared.spooling);
            spool::retain(&shared.directory, &ids).map_err(|error| shared.failed(error))
        })
    }
}
