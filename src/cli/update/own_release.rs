//! A release that a command signs itself, with a temporary key that exists only in memory.

use std::{
    fs::File,
    io::{self, Write as _},
    os::fd::AsRawFd as _,
    path::{Path, PathBuf},
};

use postroad_api::{
    endpoint,
    types::{UpdateRetry, UpdateStart},
};
use postroad_cluster::{archive::Archive, update::plan::PlannedAction};
use postroad_host::output::{errors::Failure, result::Output};
use postroad_services::release::{
    archive,
    signature::{NewKey, Signer},
};
use rustix::fs::{MemfdFlags, memfd_create};

use super::{
    follow::Follow,
    start,
    upload::{self, LocalArchive, with_path},
};
use crate::cli::Context;

pub(in crate::cli) struct OwnRelease {
    /// The value for `update.keys`.
    pub(in crate::cli) public_key: String,
    archives: Vec<LocalArchive>,
    /// The archive paths refer to these in-memory files, so an interruption leaves nothing behind.
    _files: Vec<File>,
}

fn unsigned(why: impl std::fmt::Display) -> Failure {
    Failure::failed("SIGNING_KEY_UNUSABLE", format!("could not sign the release: {why}"))
}

fn in_memory(content: &[u8]) -> io::Result<File> {
    let mut file = File::from(memfd_create("release", MemfdFlags::CLOEXEC)?);
    file.write_all(content)?;
    Ok(file)
}

impl OwnRelease {
    /// Signs the archives, each paired with a name to use in messages. The secret key is dropped afterward.
    pub(in crate::cli) fn sign(contents: &[(&str, Vec<u8>)]) -> Result<Self, Failure> {
        let key = NewKey::generate(None).map_err(unsigned)?;
        let signer = Signer::parse(&key.secret_file).map_err(unsigned)?;
        let mut archives = Vec::new();
        let mut files = Vec::new();
        for (name, content) in contents {
            let name = Path::new(*name);
            let file = in_memory(content).map_err(unsigned)?;
            let path = PathBuf::from(format!("/proc/self/fd/{}", file.as_raw_fd()));
            let description = archive::inspect(&file).map_err(|failure| with_path(name, failure))?;
            let (id, bytes) = archive::digest(content.as_slice()).map_err(unsigned)?;
            let signature = signer.sign(upload::open(&path)?, "for one upgrade").map_err(unsigned)?;
            let archive = Archive { id, bytes, signature, key: key.id.clone(), description };
            archives.push(LocalArchive { path, name: name.to_owned(), archive });
            files.push(file);
        }
        Ok(Self { public_key: key.public, archives, _files: files })
    }

    fn request(&self) -> UpdateStart {
        let archives = self.archives.iter().map(|local| local.archive.clone()).collect();
        UpdateStart { archives, ..UpdateStart::default() }
    }

    /// Checks that, according to the leader, this node would install the release or already runs it.
    pub(in crate::cli) fn check_accepted(&self, context: &Context, node: &str) -> Result<(), Failure> {
        let (plan, _) = context.call(endpoint::UPDATE_PLAN.with(&self.request()))?;
        let skipped =
            plan.nodes.iter().find(|planned| planned.name.as_str() == node && planned.action == PlannedAction::Skip);
        let Some(skipped) = skipped else { return Ok(()) };
        let reason = skipped.reason.as_deref().unwrap_or_default();
        Err(Failure::failed("UPDATE_FAILED", format!("{node} cannot install the release: {reason}")))
    }

    /// Starts the update, and follows it until it finishes. The context must use control nodes that trust the key.
    pub(in crate::cli) fn install(&self, context: &Context) -> Result<Output, Failure> {
        start::start(context, &self.archives, &self.request(), &Follow::default())
    }
}

/// Resumes the latest update if it has stopped, and follows it until it finishes.
pub(in crate::cli) fn resume(context: &Context) -> Result<Output, Failure> {
    let continued = context.send(endpoint::UPDATE_RETRY.with(&UpdateRetry::default()))?;
    Follow::default().run(context, continued)
}
