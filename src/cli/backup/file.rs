//! The backup file format: a JSON document, encrypted with age to a passphrase or to public keys.

#![allow(deprecated, reason = "X25519 keys are the only ones that the age program of Debian 12 makes and reads")]

use std::{
    fs::File,
    io::{self, Read as _},
    path::Path,
};

use age::{DecryptError, Decryptor, pq, scrypt, secrecy::SecretString, x25519};
use postroad_actors::recovery::backup::Backup;
use postroad_api::types::recovery::BackupDocument;
use postroad_cluster::limits::{BACKUP_BYTES_MAX, BACKUP_WORK_FACTOR, BACKUP_WORK_FACTOR_MAX};
use postroad_core::codec::{self, WireError};
use postroad_host::{input, output::errors::Failure};
use postroad_services::workload::backup_file;
use postroad_trust::SecretValue;

use crate::cli::passphrase;

pub(in crate::cli) const PROMPT: &str = "Backup passphrase: ";

/// The magic bytes at the start of every binary age file.
const AGE_PREFIXES: &[u8; 19] = b"age-encryption.org/";

pub(super) fn is_standard_stream(path: &Path) -> bool {
    path.as_os_str() == "-"
}

/// Returns whether the file starts like a backup. This keeps a mistyped name from overwriting a key or a config file.
pub(super) fn is_encrypted(path: &Path) -> bool {
    let mut file_start = [0; AGE_PREFIXES.len()];
    path.is_file()
        && File::open(path).and_then(|mut file| file.read_exact(&mut file_start)).is_ok()
        && file_start == *AGE_PREFIXES
}

/// How a backup is encrypted.
pub(super) enum Encryption {
    Passphrase(String),
    Recipients(Vec<Box<dyn age::Recipient>>),
}

impl Encryption {
    /// Parses public keys from `age-keygen`, which generates X25519 or post-quantum keys depending on its version.
    pub(super) fn recipients(keys: &[String]) -> Result<Self, Failure> {
        let mut classic = Vec::<Box<dyn age::Recipient>>::new();
        let mut hybrid = Vec::<Box<dyn age::Recipient>>::new();
        for key in keys.iter().map(|key| input::trim_pasted(key)) {
            if let Ok(key) = key.parse::<x25519::Recipient>() {
                classic.push(Box::new(key));
            } else if let Ok(key) = key.parse::<pq::Recipient>() {
                hybrid.push(Box::new(key));
            } else {
                // Do not echo the value, because it may be the private key.
                return Err(Failure::usage(
                    "--recipient must be a complete public key from age-keygen; SSH and plugin keys are not supported",
                )
                .hint("To print the public key of a key file: age-keygen -y FILE"));
            }
        }
        if !classic.is_empty() && !hybrid.is_empty() {
            return Err(Failure::usage("cannot encrypt one file to both post-quantum keys (age1pq1) and X25519 keys")
                .hint("Use keys of one type, or create a separate backup for each type"));
        }
        Ok(Self::Recipients(if hybrid.is_empty() { classic } else { hybrid }))
    }
}

pub(super) fn encrypt(document: &BackupDocument, lock: Encryption) -> io::Result<Vec<u8>> {
    match lock {
        Encryption::Passphrase(passphrase) => {
            backup_file::encrypt_with_passphrase(document, passphrase, BACKUP_WORK_FACTOR)
        }
        Encryption::Recipients(all) => {
            backup_file::encrypt_to(document, all.iter().map(|one| &**one as &dyn age::Recipient))
        }
    }
}

/// Files that users pass by mistake, as `(prefix, description, hint)`.
const OTHER_FILES: [(&[u8], &str, &str); 3] = [
    (
        b"-----BEGIN AGE",
        "an ASCII-armored age file, but only the binary format is supported",
        "Decrypt it with age --decrypt, and encrypt the result again without --armor",
    ),
    (
        b"-----BEGIN POSTROAD AUTHORITY",
        "an authority file, not a backup",
        "Pass the backup as the first argument, and this file with --authority",
    ),
    (b"{", "a JSON file, but only encrypted backups are supported", "Pass the file that postroad backup created"),
];

/// Reads, decrypts and validates a complete backup.
pub(in crate::cli) fn open(
    path: &Path,
    passphrase_file: Option<&Path>,
    identity_file: Option<&Path>,
) -> Result<(BackupDocument, Backup), Failure> {
    decrypt(&read(path)?, &display_name(path), passphrase_file, identity_file)
}

/// Like [`open`], for a backup that is already in memory. The key file may contain a passphrase or an age key.
pub(in crate::cli) fn open_with_key(
    bytes: &[u8],
    shown: &str,
    key_file: Option<&Path>,
) -> Result<(BackupDocument, Backup), Failure> {
    if Decryptor::new_buffered(bytes).is_ok_and(|decryptor| decryptor.is_scrypt()) {
        decrypt(bytes, shown, key_file, None)
    } else {
        decrypt(bytes, shown, None, key_file)
    }
}

fn display_name(path: &Path) -> String {
    if is_standard_stream(path) { "standard input".to_owned() } else { path.display().to_string() }
}

pub(in crate::cli) fn read(path: &Path) -> Result<Vec<u8>, Failure> {
    // After switching users, a process can still read its inherited stdin, but may not be allowed to reopen it.
    let read_input = |mut bytes| io::stdin().take(BACKUP_BYTES_MAX as u64).read_to_end(&mut bytes).map(|_| bytes);
    let bytes = if is_standard_stream(path) {
        read_input(Vec::new())
    } else {
        input::read_bytes(path, BACKUP_BYTES_MAX as u64)
    };
    bytes.map_err(|error| {
        Failure::failed("BACKUP_UNREADABLE", format!("could not read the backup {}: {error}", display_name(path)))
    })
}

fn corrupt_file_error(shown: &str, why: &str) -> Failure {
    Failure::refused("BACKUP_DAMAGED", format!("{shown} {why}; nothing was changed"))
        .hint("Copy the file again, or use an earlier backup")
}

fn decrypt(
    bytes: &[u8],
    shown: &str,
    passphrase_file: Option<&Path>,
    identity_file: Option<&Path>,
) -> Result<(BackupDocument, Backup), Failure> {
    let corrupt = |why: &str| corrupt_file_error(shown, why);
    if let Some((_, what, hint)) = OTHER_FILES.iter().find(|(start, ..)| bytes.trim_ascii_start().starts_with(start)) {
        return Err(Failure::refused("BACKUP_DAMAGED", format!("{shown} is {what}")).hint(*hint));
    }
    let decryptor = Decryptor::new_buffered(bytes).map_err(|_| corrupt("is damaged or not an age file"))?;
    let identities = identities(decryptor.is_scrypt(), passphrase_file, identity_file)?;
    let mut reader = decryptor.decrypt(identities.iter().map(AsRef::as_ref)).map_err(|error| match error {
        DecryptError::DecryptionFailed | DecryptError::KeyDecryptionFailed | DecryptError::NoMatchingKeys => {
            let message = format!("wrong passphrase or key for {shown}; nothing was changed");
            Failure::refused("BACKUP_PASSPHRASE", message).hint(
                "Use the passphrase or key that you gave to postroad backup. It may differ from the authority's \
                 passphrase",
            )
        }
        _ => corrupt("has a damaged header"),
    })?;
    let mut plain = Vec::new();
    reader.read_to_end(&mut plain).map_err(|_| corrupt("is damaged or truncated"))?;
    decode(&plain, shown)
}

/// Parses and validates a decrypted backup.
pub(in crate::cli) fn decode(plain: &[u8], shown: &str) -> Result<(BackupDocument, Backup), Failure> {
    let foreign = || corrupt_file_error(shown, "is not a Postroad backup");
    let document: BackupDocument = serde_json::from_slice(plain).map_err(|_| foreign())?;
    let content = SecretValue::from_base64(&document.content).ok_or_else(foreign)?;
    match codec::decode::<Backup>(content.expose()) {
        Ok(backup) if postroad_cluster::invariant::check_state(&backup.state).is_ok() => Ok((document, backup)),
        Err(WireError::Newer { level, .. }) => {
            let release = postroad_cluster::printable::cleaned(&document.release, 64);
            let message = format!("{shown} has format level {level}, which this release does not support");
            Err(Failure::refused("LEVEL_UNSUPPORTED", message).hint(format!("Install release {release} or later")))
        }
        _ => Err(corrupt_file_error(shown, "does not contain a valid cluster state")),
    }
}

fn identities(
    has_passphrase: bool,
    passphrase_file: Option<&Path>,
    identity_file: Option<&Path>,
) -> Result<Vec<Box<dyn age::Identity>>, Failure> {
    let path = match identity_file {
        None if has_passphrase => {
            let mut identity =
                scrypt::Identity::new(SecretString::from(passphrase::read_for(PROMPT, passphrase_file)?));
            identity.set_max_work_factor(BACKUP_WORK_FACTOR_MAX);
            return Ok(vec![Box::new(identity)]);
        }
        None => {
            return Err(Failure::usage("the backup is encrypted with a key, not a passphrase")
                .hint("Pass the key with --identity FILE"));
        }
        Some(_) if has_passphrase => {
            return Err(Failure::usage("the backup is encrypted with a passphrase, not a key").hint("Omit --identity"));
        }
        Some(path) => path,
    };
    let text = input::read_secret(path).map_err(|error| {
        Failure::failed("BACKUP_UNREADABLE", format!("could not read the key {}: {error}", path.display()))
    })?;
    let keys: Vec<_> = text.lines().filter_map(|line| identity(line.trim())).collect();
    if keys.is_empty() {
        return Err(Failure::usage(format!(
            "{} does not contain a complete key that starts with AGE-SECRET-KEY-",
            path.display()
        ))
        .hint("Pass the file that age-keygen created"));
    }
    Ok(keys)
}

fn identity(line: &str) -> Option<Box<dyn age::Identity>> {
    if let Ok(key) = line.parse::<x25519::Identity>() {
        return Some(Box::new(key));
    }
    Some(Box::new(line.parse::<pq::Identity>().ok()?))
}

#[cfg(test)]
mod tests {
    use age::secrecy::ExposeSecret as _;
    use postroad_cluster::state::ClusterState;
    use postroad_core::time::WallTime;

    use super::*;

    #[test]
    fn classic_and_post_quantum_keys_open_backups_and_cannot_be_mixed() {
        let classic = x25519::Identity::generate();
        let hybrid = pq::Identity::generate();
        let public = [classic.to_public().to_string(), hybrid.to_public().to_string()];
        let backup = Backup { state: ClusterState::default(), keys: [].into() };
        let document = BackupDocument {
            cluster: "harbour".parse().unwrap(),
            node: "ams-1".parse().unwrap(),
            release: "0.2.0".to_owned(),
            time: WallTime(0),
            content: SecretValue::new(backup.encode()).to_base64(),
        };
        let directory = tempfile::tempdir().unwrap();
        let file = directory.path().join("backup");
        let key = directory.path().join("key");
        for (written, recipient) in public.iter().enumerate() {
            let lock = Encryption::recipients(&[format!(" {recipient}\n")]).unwrap();
            std::fs::write(&file, encrypt(&document, lock).unwrap()).unwrap();
            for (read, private) in [classic.to_string(), hybrid.to_string()].iter().enumerate() {
                std::fs::write(&key, format!("# created: today\r\n{}\r\n", private.expose_secret())).unwrap();
                let failure = open(&file, None, Some(&key)).err().map(|failure| failure.code);
                assert_eq!(failure.as_deref(), (read != written).then_some("BACKUP_PASSPHRASE"));
            }
        }
        for (content, named) in [
            ("-----BEGIN AGE ENCRYPTED FILE-----\n", "ASCII-armored"),
            ("-----BEGIN POSTROAD AUTHORITY-----\n", "an authority file"),
            ("{\"cluster\":\"harbour\"}", "is a JSON file"),
        ] {
            std::fs::write(&file, content).unwrap();
            assert!(open(&file, None, Some(&key)).err().unwrap().message.contains(named), "{named}");
        }
        assert!(identities(true, None, Some(&key)).err().unwrap().message.contains("with a passphrase"));
        assert!(Encryption::recipients(&public).err().unwrap().message.contains("both post-quantum"));
        let private = hybrid.to_string().expose_secret().to_owned();
        assert!(!Encryption::recipients(std::slice::from_ref(&private)).err().unwrap().message.contains(&private));
    }
}
