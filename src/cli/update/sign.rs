//! The `update` subcommands that sign and verify releases. They do not need a running node.

use std::{
    fs::{self, OpenOptions},
    io::{self, ErrorKind, Write as _},
    os::unix::fs::OpenOptionsExt as _,
    path::{Path, PathBuf},
};

use clap::Subcommand;
use postroad_cluster::archive::Description;
use postroad_host::{
    input,
    output::{errors::Failure, result::Output, shell::quoted_path},
};
use postroad_services::release::{
    archive,
    signature::{NewKey, Signature, Signer, TrustedKeys},
};
use serde_json::json;

use super::upload::{self, with_path};
use crate::cli::{context::Context, passphrase};

const PROMPT: &str = "Signing key passphrase: ";

#[derive(Debug, Subcommand)]
#[allow(clippy::doc_markdown, reason = "people read these as help, where backticks are noise")]
pub(super) enum Verb {
    /// Create a key pair for signing releases, in minisign's format
    #[command(after_help = "Example: postroad update keygen release.key")]
    Keygen {
        /// The file for the secret key. The public key is written next to it, with the extension .pub
        #[arg(value_name = "FILE")]
        file: PathBuf,
        /// Read the key's passphrase from this file instead of the terminal
        #[arg(long, value_name = "FILE")]
        passphrase_file: Option<PathBuf>,
        /// Leave the secret key unencrypted, for a build server that protects the key itself
        #[arg(long, conflicts_with = "passphrase_file")]
        no_passphrase: bool,
    },
    /// Sign a release archive, and write the signature to ARCHIVE.minisig
    #[command(after_help = "Example: postroad update sign postroad-0.3.0-x86_64-linux.tar.gz --key release.key")]
    Sign {
        /// The archive, as built by .ci/package
        #[arg(value_name = "ARCHIVE")]
        archive: PathBuf,
        /// The secret key, from postroad update keygen or minisign -G
        #[arg(long, value_name = "FILE")]
        key: PathBuf,
        /// Read the key's passphrase from this file instead of the terminal
        #[arg(long, value_name = "FILE")]
        passphrase_file: Option<PathBuf>,
    },
    /// Check that an archive is intact and signed by a key in this host's update.keys
    #[command(after_help = "Example: postroad update verify postroad-0.3.0-x86_64-linux.tar.gz")]
    Verify {
        /// The archive. Its signature must be next to it, in ARCHIVE.minisig
        #[arg(value_name = "ARCHIVE")]
        archive: PathBuf,
    },
    /// Print this binary's release description, which its archive must contain
    #[command(after_help = "Example: postroad update describe > share/postroad/release.json")]
    Describe,
}

impl Verb {
    pub(super) fn run(&self, context: &Context) -> Result<Output, Failure> {
        match self {
            Self::Keygen { file, passphrase_file, no_passphrase } => {
                keygen(file, passphrase_file.as_deref(), *no_passphrase)
            }
            Self::Sign { archive, key, passphrase_file } => sign(archive, key, passphrase_file.as_deref()),
            Self::Verify { archive } => verify(context, archive),
            Self::Describe => {
                let description = archive::describe_own_program(crate::version::version()).map_err(|error| {
                    Failure::failed("RELEASE_UNREADABLE", format!("could not read this binary: {error}"))
                })?;
                Ok(Output::new(json!(description), format!("{:#}", json!(description))))
            }
        }
    }
}

fn write_error(path: &Path, why: impl std::fmt::Display) -> Failure {
    Failure::failed("SIGNING_FILE_UNWRITTEN", format!("could not write {}: {why}", path.display()))
}

fn exists(path: &Path) -> Failure {
    Failure::refused("SIGNING_KEY_EXISTS", format!("{} already exists and was not overwritten", path.display()))
        .hint("Choose another file")
}

fn write_new(path: &Path, mode: u32, text: &str) -> Result<(), Failure> {
    let failed = |error: io::Error| {
        if error.kind() == ErrorKind::AlreadyExists { exists(path) } else { write_error(path, error) }
    };
    let mut file = OpenOptions::new().write(true).create_new(true).mode(mode).open(path).map_err(failed)?;
    file.write_all(text.as_bytes()).and_then(|()| file.sync_all()).map_err(|error| {
        let _ = fs::remove_file(path);
        failed(error)
    })
}

fn keygen(secret: &Path, passphrase_file: Option<&Path>, is_plain: bool) -> Result<Output, Failure> {
    let public = secret.with_extension("pub");
    if public == secret {
        return Err(Failure::usage(
            "the secret key file must not end in .pub, because that extension is used for the public key",
        ));
    }
    // Check this before prompting, so that the user does not type a passphrase for nothing.
    if let Some(taken) = [secret, &public].into_iter().find(|path| path.exists()) {
        return Err(exists(taken));
    }
    let passphrase = (!is_plain).then(|| passphrase::choose_for(PROMPT, passphrase_file)).transpose()?;
    let key = NewKey::generate(passphrase).map_err(|why| write_error(secret, why))?;
    write_new(secret, 0o600, &key.secret_file)?;
    write_new(&public, 0o644, &key.public_file).inspect_err(|_| drop(fs::remove_file(secret)))?;
    let human = format!(
        "created signing key {}\n\n\
         \x20 secret key  {}. Do not store it on a node: anyone who can sign can run any program on every node.\n\
         \x20 public key  {}\n\n\
         Add this to the configuration of every node, and run postroad node reload there:\n\n\
         \x20 [update]\n\
         \x20 keys = [\"{}\"]",
        key.id,
        quoted_path(secret),
        quoted_path(&public),
        key.public,
    );
    let secret = secret.to_string_lossy();
    let public = public.to_string_lossy();
    let data = json!({ "key": key.id, "public_key": key.public, "secret_key_file": secret, "public_key_file": public });
    Ok(Output::new(data, human))
}

fn describe_release(description: &Description) -> String {
    format!("postroad {} for {}", description.version, description.architecture)
}

fn sign(path: &Path, key: &Path, passphrase_file: Option<&Path>) -> Result<Output, Failure> {
    let unusable = |why: String| {
        Failure::failed("SIGNING_KEY_UNUSABLE", format!("could not sign with the key {}: {why}", key.display()))
    };
    let description = archive::inspect(&upload::open(path)?).map_err(|failure| with_path(path, failure))?;
    let text = input::read_secret(key).map_err(|error| unusable(error.to_string()))?;
    let mut signer = Signer::parse(&text).map_err(unusable)?;
    if signer.is_locked() {
        signer = signer.unlock(passphrase::read_for(PROMPT, passphrase_file)?).map_err(unusable)?;
    }
    let release = describe_release(&description);
    let signature = signer.sign(upload::open(path)?, &release).map_err(unusable)?;
    let id = Signature::parse(&signature)?.key();
    let signature_file = upload::signature_path(path);
    fs::write(&signature_file, signature).map_err(|error| write_error(&signature_file, error))?;
    let human = format!("signed {release} with key {id}; wrote the signature to {}", quoted_path(&signature_file));
    let data = json!({ "key": id, "signature_file": signature_file.to_string_lossy(), "description": description });
    Ok(Output::new(data, human))
}

fn verify(context: &Context, path: &Path) -> Result<Output, Failure> {
    let keys = TrustedKeys::parse(&context.load_config()?.config.update.keys)?;
    let archive = upload::read_one(path)?.archive;
    keys.verify(&Signature::parse(&archive.signature)?, &upload::open(path)?)
        .map_err(|error| with_path(path, error))?;
    let human =
        format!("{} is {}, signed by key {}", path.display(), describe_release(&archive.description), archive.key);
    Ok(Output::new(json!({ "id": archive.id, "key": archive.key, "description": archive.description }), human))
}
