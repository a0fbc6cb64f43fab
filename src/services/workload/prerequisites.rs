//! Checks whether this host is missing anything that a process needs before it runs here: its user, its program, or
//! access to a path in its settings.

use std::path::Path;

use nix::unistd::{Gid, Uid};
use postroad_cluster::workload::{
    record::ProgramSpec,
    secret::{SecretTarget, SecretUse},
};
use postroad_host::system::files::FileUser;
use rustix::{
    fs::{Access, AtFlags, CWD, accessat},
    io::Errno,
};

use super::{
    account::{Account, Identity},
    runner::DEFAULT_PATH,
    script,
};

/// Returns the reason why the process could not start, as far as that can be determined without starting it. `allowed`
/// is the host's `workload.users`. Performs blocking I/O.
pub(super) fn find_obstacle(program: &ProgramSpec, allowed: Option<&[String]>) -> Option<String> {
    let own = (Uid::effective(), Gid::effective());
    let account = match Account::find(&program.settings, allowed, own) {
        Ok(account) => account,
        Err(error) => return Some(error.to_string()),
    };
    let Some(Identity { user, group, groups }) = account.identity else { return find_unusable_path(program) };
    // The replica opens its paths as its user. This also keeps a workload from probing for paths that it cannot see.
    FileUser { user, group, groups }.act(|| Ok(find_unusable_path(program))).ok()?
}

fn find_unusable_path(program: &ProgramSpec) -> Option<String> {
    let needed = [
        ("program", program.command.first(), Access::EXEC_OK, "execute"),
        ("working directory", program.settings.workdir.as_ref(), Access::EXEC_OK, "enter"),
        ("environment file", program.settings.env_file.as_ref(), Access::READ_OK, "read"),
    ];
    for (what, path, access, verb) in needed {
        // Check only absolute paths. This skips the home directory and an optional environment file, whose settings do
        // not start with a slash.
        let Some(path) = path.filter(|path| path.starts_with('/')) else { continue };
        if matches!(Path::new(path).try_exists(), Ok(false)) {
            return Some(format!("the {what} {path} does not exist on that host"));
        }
        // Any other error, for example from an old kernel, does not prove that a start would fail.
        if accessat(CWD, path.as_str(), access, AtFlags::EACCESS) == Err(Errno::ACCESS) {
            return Some(format!("the workload's user cannot {verb} the {what} {path} on that host"));
        }
    }
    let path = program.command.first().filter(|path| path.starts_with('/'))?;
    let interpreter = script::missing_interpreter(Path::new(path), search_path(program))?;
    Some(format!("the interpreter {interpreter} of {path} does not exist on that host"))
}

/// Returns the process's `PATH`, or `None` if an environment file or a secret may replace it at the start.
fn search_path(program: &ProgramSpec) -> Option<&str> {
    let sets_path = |secret: &SecretUse| matches!(&secret.target, SecretTarget::Variable(name) if name == "PATH");
    if program.settings.env_file.is_some() || program.secrets.iter().any(sets_path) {
        return None;
    }
    Some(program.environment.get("PATH").map_or(DEFAULT_PATH, String::as_str))
}

#[cfg(test)]
mod tests {
    use std::{
        fs::{self, Permissions},
        os::unix::fs::PermissionsExt as _,
    };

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

    #[test]
    fn reports_script_that_cannot_be_executed() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("serve").display().to_string();
        let no_interpreter = format!("the interpreter /absent/python of {path} does not exist on that host");
        let not_executable = format!("the workload's user cannot execute the program {path} on that host");
        for (text, mode, expected) in [
            ("#!/bin/sh\n", 0o755, None),
            // Some interpreters accept a carriage return after an argument.
            ("#! /bin/sh -e\r\n", 0o755, None),
            ("\x7fELF", 0o755, None),
            ("#!/absent/python -u\n", 0o755, Some(no_interpreter)),
            ("#!/bin/sh\n", 0o644, Some(not_executable)),
        ] {
            fs::write(&path, text).unwrap();
            fs::set_permissions(&path, Permissions::from_mode(mode)).unwrap();
            let program = ProgramSpec { command: vec![path.clone()], ..ProgramSpec::default() };
            assert_eq!(find_obstacle(&program, None), expected, "{text:?}");
        }
    }

    #[test]
    fn reports_interpreter_that_env_would_not_find() {
        let directory = tempfile::tempdir().unwrap();
        let own = directory.path().display().to_string();
        let path = format!("{own}/serve");
        let write = |path: &str, text: &str| {
            fs::write(path, text).unwrap();
            fs::set_permissions(path, Permissions::from_mode(0o755)).unwrap();
        };
        write(&format!("{own}/own-shell"), "");
        for (line, search_path, env_file, is_missing) in [
            ("/usr/bin/env sh", None, None, false),
            ("/usr/bin/env own-shell", None, None, true),
            ("/usr/bin/env -S own-shell -e", None, None, true),
            ("/usr/bin/env own-shell", Some(own.as_str()), None, false),
            // In these cases, only the start shows where `env` searches.
            ("/usr/bin/env own-shell", Some("/bin:tools"), None, false),
            ("/usr/bin/env own-shell", None, Some("-/absent"), false),
            ("/usr/bin/env -S PATH=/opt own-shell", None, None, false),
            ("/usr/bin/env -S ${SHELL}", None, None, false),
        ] {
            write(&path, &format!("#!{line}\n"));
            let program = ProgramSpec {
                command: vec![path.clone()],
                environment: search_path.into_iter().map(|value| ("PATH".to_owned(), value.to_owned())).collect(),
                settings: ProcessSettings { env_file: env_file.map(str::to_owned), ..ProcessSettings::default() },
                ..ProgramSpec::default()
            };
            let expected =
                is_missing.then(|| format!("the interpreter own-shell of {path} does not exist on that host"));
            assert_eq!(find_obstacle(&program, None), expected, "{line} {search_path:?} {env_file:?}");
        }
    }
}
