//! Writes the file of a cluster's backup: one JSON document, encrypted in the age format. The command `postroad backup`
//! and the nightly backups both write it.

use std::{
    io::{self, Write as _},
    iter,
};

use age::{Encryptor, Recipient, scrypt, secrecy::SecretString};
use postroad_api::types::recovery::BackupDocument;

/// Encrypts a backup with a passphrase. `work_factor` is scrypt's work factor, as a power of two. It is explicit
/// because age's default depends on this host's speed, and a slower host may have to open the file.
pub fn encrypt_with_passphrase(document: &BackupDocument, passphrase: String, work_factor: u8) -> io::Result<Vec<u8>> {
    let mut recipient = scrypt::Recipient::new(SecretString::from(passphrase));
    recipient.set_work_factor(work_factor);
    encrypt_to(document, iter::once(&recipient as &dyn Recipient))
}

pub fn encrypt_to<'a>(
    document: &BackupDocument,
    recipients: impl Iterator<Item = &'a dyn Recipient>,
) -> io::Result<Vec<u8>> {
    let encryptor = Encryptor::with_recipients(recipients).map_err(|error| io::Error::other(error.to_string()))?;
    let mut writer = encryptor.wrap_output(Vec::new())?;
    writer.write_all(&serde_json::to_vec(document)?)?;
    writer.finish()
}
