//! `postroad backup`: writes the cluster state to a single encrypted file.

pub(super) mod file;

use std::{
    fs::{self, OpenOptions},
    io::{self, IsTerminal as _, Write as _},
    os::unix::fs::OpenOptionsExt as _,
    path::{Path, PathBuf},
};

use clap::Args;
use postroad_api::{endpoint, types::recovery::BackupDocument};
use postroad_host::output::{errors::Failure, format, result::Output, shell::quoted_path};
use serde_json::json;

use self::file::Encryption;
use super::{Context, init, passphrase};

/// Save the cluster state and secrets to an encrypted file (no workload data)
#[derive(Debug, Args)]
#[command(after_help = "Example: postroad backup harbour.backup\n\n\
                        This is a one-time backup of the cluster state, which postroad restore reads. It does not \
                        include your workloads' data. For nightly backups of both, use: postroad backups\n\n\
                        Run this command on a running control node. The file is encrypted with age, and anyone who \
                        can decrypt it can read every secret. To restore it, you also need the authority file (the \
                        cluster's root CA), which is not part of the backup.")]
pub struct Command {
    /// The file to write, or - for standard output
    #[arg(value_name = "FILE")]
    file: PathBuf,
    /// Overwrite an existing backup file after the new backup is complete
    #[arg(long)]
    replace: bool,
    /// Read the backup's passphrase from this file instead of prompting for it
    #[arg(long, value_name = "FILE", conflicts_with = "recipients")]
    passphrase_file: Option<PathBuf>,
    /// Encrypt to this age public key instead of a passphrase (can be repeated)
    #[arg(long = "recipient", value_name = "KEY")]
    recipients: Vec<String>,
}

impl Command {
    /// Writes the backup.
    ///
    /// # Errors
    /// Fails if the file exists or cannot be written, or if the node is not a running control node.
    pub fn run(&self, context: &Context) -> Result<Output, Failure> {
        let is_stream = file::is_standard_stream(&self.file);
        let shown = if is_stream { "to standard output".into() } else { quoted_path(&self.file) };
        self.check_destination(context)?;
        let lock = self.lock()?;
        let response = context.send(endpoint::BACKUP.request())?;
        // Do not use `read` here: its error would quote the response, which is the unencrypted backup.
        let document: BackupDocument = serde_json::from_value(response.data)
            .map_err(|_| Failure::failed("ANSWER_MALFORMED", "the node's response has an unknown format"))?;
        let written = file::encrypt(&document, lock).and_then(|bytes| write(&self.file, &bytes).map(|()| bytes.len()));
        let bytes = written
            .map_err(|error| Failure::failed("BACKUP_UNWRITTEN", format!("could not write {shown}: {error}")))?;
        if is_stream {
            return Ok(Output::new(json!({}), "").warn(response.warnings));
        }
        let key = if self.recipients.is_empty() { "" } else { " --identity KEY-FILE" };
        let human = format!(
            "wrote a backup of {} to {shown} ({})\n\
             Do not store it on a control node. To restore it, you also need the authority file.\n\
             To test the backup: postroad restore {shown} --check{key}",
            document.cluster,
            format::bytes(bytes as u64)
        );
        let file = self.file.to_string_lossy();
        let data = json!({ "cluster": document.cluster, "file": file, "bytes": bytes, "time": document.time });
        Ok(Output::new(data, human).warn(response.warnings))
    }

    fn check_destination(&self, context: &Context) -> Result<(), Failure> {
        if file::is_standard_stream(&self.file) {
            if context.global.json || io::stdout().is_terminal() {
                return Err(Failure::usage("cannot write the binary backup (-) to a terminal or together with --json")
                    .hint("Redirect standard output to a file or a pipe, and omit --json"));
            }
            return Ok(());
        }
        if !self.file.exists() || self.replace && file::is_encrypted(&self.file) {
            return Ok(());
        }
        let (why, hint) = if self.replace {
            ("is not a backup", "Choose another name")
        } else {
            ("already exists", "Choose another name, for example with the date in it, or add --replace")
        };
        let message = format!("{} {why} and was not overwritten", quoted_path(&self.file));
        Err(Failure::refused("BACKUP_EXISTS", message).hint(hint))
    }

    fn lock(&self) -> Result<Encryption, Failure> {
        if self.recipients.is_empty() {
            return passphrase::choose_for(file::PROMPT, self.passphrase_file.as_deref()).map(Encryption::Passphrase);
        }
        Encryption::recipients(&self.recipients)
    }
}

/// Writes the file atomically, so that a job that copies backups never picks up a partial one.
fn write(path: &Path, bytes: &[u8]) -> io::Result<()> {
    if file::is_standard_stream(path) {
        let mut stdout = io::stdout().lock();
        return stdout.write_all(bytes).and_then(|()| stdout.flush());
    }
    let partial = path.with_added_extension(format!("{}.partial", std::process::id()));
    let mut file = OpenOptions::new().write(true).create_new(true).mode(0o600).open(&partial)?;
    let written = init::write(&mut file, bytes, &partial).and_then(|()| fs::rename(&partial, path));
    if written.is_err() {
        let _ = fs::remove_file(&partial);
    }
    // The empty write syncs the directory, which makes the rename durable.
    written.and_then(|()| init::write(&mut file, &[], path))
}
