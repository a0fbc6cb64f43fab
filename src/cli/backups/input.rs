//! Reads the local inputs of `backups set`: the key, restic's environment variables and the start time. Error messages
//! never quote the contents of a file.

use std::{
    collections::BTreeMap,
    fs::{self, OpenOptions},
    io,
    os::unix::fs::OpenOptionsExt as _,
    path::Path,
};

use data_encoding::HEXLOWER;
use postroad_api::{Failure, types::backups::BackupSet};
use postroad_cluster::refusal::{Refusal, code};
use postroad_core::time::Entropy as _;
use postroad_host::{
    input::{SECRET_BYTES_MAX, read_secret, read_text},
    output::{progress::ProgressOutput, result::Style, shell::quoted_path},
    system::entropy::SystemEntropy,
};

use super::variables::{Variables, parse_variables};
use crate::cli::init;

/// Reads `HH:MM` as minutes after midnight.
pub(super) fn minute_of_day(text: &str) -> Result<u32, String> {
    let wrong = || "expected a time of day in UTC, such as 02:30".to_owned();
    let (hours, minutes) = text.trim().split_once(':').ok_or_else(wrong)?;
    match (hours.parse::<u32>(), minutes.parse::<u32>()) {
        (Ok(hour @ 0..24), Ok(minute @ 0..60)) if minutes.len() == 2 => Ok(hour * 60 + minute),
        _ => Err(wrong()),
    }
}

/// Returns the key in a file, and whether the file was just created.
pub(super) fn read_or_generate_key(path: &Path) -> Result<(String, bool), Failure> {
    if path.exists() {
        return Ok((read_key(path)?, false));
    }
    let key = generate_key(path).map_err(|error| {
        Failure::failed("BACKUP_UNWRITTEN", format!("could not write the key to {}: {error}", quoted_path(path)))
            .hint("Choose a file in a writable directory on this machine")
    })?;
    Ok((key, true))
}

pub(in crate::cli) fn read_key(path: &Path) -> Result<String, Failure> {
    let shown = quoted_path(path);
    let key = read_secret(path)
        .map_err(|error| Failure::failed("BACKUP_UNREADABLE", format!("could not read the key {shown}: {error}")))?;
    BackupSet::check_key(&key).map_err(|why| {
        let hint = "Pass the key file that postroad backups set created. To start new backups with a new key, pass \
                    that command a file name that does not exist yet";
        Refusal::new(code::BACKUP_LOCATION_INVALID, format!("{shown} is not a valid backup key: {why}"), hint)
    })?;
    Ok(key)
}

/// Generates a key and syncs it to disk before returning, so that nothing depends on a key that could still be lost.
fn generate_key(path: &Path) -> io::Result<String> {
    let mut bytes = [0; 32];
    SystemEntropy.fill(&mut bytes);
    let key = HEXLOWER.encode(&bytes);
    let mut file = OpenOptions::new().write(true).create_new(true).mode(0o600).open(path)?;
    if let Err(error) = init::write(&mut file, format!("{key}\n").as_bytes(), path) {
        // Otherwise the next run would mistake a partially written key for the operator's key.
        let _ = fs::remove_file(path);
        return Err(error);
    }
    Ok(key)
}

/// Reads the variables from a file. Warnings are printed immediately, because they may explain a later failure.
pub(in crate::cli) fn read_variables(path: &Path) -> Result<BTreeMap<String, String>, Failure> {
    let shown = quoted_path(path);
    let text = read_text(path, SECRET_BYTES_MAX).map_err(|error| {
        Failure::failed("BACKUP_UNREADABLE", format!("could not read the variables in {shown}: {error}"))
    })?;
    let Variables { values, warnings } = parse_variables(&text).map_err(|failure| {
        let message = format!("cannot use {shown}: {}", failure.message);
        Failure::from(Refusal { message, ..failure })
    })?;
    let standard_error = ProgressOutput::new(Style::default(), true);
    for warning in warnings {
        standard_error.line(format!("warning: in {shown}, {warning}"));
    }
    Ok(values)
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt as _;

    use super::*;

    #[test]
    fn parses_time_of_day() {
        for (text, expected) in [("02:00", 120), ("2:05", 125), ("00:00", 0), ("23:59", 1_439)] {
            assert_eq!(minute_of_day(text), Ok(expected), "{text}");
        }
        for wrong in ["", "2", "24:00", "02:60", "2:5", "02:00:00", "-1:00", "2am"] {
            assert!(minute_of_day(wrong).is_err(), "{wrong}");
        }
    }

    #[test]
    fn missing_key_is_generated_once_with_owner_only_permissions() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("key");
        let (key, is_new) = read_or_generate_key(&path).unwrap();
        assert!(is_new && key.len() == 64);
        assert_eq!(fs::read_to_string(&path).unwrap(), format!("{key}\n"));
        assert_eq!(fs::metadata(&path).unwrap().permissions().mode() & 0o777, 0o600);
        assert_eq!(read_or_generate_key(&path).unwrap(), (key.clone(), false));
        assert_ne!(read_or_generate_key(&directory.path().join("other")).unwrap().0, key);
        assert_eq!(read_or_generate_key(&directory.path().join("no/key")).unwrap_err().code, "BACKUP_UNWRITTEN");
    }

    #[test]
    fn rejects_key_that_restic_and_restore_could_read_differently() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("key");
        let key = "hunter2-hunter2-hunter2-hunter2-hunter2";
        fs::write(&path, format!("\u{feff}{key}\r\n")).unwrap();
        assert_eq!(read_or_generate_key(&path).unwrap().0, key);
        for (content, expected) in [
            (String::new(), "shorter than 32 characters"),
            ("hunter2\n".to_owned(), "shorter than 32 characters"),
            (format!("{key} \n"), "ends with a space"),
            (format!("{key}\n{key}\n"), "more than one line"),
            (key.repeat(30), "longer than 1024 bytes"),
        ] {
            fs::write(&path, &content).unwrap();
            let failure = read_or_generate_key(&path).unwrap_err().to_string();
            assert!(failure.contains(expected) && !failure.contains("hunter2"), "{failure}");
            assert_eq!(fs::read_to_string(&path).unwrap(), content);
        }
    }
}
