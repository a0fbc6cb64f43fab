//! Selects the binary that the supervisor starts.
//!
//! A release that an update installed takes precedence over the host's own binary. The exception is a host binary that
//! was replaced after that update and is not older than the installed release.
//!
//! A release counts as installed only after it has become healthy. If a host loses power during an update, it therefore
//! starts the previous binary.

use std::{
    io,
    path::{Path, PathBuf},
};

use postroad_actors::ports::release::Outcome;
use postroad_cluster::{
    archive::ReleaseVersion,
    refusal::{Refusal, code},
};
use serde::{Deserialize, Serialize};

use super::{
    directory::Directory,
    program,
    record::{self, Program, Record, Stamp},
};

/// The selected binary.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Choice {
    pub program: PathBuf,
    /// Why this binary was selected, as a clause for `status`.
    pub reason: String,
    /// Whether this choice applies the update that is pending in `before`.
    is_update: bool,
    /// The size and modification time of the host's own binary when the choice was made.
    host: Option<Stamp>,
    /// Whether the host's own binary was selected even though a release is installed.
    overrides: bool,
    /// The record at the time of the choice. A rollback restores it.
    before: Record,
}

/// The outcome of a reload.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Ending {
    Healthy,
    /// The old worker could not hand over, for the given reason.
    Deferred(String),
    /// The new binary was rejected or rolled back, for the given reason.
    Failed(String),
}

impl Ending {
    /// Converts this into the outcome that is reported to the update that requested the reload.
    fn into_outcome(self) -> Outcome {
        match self {
            Self::Healthy => Outcome::Done,
            Self::Deferred(reason) => Outcome::Failed(record::deferred(&reason)),
            Self::Failed(reason) => {
                let message =
                    format!("the node kept its current binary, because the release failed to start: {reason}");
                let hint = "Check the node's log and fix the cause, then run: postroad update retry";
                Outcome::Failed(Refusal::new(code::RELEASE_NOT_STARTING, message, hint))
            }
        }
    }
}

const HOST_PROGRAM: &str = "it is the host's own binary";

/// Selects the binary when the supervisor starts. `host_program` is the path that the supervisor was started with.
///
/// An update that is still pending was interrupted, so it is recorded as deferred.
pub fn for_start(data: &Path, host_program: &Path) -> Choice {
    let directory = Directory::in_data_directory(data);
    let choice = choose_without_update(&directory, host_program);
    if choice.before.pending.is_some() || choice.before.is_overridden != choice.overrides {
        let noted = Record::change(&directory, |record| {
            record.fail(record::deferred("it was stopped during the handover"));
            record.is_overridden = choice.overrides;
        });
        if let Err(error) = noted {
            tracing::error!(%error, directory = %directory.0.display(), "could not record which binary is running");
        }
    }
    choice
}

/// Selects the binary for a reload, preferring a pending update's binary. Call [`settle`] when the reload finishes.
pub fn for_reload(data: &Path, host_program: &Path) -> Choice {
    let directory = Directory::in_data_directory(data);
    let usual = choose_without_update(&directory, host_program);
    let Some(pending) = usual.before.pending.clone() else { return usual };
    let begun = Record::change(&directory, |record| {
        if let Some(pending) = &mut record.pending {
            pending.is_begun = true;
        }
    });
    if let Err(error) = begun {
        tracing::error!(%error, directory = %directory.0.display(), "could not record the start of an update");
        return usual;
    }
    let (program, reason) = match pending.to.archive {
        Some(id) => (directory.program(id), installed_by_update(&pending.to)),
        None => (host_program.to_owned(), HOST_PROGRAM.to_owned()),
    };
    Choice { program, reason, is_update: true, overrides: false, ..usual }
}

/// Records the outcome of the reload to `choice`. A binary that was healthy at first may later be recorded as failed.
///
/// # Errors
/// Fails if the record cannot be read or written. In that case, the node starts its previous binary after a reboot.
pub fn settle(data: &Path, choice: &Choice, ending: Ending) -> io::Result<()> {
    let directory = Directory::in_data_directory(data);
    if !directory.0.exists() {
        return Ok(());
    }
    Record::change(&directory, |record| record_outcome(record, choice, ending.into_outcome()))
}

/// Writes the outcome of a reload to the record. A successful update becomes the installed release. Any other outcome
/// restores the state from before the choice.
fn record_outcome(record: &mut Record, choice: &Choice, outcome: Outcome) {
    let before = &choice.before;
    let is_done = outcome == Outcome::Done;
    record.is_overridden = if is_done { choice.overrides } else { before.is_overridden };
    if !choice.is_update {
        return;
    }
    let Some(update) = &before.pending else { return };
    if is_done {
        record.current = Some(update.to.clone());
        record.previous.clone_from(&update.previous);
        record.host = choice.host;
    } else {
        record.current.clone_from(&before.current);
        record.previous.clone_from(&before.previous);
        record.host = before.host;
    }
    // The worker may have requested another update in the meantime, which must stay pending.
    if record.pending.as_ref().is_some_and(|pending| pending.number == update.number) {
        record.pending = None;
    }
    record.last = Some((update.number, outcome));
}

fn installed_by_update(program: &Program) -> String {
    format!("an update installed release {}", program.version)
}

/// Chooses between the installed release and the host's own binary, ignoring any pending update.
fn choose_without_update(directory: &Directory, host_program: &Path) -> Choice {
    let mut choice = Choice {
        program: host_program.to_owned(),
        reason: HOST_PROGRAM.to_owned(),
        is_update: false,
        host: Stamp::from_path(host_program),
        overrides: false,
        before: Record::default(),
    };
    match Record::read(directory) {
        Ok(record) => choice.before = record,
        Err(error) => choice.reason = format!("the record in {} is unreadable: {error}", directory.0.display()),
    }
    let Some(installed) = &choice.before.current else { return choice };
    let Some(id) = installed.archive else { return choice };
    let version = &installed.version;
    let mut reason = installed_by_update(installed);
    let is_host_program_replaced = choice.host.is_some() && choice.host != choice.before.host;
    if is_host_program_replaced {
        // A host that has already switched back to its own binary keeps using it, regardless of its version.
        let rejection = if choice.before.is_overridden { None } else { host_program_rejection(host_program, version) };
        let Some(rejection) = rejection else {
            let reason = format!("the host's own binary has changed since an update installed release {version}");
            return Choice { reason, overrides: true, ..choice };
        };
        reason = format!("{reason}, and {} {rejection}", host_program.display());
    }
    if program::prepared(directory, id).is_none() {
        let reason = format!(
            "the binary of release {version}, which an update installed, is missing, corrupt or not executable"
        );
        return Choice { reason, overrides: true, ..choice };
    }
    Choice { program: directory.program(id), reason, ..choice }
}

/// Returns the reason why the host's new binary must not replace the installed release, phrased to follow the binary's
/// path.
///
/// An older binary is rejected, because a routine package upgrade on the host would otherwise undo an update. The older
/// release might not even be able to read the data.
fn host_program_rejection(host_program: &Path, installed: &str) -> Option<String> {
    match program::version_of(host_program) {
        Some(own) if ReleaseVersion::parse(&own) >= ReleaseVersion::parse(installed) => None,
        Some(own) => Some(format!("is the older release {own}")),
        None => Some("does not report its version".to_owned()),
    }
}

/// Returns the version of the release that an update installed under `data`, if it differs from `own` and is not older.
/// That release may support configuration keys that version `own` does not know.
pub fn later_release(data: &Path, own: &str) -> Option<String> {
    let record = Record::read(&Directory::in_data_directory(data)).ok()?;
    let is_in_use = record.installed().is_some();
    let version = record.current?.version;
    if !is_in_use || version == own {
        return None;
    }
    let is_later = ReleaseVersion::parse(&version)? >= ReleaseVersion::parse(own)?;
    is_later.then_some(version)
}
