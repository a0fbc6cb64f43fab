//! Simulates updates: uploading releases, and what each host's supervisor does when its worker requests a new binary.

use postroad_actors::ports::{
    handover::{Deferred, Stragglers},
    release::{Outcome, ReleaseStore as _},
};
use postroad_cluster::{
    archive::{Archive, Description, Digest},
    id::Role,
    refusal::{Refusal, code},
};
use postroad_core::level::Level;
use rand::RngExt as _;

use super::World;
use crate::update::{ARCHITECTURE, KEY, ReleaseDefect, SimReleases};

fn not_starting() -> Outcome {
    Outcome::Failed(Refusal::new(code::RELEASE_NOT_STARTING, "the program has crashed", ""))
}

impl World {
    /// Lets a host install releases. Takes effect at the next start.
    pub fn run_releases(&mut self, index: usize) {
        self.hosts[index].releases = Some(SimReleases::default());
    }

    /// Gives every control node the archive of a new release.
    pub fn upload_release(&mut self, version: &str) -> Archive {
        self.upload_release_of(version, 1_000)
    }

    /// Like [`Self::upload_release`], with an archive of the given size.
    pub fn upload_release_of(&mut self, version: &str, bytes: u64) -> Archive {
        let id = Digest(self.rng.random());
        let description = Description {
            version: version.to_owned(),
            level: Level::NEWEST,
            architecture: ARCHITECTURE.to_owned(),
            program_bytes: bytes,
            program_sha256: id,
        };
        let archive = Archive { id, bytes, signature: String::new(), key: KEY.to_owned(), description };
        let controls = self.hosts.iter().filter(|host| host.role == Role::Control);
        for releases in controls.filter_map(|host| host.releases.as_ref()) {
            releases.upload(&archive);
        }
        archive
    }

    /// Returns the version of the binary on a host.
    #[must_use]
    pub fn version(&self, index: usize) -> &str {
        &self.hosts[index].settings.release.version
    }

    /// Carries out the replacements that running nodes have asked for, and returns their hosts.
    ///
    /// # Panics
    /// If a worker does not start.
    pub async fn supervise(&mut self) -> Vec<usize> {
        let mut replaced = Vec::new();
        for index in 0..self.hosts.len() {
            let host = &self.hosts[index];
            let asked = host.releases.as_ref().filter(|_| host.node.is_some()).and_then(SimReleases::request);
            let Some(attempt) = asked else { continue };
            let stragglers = if attempt.force { Stragglers::Reset } else { Stragglers::Defer };
            if let Some(Err(_)) = self.hand_over(&[index], stragglers).await.pop() {
                continue;
            }
            self.take_over(index).await.expect("the new worker should start from the existing disk");
            replaced.push(index);
        }
        replaced
    }

    /// Finishes a handover. If the worker requested a different binary, the next worker runs that binary.
    pub(super) fn settle_replacement(&mut self, index: usize, deferred: Option<&Deferred>) {
        let Some(releases) = self.hosts[index].releases.clone() else { return };
        let Some(version) = releases.take_request() else { return };
        if let Some(deferred) = deferred {
            let refusal = Refusal::new(code::RELEASE_DEFERRED, deferred.0.clone(), "");
            releases.settle(Outcome::Failed(refusal), releases.installation().previous);
        } else if releases.defect() == Some(ReleaseDefect::NotStarting) {
            releases.settle(not_starting(), releases.installation().previous);
        } else {
            let previous = std::mem::replace(&mut self.hosts[index].settings.release.version, version);
            releases.settle(Outcome::Done, Some(previous));
        }
    }

    /// Makes a host's next worker run the previous binary.
    pub(crate) fn choose_previous(&mut self, index: usize) -> Result<(), String> {
        let releases = self.hosts[index].releases.clone().ok_or("the host does not support installing releases")?;
        self.hosts[index].settings.release.version = releases.installation().previous.ok_or("nothing was installed")?;
        releases.settle(not_starting(), None);
        Ok(())
    }

    /// Simulates a crash of the newly installed binary, after which the supervisor rolls back to the previous one.
    ///
    /// # Errors
    /// Fails if the host has no previous binary, or if that binary does not start.
    pub async fn roll_back(&mut self, index: usize) -> Result<(), String> {
        self.choose_previous(index)?;
        self.kill_worker(index);
        self.take_over(index).await
    }
}
