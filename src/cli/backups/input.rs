//! What `backups set` reads on the operator's machine: the key, restic's variables and the time of day. No message
//! quotes the content of a file.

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
    output::shell::quoted_path,
    system::entropy::SystemEntropy,
};
use postroad_services::workload::environment_file::{Parsed, parse};

use crate::cli::init;

/// Reads `HH:MM` as minutes after midnight.
pub(super) fn minute_of_day(text: &str) -> Result<u32, String> {
    let wrong = || "write it as a time of day in UTC, such as 02:30".to_owned();
    let (hours, minutes) = text.trim().split_once(':').ok_or_else(wrong)?;
    match (hours.parse::<u32>(), minutes.parse::<u32>()) {
        (Ok(hour @ 0..24), Ok(minute @ 0..60)) if minutes.len() == 2 => Ok(hour * 60 + minute),
        _ => Err(wrong()),
    }
}

/// The key in a file, and whether that was made just now.
pub(super) fn read_or_make_key(path: &Path) -> Result<(String, bool), Failure> {
    if path.exists() {
        return Ok((read_key(path)?, false));
    }
    let key = make_key(path).map_err(|error| {
        Failure::failed("BACKUP_UNWRITTEN", format!("could not write the key to {}: {error}", quoted_path(path)))
            .hint("Name a file in a directory of this machine that you may write")
    })?;
    Ok((key, true))
}

pub(in crate::cli) fn read_key(path: &Path) -> Result<String, Failure> {
    let shown = quoted_path(path);
    let key = read_secret(path)
        .map_err(|error| Failure::failed("BACKUP_UNREADABLE", format!("could not read the key {shown}: {error}")))?;
    BackupSet::check_key(&key).map_err(|why| {
        let hint = "Give the file that backups set has written. Only for new backups, give that command a new name";
        Refusal::new(code::BACKUP_LOCATION_INVALID, format!("{shown} is no key for backups: {why}"), hint)
    })?;
    Ok(key)
}

/// The key is on the disk when this returns, because nothing else may depend on a key that could still be lost.
fn make_key(path: &Path) -> io::Result<String> {
    let mut bytes = [0; 32];
    SystemEntropy.fill(&mut bytes);
    let key = HEXLOWER.encode(&bytes);
    let mut file = OpenOptions::new().write(true).create_new(true).mode(0o600).open(path)?;
    if let Err(error) = init::write(&mut file, format!("{key}\n").as_bytes(), path) {
        // The next command would take half a key for the operator's own.
        let _ = fs::remove_file(path);
        return Err(error);
    }
    Ok(key)
}

pub(in crate::cli) fn read_variables(path: &Path) -> Result<BTreeMap<String, String>, Failure> {
    let shown = quoted_path(path);
    let text = read_text(path, SECRET_BYTES_MAX).map_err(|error| {
        Failure::failed("BACKUP_UNREADABLE", format!("could not read the variables in {shown}: {error}"))
    })?;
    parse_variables(&text).map_err(|refusal| {
        let message = format!("{shown} cannot be used: {}", refusal.message);
        Failure::from(Refusal { message, ..refusal })
    })
}

/// A line that is not understood is refused, because a credential that is missing or too long shows only as a denial.
fn parse_variables(text: &str) -> Result<BTreeMap<String, String>, Refusal> {
    let refuse = |why: String| {
        let hint = "Write one NAME=value on each line, and give a comment a line of its own";
        Refusal::new(code::BACKUP_LOCATION_INVALID, why, hint)
    };
    let Parsed { variables, skipped, commented } = parse(text).map_err(refuse)?;
    if let Some(line) = skipped.first() {
        return Err(refuse(format!("line {line} is not of the form NAME=value")));
    }
    if let Some(line) = commented.first() {
        return Err(refuse(format!("the # in line {line} would be part of the value")));
    }
    BackupSet::check_variables(&variables)?;
    Ok(variables)
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt as _;

    use super::*;

    #[test]
    fn a_time_of_day_has_hours_and_minutes() {
        for (text, expected) in [("02:00", 120), ("2:05", 125), ("00:00", 0), ("23:59", 1_439)] {
            assert_eq!(minute_of_day(text), Ok(expected), "{text}");
        }
        for wrong in ["", "2", "24:00", "02:60", "2:5", "02:00:00", "-1:00", "2am"] {
            assert!(minute_of_day(wrong).is_err(), "{wrong}");
        }
    }

    #[test]
    fn a_missing_key_is_made_once_and_only_its_owner_reads_it() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("key");
        let (key, is_new) = read_or_make_key(&path).unwrap();
        assert!(is_new && key.len() == 64);
        assert_eq!(fs::read_to_string(&path).unwrap(), format!("{key}\n"));
        assert_eq!(fs::metadata(&path).unwrap().permissions().mode() & 0o777, 0o600);
        assert_eq!(read_or_make_key(&path).unwrap(), (key.clone(), false));
        assert_ne!(read_or_make_key(&directory.path().join("other")).unwrap().0, key);
        assert_eq!(read_or_make_key(&directory.path().join("no/key")).unwrap_err().code, "BACKUP_UNWRITTEN");
    }

    #[test]
    fn a_key_is_used_only_if_restic_and_a_restore_would_read_the_same() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("key");
        let key = "hunter2-hunter2-hunter2-hunter2-hunter2";
        fs::write(&path, format!("\u{feff}{key}\r\n")).unwrap();
        assert_eq!(read_or_make_key(&path).unwrap().0, key);
        for (content, expected) in [
            (String::new(), "fewer than 32 characters"),
            ("hunter2\n".to_owned(), "fewer than 32 characters"),
            (format!("{key} \n"), "ends with a space"),
            (format!("{key}\n{key}\n"), "more than one line"),
            (key.repeat(30), "more than 1024 bytes"),
        ] {
            fs::write(&path, &content).unwrap();
            let failure = read_or_make_key(&path).unwrap_err().to_string();
            assert!(failure.contains(expected) && !failure.contains("hunter2"), "{failure}");
            assert_eq!(fs::read_to_string(&path).unwrap(), content);
        }
    }

    #[test]
    fn variables_are_read_as_people_save_them() {
        let text = "# the bucket\r\nexport AWS_ACCESS_KEY_ID=me\r\n\r\nAWS_SECRET_ACCESS_KEY=\"a/b+c=\"\r\n";
        let variables = parse_variables(text).unwrap();
        assert_eq!(variables.len(), 2);
        assert_eq!(variables["AWS_ACCESS_KEY_ID"], "me");
        assert_eq!(variables["AWS_SECRET_ACCESS_KEY"], "a/b+c=");
    }

    #[test]
    fn a_wrong_line_is_refused_without_its_value() {
        for (text, expected) in [
            ("AWS_ACCESS_KEY_ID=me\nhunter2\n", "line 2 is not of the form"),
            ("AWS_ACCESS_KEY_ID=hunter2 # mine\n", "the # in line 1"),
            ("AWS_ACCESS_KEY_ID=\"hunter2\n", "never closed"),
            ("RESTIC_PASSWORD_COMMAND=hunter2\n", "may not get RESTIC_PASSWORD_COMMAND"),
            ("hunter2==\n", "may not get one of the variables"),
            ("AWS_ACCESS_KEY_ID='hunter2\nhunter2'\n", "has control characters"),
        ] {
            let refusal = parse_variables(text).unwrap_err().to_string();
            assert!(refusal.contains(expected) && !refusal.contains("hunter2"), "{refusal}");
        }
    }
}
