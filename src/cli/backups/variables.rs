//! Parses the storage credentials in `--env-file`, in the formats that providers supply. Messages never quote a value.

use std::collections::BTreeMap;

use postroad_api::types::backups::BackupSet;
use postroad_cluster::{
    refusal::{Refusal, code},
    workload::backup::location::VARIABLES,
};
use postroad_services::workload::environment_file::{Parsed, parse};

/// Maps the names that providers' tools use to the names that restic and all Postroad releases accept.
const ALIASES: [(&str, &str); 9] = [
    ("AWS_REGION", "AWS_DEFAULT_REGION"),
    ("AWS_SECURITY_TOKEN", "AWS_SESSION_TOKEN"),
    ("aws_access_key_id", "AWS_ACCESS_KEY_ID"),
    ("aws_secret_access_key", "AWS_SECRET_ACCESS_KEY"),
    ("aws_session_token", "AWS_SESSION_TOKEN"),
    ("AZURE_STORAGE_ACCOUNT", "AZURE_ACCOUNT_NAME"),
    ("AZURE_STORAGE_KEY", "AZURE_ACCOUNT_KEY"),
    ("B2_APPLICATION_KEY_ID", "B2_ACCOUNT_ID"),
    ("B2_APPLICATION_KEY", "B2_ACCOUNT_KEY"),
];

#[derive(Debug, Default)]
pub(super) struct Variables {
    pub(super) values: BTreeMap<String, String>,
    /// Each warning starts with `line N`.
    pub(super) warnings: Vec<String>,
}

fn invalid(why: String) -> Refusal {
    let hint = "Write one NAME=value per line, and put comments on separate lines";
    Refusal::new(code::BACKUP_LOCATION_INVALID, why, hint)
}

fn canonical(name: &str) -> &str {
    ALIASES.iter().find(|(alias, _)| *alias == name).map_or(name, |(_, canonical)| canonical)
}

/// Returns the name of the variable that a line assigns.
fn assigned_name(line: &str) -> Option<&str> {
    let (start, _) = line.split_once('=')?;
    let is_comment = start.trim_start().starts_with(['#', ';']);
    start.split_whitespace().next_back().filter(|_| !is_comment)
}

fn profile_name(line: &str) -> Option<&str> {
    let name = line.trim().strip_prefix('[')?.strip_suffix(']')?;
    Some(name.strip_prefix("profile ").unwrap_or(name).trim())
}

/// Converts one profile of an AWS credentials file to assignments, preserving line numbers.
fn from_profiles(text: &str, warnings: &mut Vec<String>) -> Result<String, Refusal> {
    let profiles: Vec<&str> = text.lines().filter_map(profile_name).collect();
    let chosen = match profiles[..] {
        [only] => only,
        _ if profiles.contains(&"default") => "default",
        _ => {
            let why = "it is an AWS credentials file with several profiles, and none is named default";
            return Err(Refusal::new(
                code::BACKUP_LOCATION_INVALID,
                why,
                "Copy the profile that you want into a separate file",
            ));
        }
    };
    let mut converted = Vec::new();
    let mut current = None;
    for (line, number) in text.lines().zip(1..) {
        current = profile_name(line).or(current);
        let mut kept = String::new();
        if profile_name(line).is_some_and(|profile| profile != chosen) {
            warnings
                .push(format!("line {number} starts a profile that is ignored, because only the default one is used"));
        } else if current == Some(chosen) && profile_name(line).is_none() {
            match (assigned_name(line).map(str::to_lowercase), line.split_once('=')) {
                (Some(name), Some((_, value))) if name == "region" => kept = format!("AWS_REGION={value}"),
                (Some(name), Some((_, value))) if canonical(&name) != name => kept = format!("{name}={value}"),
                (Some(_), _) => warnings.push(format!("line {number} is ignored, because restic has no such setting")),
                (None, _) => line.clone_into(&mut kept),
            }
        }
        converted.push(kept);
    }
    if !converted.iter().any(|line| line.starts_with("aws_secret_access_key=")) {
        let why = "it is an AWS file, but its profile has no aws_secret_access_key";
        return Err(Refusal::new(code::BACKUP_LOCATION_INVALID, why, "Pass the file that contains the access key"));
    }
    Ok(converted.join("\n"))
}

/// Converts the CSV file that the AWS console offers for a new access key.
fn from_csv(text: &str) -> Option<String> {
    let mut rows = text.lines().filter(|line| !line.trim().is_empty());
    let columns: Vec<(&str, &str)> = rows.next()?.split(',').zip(rows.next()?.split(',')).collect();
    let value =
        |name: &str| columns.iter().find(|(heading, _)| heading.eq_ignore_ascii_case(name)).map(|(_, value)| *value);
    let id = value("Access key ID")?;
    let secret = value("Secret access key")?;
    rows.next().is_none().then(|| format!("AWS_ACCESS_KEY_ID={id}\nAWS_SECRET_ACCESS_KEY={secret}"))
}

/// Detects a likely copy-and-paste mistake in a value. A real password could look the same, so this is only a warning.
fn detect_paste_mistake(value: &str) -> Option<&'static str> {
    let is_invisible = |ch: char| {
        (ch.is_whitespace() && !ch.is_ascii()) || matches!(ch, '\u{200b}'..='\u{200f}' | '\u{2060}' | '\u{feff}')
    };
    let is_assignment = |word: &str| {
        word.split_once('=').is_some_and(|(name, _)| {
            !name.is_empty() && name.bytes().all(|byte| matches!(byte, b'A'..=b'Z' | b'0'..=b'9' | b'_'))
        })
    };
    // If a quoted value is followed by a second assignment, parsing removes the quotes and the space after them.
    let has_known_name =
        VARIABLES.iter().chain(ALIASES.iter().map(|(alias, _)| alias)).any(|name| value.contains(&format!("{name}=")));
    if value.contains(['“', '”', '„', '‘', '’', '‚', '«', '»']) {
        Some("curly quotes")
    } else if value.contains(is_invisible) {
        Some("a no-break space or another invisible character")
    } else if has_known_name || value.split([' ', '\t', ';', ',']).skip(1).any(is_assignment) {
        Some("a second assignment")
    } else if value.ends_with(';') {
        Some("a trailing semicolon")
    } else if value.ends_with(',') {
        Some("a trailing comma")
    } else {
        None
    }
}

/// Rejects any line that it cannot parse, because the only symptom of a missing or overlong credential is that the
/// storage denies access.
pub(super) fn parse_variables(text: &str) -> Result<Variables, Refusal> {
    let mut warnings = Vec::new();
    let mut text = text.replace("\r\n", "\n").replace('\r', "\n");
    if text.lines().any(|line| profile_name(line).is_some()) {
        text = from_profiles(&text, &mut warnings)?;
    } else if let Some(converted) = from_csv(&text) {
        text = converted;
    }
    let Parsed { variables, skipped, commented } = parse(&text).map_err(invalid)?;
    if let Some(line) = skipped.first() {
        return Err(invalid(format!("line {line} is not of the form NAME=value")));
    }
    if let Some(line) = commented.first() {
        return Err(invalid(format!("the # in line {line} would be part of the value")));
    }

    // The last assignment to a variable wins, regardless of which alias it uses.
    let lines_of = |name: &str| -> Vec<usize> {
        let numbered = text.lines().zip(1..);
        numbered.filter(|(line, _)| assigned_name(line) == Some(name)).map(|(_, number)| number).collect()
    };
    let mut assignments = BTreeMap::new();
    for (name, value) in &variables {
        assignments.extend(lines_of(name).into_iter().map(|number| (number, (name, value))));
    }
    let mut values: BTreeMap<String, String> =
        variables.iter().map(|(name, value)| (canonical(name).to_owned(), value.clone())).collect();
    BackupSet::check_variables(&values)?;
    let mut first_lines = BTreeMap::new();
    for (number, (name, value)) in &assignments {
        values.insert(canonical(name).to_owned(), (*value).clone());
        let first = *first_lines.entry(canonical(name)).or_insert(*number);
        let is_repeated = lines_of(name).len() > 1 || assignments[&first].1 != *value;
        if first != *number && is_repeated {
            warnings.push(format!("line {number} overrides line {first}, which also sets {}", canonical(name)));
        }
        if let Some(what) = detect_paste_mistake(value).filter(|_| lines_of(name).last() == Some(number)) {
            warnings.push(format!("line {number} contains {what}, which becomes part of the value of {name}"));
        }
    }
    BackupSet::check_variables(&values)?;
    Ok(Variables { values, warnings })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_credentials_in_common_formats() {
        for (text, region, warnings) in [
            ("# the bucket\r\nexport AWS_ACCESS_KEY_ID=me\r\n\r\nAWS_SECRET_ACCESS_KEY=\"a/b+c=\"\r\n", None, 0),
            ("AWS_ACCESS_KEY_ID=me\nAWS_SECRET_ACCESS_KEY=a/b+c=\nAWS_REGION=eu\n", Some("eu"), 0),
            ("AWS_ACCESS_KEY_ID=me\nAWS_SECRET_ACCESS_KEY=a/b+c=\nAWS_REGION=eu\nAWS_DEFAULT_REGION=eu", Some("eu"), 0),
            ("aws_access_key_id = me\naws_secret_access_key = a/b+c=\n", None, 0),
            (
                "[backups]\r\n; mine\r\naws_access_key_id = me\r\naws_secret_access_key = a/b+c=\r\nregion=eu",
                Some("eu"),
                0,
            ),
            (
                "[default]\naws_access_key_id=me\naws_secret_access_key=a/b+c=\noutput=json\n[b]\naws_access_key_id=x",
                None,
                2,
            ),
            ("Access key ID,Secret access key\r\nme,a/b+c=\r\n", None, 0),
        ] {
            let mut read = parse_variables(text).unwrap();
            assert_eq!(read.values.remove("AWS_DEFAULT_REGION").as_deref(), region, "{text}");
            let values: Vec<(&str, &str)> = read.values.iter().map(|(name, value)| (&**name, &**value)).collect();
            assert_eq!(values, [("AWS_ACCESS_KEY_ID", "me"), ("AWS_SECRET_ACCESS_KEY", "a/b+c=")], "{text}");
            assert_eq!(read.warnings.len(), warnings, "{text}: {:?}", read.warnings);
        }
    }

    #[test]
    fn likely_mistake_warns_with_line_number_without_leaking_value() {
        for (line, expected) in [
            ("AWS_SECRET_ACCESS_KEY=“hunter2”", "curly quotes"),
            ("AWS_SECRET_ACCESS_KEY=hunter2\u{a0}", "no-break space"),
            ("export AWS_SECRET_ACCESS_KEY=\"hunter2\";", "trailing semicolon"),
            ("AWS_SECRET_ACCESS_KEY=hunter2 AWS_REGION=eu", "second assignment"),
            ("AWS_SECRET_ACCESS_KEY='hunter2' AWS_REGION='eu'", "second assignment"),
            ("AWS_SECRET_ACCESS_KEY=hunter2; export B=1", "second assignment"),
            ("AWS_ACCESS_KEY_ID=hunter2", "overrides line 1"),
        ] {
            let warnings = parse_variables(&format!("AWS_ACCESS_KEY_ID=me\n{line}\n")).unwrap().warnings.join("\n");
            assert!(warnings.starts_with("line 2 ") && warnings.contains(expected), "{line}: {warnings}");
            assert!(!warnings.contains("hunter2"), "{warnings}");
        }
        let harmless = "AZURE_ACCOUNT_SAS=sp=r&st=2027&sig=a%3D\nOS_PASSWORD=pässwort mit a=b";
        assert!(parse_variables(harmless).unwrap().warnings.is_empty());
    }

    #[test]
    fn invalid_line_is_rejected_without_leaking_value() {
        for (text, expected) in [
            ("AWS_ACCESS_KEY_ID=me\nhunter2\n", "line 2 is not of the form"),
            ("AWS_ACCESS_KEY_ID=hunter2 # mine\n", "the # in line 1"),
            ("AWS_ACCESS_KEY_ID=\"hunter2\n", "unterminated quote"),
            ("RESTIC_PASSWORD_COMMAND=hunter2\n", "RESTIC_PASSWORD_COMMAND cannot be passed to restic"),
            ("hunter2==\n", "one of the variables cannot be passed to restic"),
            ("AWS_ACCESS_KEY_ID='hunter2\nhunter2'\n", "contains control characters"),
            ("[a]\naws_secret_access_key=hunter2\n[b]\naws_secret_access_key=hunter2", "several profiles"),
            ("[default]\ncredential_process=hunter2", "no aws_secret_access_key"),
        ] {
            let failure = parse_variables(text).unwrap_err().to_string();
            assert!(failure.contains(expected) && !failure.contains("hunter2"), "{failure}");
        }
    }
}
