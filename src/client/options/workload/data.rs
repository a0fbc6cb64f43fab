//! Workload options for data directories and for copying data to a standby.

use postroad_api::types::WorkloadSpec;
use postroad_cluster::workload::{
    container::mount::MountKind,
    limits::{
        COPY_EVERY_SECONDS, COPY_EVERY_SECONDS_MAX, COPY_EVERY_SECONDS_MIN, EARLIER_SECONDS, MAX_PAUSE_MS,
        PROMOTE_AFTER_SECONDS_MIN,
    },
};
use postroad_core::collect::Collect as _;

use super::{
    Entry,
    values::{items, number, number_unless, one, put, words},
};
use crate::options::{Key, KeyKind, Kind, Removal, Show};

pub(super) const OPTIONS: &[Entry] = &[
    Entry::new(
        "data-in",
        "DIR",
        Kind::List,
        "A directory in which the program stores data; can be repeated. The workload only runs on the node that has \
         the data, and a second --on node receives copies of it",
        |spec| spec.data.directories.clone(),
        |spec, text| {
            let directory = directory(text)?;
            let all = &mut spec.data.directories;
            if !all.contains(&directory) {
                all.insert(all.partition_point(|other| *other < directory), directory);
            }
            Ok(())
        },
    )
    .removal(Removal {
        flag: "no-data-in",
        value_name: "DIR",
        help: "Stop treating this directory as data, without deleting its files; can be repeated",
        check: |text| directory(text).map(drop),
        key: |directory| directory,
        remove: remove_directory,
    })
    .applies(|spec| spec.containers.is_none())
    .show(Show::Values("data in"))
    .key(
        Key::new(
            "data_in",
            KeyKind::Words,
            "/srv/api/data",
            "The directories in which a host program stores data, as a shell-quoted string or a list.",
            "the workload runs only where its data is, and a second node gets copies of it",
        )
        .read(words),
    ),
    Entry::new(
        "copy-every",
        "SECONDS",
        Kind::Text,
        "How often to copy the data to the standby [default: 300]",
        |spec| one(spec.data.copy_every_seconds),
        |spec, text| put(&mut spec.data.copy_every_seconds, number_unless(COPY_EVERY_SECONDS, text)),
    )
    .show(Show::Part("copies"))
    .key(Key::new(
        "copy_every_seconds",
        KeyKind::Number(COPY_EVERY_SECONDS_MIN, COPY_EVERY_SECONDS_MAX),
        "60",
        "How often to copy the data to the standby. If unset, it is 300.",
        "a promotion loses what was written since the last copy",
    )),
    Entry::new(
        "max-pause",
        "SECONDS",
        Kind::Text,
        "The maximum time that a copy may pause the workload, such as 0.5. A copy that needs longer is aborted \
         [default: 1]",
        |spec| one(spec.data.max_pause_ms.map(|ms| seconds(ms.into()))),
        |spec, text| put(&mut spec.data.max_pause_ms, pause(text)),
    )
    .show(Show::Part("copies"))
    .key(Key::new(
        "max_pause_seconds",
        KeyKind::TextOrNumber,
        "0.5",
        "The maximum number of seconds that a copy may pause the workload. If unset, it is 1.",
        "requests wait during the pause, and a copy that needs a longer pause is aborted",
    )),
    Entry::new(
        "keep-earlier",
        "SECONDS",
        Kind::Text,
        "The ages of the earlier copies to keep on the standby, separated by commas. With none, the standby does not \
         even hold the last copy before a deletion [default: 3600,86400]",
        |spec| one(spec.keep_earlier_seconds.as_deref().map(written_ages)),
        |spec, text| put(&mut spec.keep_earlier_seconds, ages(text)),
    )
    .show(Show::Part("copies"))
    .key(Key::new(
        "keep_earlier_seconds",
        KeyKind::TextOrNumber,
        "600,3600,86400",
        "The ages of the earlier copies to keep on the standby, as a comma-separated string, or none. If unset, it is \
         3600,86400.",
        "each is a restore point for workload restore, and uses disk space for what has changed since",
    )),
    Entry::new(
        "promote-after",
        "SECONDS",
        Kind::Text,
        "Promote the standby automatically after the owner of the data has been unreachable for this long. Requires \
         --max-loss [default: never]",
        |spec| one(spec.data.promote_after_seconds),
        |spec, text| put(&mut spec.data.promote_after_seconds, number(text)),
    )
    .show(Show::Part("copies"))
    .key(Key::new(
        "promote_after_seconds",
        KeyKind::Number(PROMOTE_AFTER_SECONDS_MIN, u32::MAX),
        "600",
        "The number of seconds that the owner must be unreachable before the standby is promoted automatically. \
         Requires max_loss_seconds. If unset, promotion is manual.",
        "a promotion loses data, so this should be longer than a reboot",
    )),
    Entry::new(
        "max-loss",
        "SECONDS",
        Kind::Text,
        "With --promote-after, only promote a copy taken at most this long before the lost owner's lease expired",
        |spec| one(spec.data.max_loss_seconds),
        |spec, text| put(&mut spec.data.max_loss_seconds, number(text)),
    )
    .show(Show::Part("copies"))
    .key(Key::new(
        "max_loss_seconds",
        KeyKind::Number(1, u32::MAX),
        "900",
        "How many seconds of writes an automatic promotion may lose. Requires promote_after_seconds.",
        "if the copy is older, the workload waits for its owner or for a manual promotion",
    )),
];

pub fn has_data(spec: &WorkloadSpec) -> bool {
    let mut mounts = spec.containers.iter().flat_map(|containers| &containers.mounts);
    !spec.data.directories.is_empty() || mounts.any(|mount| mount.kind == MountKind::Data)
}

pub fn has_standby(spec: &WorkloadSpec) -> bool {
    spec.on.len() > 1 && has_data(spec)
}

/// Normalizes an absolute path, because shell completion adds a trailing slash to directories.
fn directory(text: &str) -> Result<String, String> {
    let parts: Vec<&str> = text.split('/').filter(|part| !["", "."].contains(part)).collect();
    if !text.starts_with('/') || parts.contains(&"..") {
        return Err("it must be an absolute path without .., such as /srv/api/data".to_owned());
    }
    Ok(format!("/{}", parts.join("/")))
}

fn remove_directory(spec: &mut WorkloadSpec, text: &str) -> Result<(), String> {
    let directory = directory(text)?;
    let all = &mut spec.data.directories;
    let index = all.iter().position(|other| *other == directory);
    all.remove(index.ok_or_else(|| format!("has no data directory {directory}"))?);
    Ok(())
}

/// Formats milliseconds as a value for `--max-pause`.
pub fn seconds(ms: u64) -> String {
    format!("{}.{:03}", ms / 1_000, ms % 1_000).trim_end_matches('0').trim_end_matches('.').to_owned()
}

fn pause(text: &str) -> Result<Option<u32>, String> {
    if text.is_empty() {
        return Ok(None);
    }
    let (whole, fraction) = text.split_once('.').unwrap_or((text, ""));
    match format!("{whole}{fraction:0<3}").parse::<u32>() {
        Ok(ms @ 1..) if fraction.len() <= 3 => Ok(Some(ms).filter(|ms| *ms != MAX_PAUSE_MS)),
        _ => Err("it must be a number of seconds above 0 with at most three decimals, such as 2 or 0.5".to_owned()),
    }
}

/// Formats ages as a value for `--keep-earlier`.
fn written_ages(seconds: &[u32]) -> String {
    if seconds.is_empty() {
        return "none".to_owned();
    }
    seconds.iter().map(u32::to_string).collect::<Vec<_>>().join(",")
}

/// Parses `--keep-earlier`. The default is not stored, so that passing it explicitly works below format level 4.
fn ages(text: &str) -> Result<Option<Vec<u32>>, String> {
    if text.is_empty() {
        return Ok(None);
    }
    if text.trim().eq_ignore_ascii_case("none") {
        return Ok(Some(Vec::new()));
    }
    let parsed: Result<Vec<u32>, _> = items(text).iter().map(|item| item.parse::<u32>()).collect();
    let seconds: Vec<u32> = parsed.unwrap_or_default().into_iter().collect_set().into_iter().collect();
    if seconds.is_empty() {
        return Err("it must be none or a comma-separated list of seconds, such as 3600,86400".to_owned());
    }
    Ok(if seconds == EARLIER_SECONDS { None } else { Some(seconds) })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ages_are_normalized_and_the_default_is_omitted() {
        for (text, expected) in [
            ("", None),
            ("86400, 3600", None),
            ("600", Some("600")),
            ("3600 600,600", Some("600,3600")),
            ("None", Some("none")),
        ] {
            assert_eq!(ages(text).unwrap().as_deref().map(written_ages).as_deref(), expected, "{text}");
        }
        for wrong in [",", "1h", "-1", "600,none"] {
            assert!(ages(wrong).is_err(), "{wrong}");
        }
    }
}
