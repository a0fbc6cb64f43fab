//! The options for where a process keeps data, and how data is copied to a standby.

use postroad_api::types::WorkloadSpec;
use postroad_cluster::workload::{
    container::mount::MountKind,
    limits::{
        COPY_EVERY_SECONDS, COPY_EVERY_SECONDS_MAX, COPY_EVERY_SECONDS_MIN, MAX_PAUSE_MS, PROMOTE_AFTER_SECONDS_MIN,
    },
};

use super::{
    Entry,
    values::{number, number_unless, one, put, words},
};
use crate::options::{Key, KeyKind, Kind, Removal, Show};

pub(super) const OPTIONS: &[Entry] = &[
    Entry::new(
        "data-in",
        "DIR",
        Kind::List,
        "A directory in which the program keeps data; can be repeated. The workload runs only where that data is, and \
         a second node of --on gets copies of it",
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
        help: "No longer treat this directory as data; its files stay. Can be repeated",
        check: |text| directory(text).map(drop),
        key: |directory| directory,
        remove: take_off,
    })
    .applies(|spec| spec.containers.is_none())
    .show(Show::Values("data in"))
    .key(
        Key::new(
            "data_in",
            KeyKind::Words,
            "/srv/api/data",
            "The directories in which a program of the host keeps data, quoted as in a shell or given as a list.",
            "the workload runs only where its data is, and a second node gets copies of it",
        )
        .read(words),
    ),
    Entry::new(
        "copy-every",
        "SECONDS",
        Kind::Text,
        "How often the standby gets a copy of the data [default: 300]",
        |spec| one(spec.data.copy_every_seconds),
        |spec, text| put(&mut spec.data.copy_every_seconds, number_unless(COPY_EVERY_SECONDS, text)),
    )
    .show(Show::Part("copies"))
    .key(Key::new(
        "copy_every_seconds",
        KeyKind::Number(COPY_EVERY_SECONDS_MIN, COPY_EVERY_SECONDS_MAX),
        "60",
        "How often the standby gets a copy of the data. If unset, it is 300.",
        "a promotion loses what was written since the last copy",
    )),
    Entry::new(
        "max-pause",
        "SECONDS",
        Kind::Text,
        "For how long at most a copy pauses the workload, such as 0.5; a copy that needs longer is given up [default: 1]",
        |spec| one(spec.data.max_pause_ms.map(|ms| seconds(ms.into()))),
        |spec, text| put(&mut spec.data.max_pause_ms, pause(text)),
    )
    .show(Show::Part("copies"))
    .key(Key::new(
        "max_pause_seconds",
        KeyKind::TextOrNumber,
        "0.5",
        "For how many seconds at most a copy pauses the workload. If unset, it is 1.",
        "requests wait during the pause, and a copy that needs a longer one is given up",
    )),
    Entry::new(
        "promote-after",
        "SECONDS",
        Kind::Text,
        "Promote the standby without asking once the owner of the data has been silent for this long; needs \
         --max-loss [default: never]",
        |spec| one(spec.data.promote_after_seconds),
        |spec, text| put(&mut spec.data.promote_after_seconds, number(text)),
    )
    .show(Show::Part("copies"))
    .key(Key::new(
        "promote_after_seconds",
        KeyKind::Number(PROMOTE_AFTER_SECONDS_MIN, u32::MAX),
        "600",
        "After how many seconds of its owner's silence the standby is promoted without asking. It needs \
         max_loss_seconds. If unset, only you promote it.",
        "a promotion loses data, so this should be longer than a reboot",
    )),
    Entry::new(
        "max-loss",
        "SECONDS",
        Kind::Text,
        "With --promote-after: promote only a copy that was taken at most this long before the lost owner's lease ended",
        |spec| one(spec.data.max_loss_seconds),
        |spec, text| put(&mut spec.data.max_loss_seconds, number(text)),
    )
    .show(Show::Part("copies"))
    .key(Key::new(
        "max_loss_seconds",
        KeyKind::Number(1, u32::MAX),
        "900",
        "How many seconds of writes an automatic promotion may lose. It needs promote_after_seconds.",
        "with an older copy, the workload waits for its owner or for you",
    )),
];

pub fn has_data(spec: &WorkloadSpec) -> bool {
    let mut mounts = spec.containers.iter().flat_map(|containers| &containers.mounts);
    !spec.data.directories.is_empty() || mounts.any(|mount| mount.kind == MountKind::Data)
}

pub fn has_standby(spec: &WorkloadSpec) -> bool {
    spec.on.len() > 1 && has_data(spec)
}

/// An absolute path in its one spelling, since a shell completes a directory with a slash.
fn directory(text: &str) -> Result<String, String> {
    let parts: Vec<&str> = text.split('/').filter(|part| !["", "."].contains(part)).collect();
    if !text.starts_with('/') || parts.contains(&"..") {
        return Err("it must be an absolute path without .., such as /srv/api/data".to_owned());
    }
    Ok(format!("/{}", parts.join("/")))
}

fn take_off(spec: &mut WorkloadSpec, text: &str) -> Result<(), String> {
    let directory = directory(text)?;
    let all = &mut spec.data.directories;
    let place = all.iter().position(|other| *other == directory);
    all.remove(place.ok_or_else(|| format!("keeps no data in {directory}"))?);
    Ok(())
}

/// Milliseconds as `--max-pause` takes them.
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
