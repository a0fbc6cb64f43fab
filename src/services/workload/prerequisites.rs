//! Checks whether this host is missing anything that a process needs before it runs here: its user, its program, or a
//! path in its settings.

use std::path::Path;

use nix::unistd::{Gid, Uid};
use postroad_cluster::workload::record::ProgramSpec;
use postroad_host::system::files::FileUser;

use super::account::{Account, Identity};

/// Returns the reason why the process could not start, as far as that can be determined without starting it. `allowed`
/// is the host's `workload.users`. Performs blocking I/O.
pub(super) fn find_obstacle(program: &ProgramSpec, allowed: Option<&[String]>) -> Option<String> {
    let own = (Uid::effective(), Gid::effective());
    let account = match Account::find(&program.settings, allowed, own) {
        Ok(account) => account,
        Err(error) => return Some(error.to_string()),
    };
    match account.identity {
        // On a host that restricts users, a workload must not be able to probe for paths that its user cannot see.
        Some(Identity { user, group, groups }) if allowed.is_some() => {
            FileUser { user, group, groups }.act(|| Ok(find_missing_path(program))).ok()?
        }
        _ => find_missing_path(program),
    }
}

fn find_missing_path(program: &ProgramSpec) -> Option<String> {
    let needed = [
        ("program", program.command.first()),
        ("working directory", program.settings.workdir.as_ref()),
        ("environment file", program.settings.env_file.as_ref()),
    ];
    for (what, path) in needed {
        let Some(path) = path else { continue };
        // Check only absolute paths. This skips the home directory and an optional environment file, whose settings do
        // not start with a slash.
        if path.starts_with('/') && matches!(Path::new(path).try_exists(), Ok(false)) {
            return Some(format!("the {what} {path} does not exist on that host"));
        }
    }
    None
}

#[cfg(test)]
mod tests {
    use postroad_cluster::workload::settings::ProcessSettings;

    use super::*;

    #[test]
    fn reports_missing_path_only_if_required_to_start() {
        let directory = tempfile::tempdir().unwrap();
        let existing = directory.path().display().to_string();
        let absent = format!("{existing}/absent");
        let optional = format!("-{absent}");
        for (command, workdir, env_file, expected) in [
            (&existing, &existing, &optional, None),
            (&absent, &existing, &existing, Some("program")),
            (&existing, &absent, &existing, Some("working directory")),
            (&existing, &existing, &absent, Some("environment file")),
        ] {
            let settings = ProcessSettings {
                workdir: Some(workdir.clone()),
                env_file: Some(env_file.clone()),
                ..ProcessSettings::default()
            };
            let program = ProgramSpec { command: vec![command.clone()], settings, ..ProgramSpec::default() };
            let expected = expected.map(|what| format!("the {what} {absent} does not exist on that host"));
            assert_eq!(find_obstacle(&program, None), expected);
        }
    }
}
