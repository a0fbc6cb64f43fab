//! Executes a replica's program, a health check or an operator's command, with the replica's user, working directory
//! and environment.
//!
//! A helper process switches to the user and then executes the program. The replica's first process cannot switch users
//! itself, because the kernel would then no longer kill it when the keeper dies.

use std::{
    collections::BTreeMap,
    convert::Infallible,
    env,
    ffi::CString,
    io::{self, BufReader, IsTerminal as _},
    os::{
        fd::{AsFd as _, AsRawFd as _, BorrowedFd, OwnedFd},
        unix::{ffi::OsStrExt as _, fs::fchown, net::UnixStream},
    },
    path::{Path, PathBuf},
    process::{Command, Stdio},
    time::Duration,
};

use nix::unistd::{Gid, Uid, close, execve};
use postroad_actors::ports::replica::SecretPlace;
use postroad_cluster::workload::{secret::DIRECTORY_VARIABLE, settings::HOME};
use postroad_core::collect::Collect;
use rustix::{
    fs::{Access, Mode, OFlags, access, open},
    io::dup,
    process::{Pid, Signal, ioctl_tiocsctty, setsid},
    thread::disable_transparent_huge_pages,
};
use serde::{Deserialize, Serialize};

use super::{
    account::{Account, Identity},
    connection::{receive_blocking, send_blocking},
    descriptors, environment_file,
    message::{EPOCH_VARIABLE, ReplicaSpec, StartError},
    process::{KEEPER, OWN_PROGRAM, forbid_core_dumps},
    script, secret_files, signals,
};

/// The argument after [`KEEPER`] that selects this helper.
pub(super) const PART: &str = "launch";

/// The argument that selects the variant for an operator's command, which has standard input.
pub(super) const COMMAND_PART: &str = "launch-command";

type Variables = BTreeMap<String, String>;

/// A program and everything that it is started with. It contains secrets, so it does not implement `Debug` and is only
/// passed over sockets.
#[derive(Clone, Serialize, Deserialize)]
pub(super) struct Launch {
    pub(super) program: PathBuf,
    pub(super) arguments: Vec<String>,
    identity: Option<Identity>,
    directory: PathBuf,
    environment: Variables,
    /// The environment file. It is read only once, so that health checks get the same variables that the program
    /// started with.
    env_file: Option<String>,
    /// The variables that the environment file cannot override.
    fixed: Variables,
}

impl Launch {
    /// Resolves the replica's user and creates its secret files. The caller must be in the replica's mount namespace.
    pub(super) fn prepare(replica: &ReplicaSpec) -> Result<Self, StartError> {
        let setup = &replica.setup;
        let settings = &replica.setup.settings;
        let own = (Uid::effective(), Gid::effective());
        let Account { identity, entry } = Account::find(settings, setup.allowed_users.as_deref(), own)?;

        let mut environment = Variables::new();
        if let Some(entry) = entry.as_ref()
            && settings.user.is_some()
        {
            let home = entry.dir.to_string_lossy();
            let shell = entry.shell.to_string_lossy();
            let named = [("USER", &*entry.name), ("LOGNAME", &*entry.name), ("HOME", &*home), ("SHELL", &*shell)];
            environment.extend(named.map(|(name, value)| (name.to_owned(), value.to_owned())));
        }
        environment.extend(replica.environment.clone());
        let directory = match settings.workdir.as_deref() {
            Some(HOME) => entry.map(|entry| entry.dir).filter(|home| home.is_absolute()).ok_or_else(|| {
                let error = "the replica's user has no home directory on this host".to_owned();
                StartError::not_set_up(error, "Set --workdir to an absolute path")
            })?,
            path => path.unwrap_or("/").into(),
        };

        let mut fixed = Variables::new();
        let mut files = Vec::new();
        for secret in &setup.secrets {
            match &secret.place {
                SecretPlace::File(name) => files.push((name.as_str(), secret.value.as_slice())),
                SecretPlace::Variable(name) => {
                    let text = str::from_utf8(&secret.value).ok().filter(|text| !text.contains('\0'));
                    let text = text.ok_or_else(|| {
                        let error = format!("the secret for the variable {name} is not text");
                        StartError::not_set_up(error, "Pass it as a file, with --secret-file")
                    })?;
                    fixed.insert(name.clone(), text.to_owned());
                }
            }
        }
        if !files.is_empty() {
            let place = secret_files::provide(&files, identity.as_ref()).map_err(|error| {
                let error = format!("could not create the replica's secret files: {error}");
                StartError::not_set_up(error, "Allow the node to write to /run and mount a ramfs, or use --secret-env")
            })?;
            fixed.insert(DIRECTORY_VARIABLE.to_owned(), place.to_string_lossy().into_owned());
        }
        fixed.insert(EPOCH_VARIABLE.to_owned(), setup.epoch.unwrap_or(replica.label.epoch).0.to_string());
        let program = replica.program.clone();
        let arguments = replica.arguments.clone();
        Ok(Self { program, arguments, identity, directory, environment, env_file: settings.env_file.clone(), fixed })
    }

    /// Returns a copy that runs a different program and arguments.
    pub(super) fn with_command(&self, command: Vec<String>) -> Self {
        let mut words = command.into_iter();
        Self { program: words.next().unwrap_or_default().into(), arguments: words.collect(), ..self.clone() }
    }

    /// Spawns the program, and returns once it has been executed or `timeout` has expired. The caller must reap the
    /// child, even after an error.
    pub(super) fn spawn(&mut self, output: [Stdio; 2], timeout: Option<Duration>) -> Result<Pid, StartError> {
        self.spawn_with(None, output, timeout)
    }

    /// Like [`Self::spawn`], for an operator's command. The command gets its own session, and is looked up in `PATH`.
    pub(super) fn spawn_command(&mut self, streams: [OwnedFd; 3], timeout: Duration) -> Result<Pid, StartError> {
        let [input, stdout, stderr] = streams;
        self.spawn_with(Some(input), [stdout.into(), stderr.into()], Some(timeout))
    }

    fn spawn_with(
        &mut self,
        input: Option<OwnedFd>,
        output: [Stdio; 2],
        timeout: Option<Duration>,
    ) -> Result<Pid, StartError> {
        let program = self.program.clone();
        let not_executed = |error: io::Error| StartError::NotExecuted { program, error: error.to_string() };
        let (stream, theirs) = UnixStream::pair()?;
        stream.set_read_timeout(timeout)?;
        let [stdout, stderr] = output;
        // The command is dropped here, which closes our copy of the child's end of the stream.
        let child = Command::new(OWN_PROGRAM)
            .args([KEEPER, if input.is_some() { COMMAND_PART } else { PART }])
            .stdin(OwnedFd::from(theirs))
            .stdout(stdout)
            .stderr(stderr)
            .spawn()
            .map_err(not_executed)?;
        // Ignore errors. If the child was killed, its exit status shows that.
        let sent = input.map_or(Ok(()), |input| descriptors::send(&stream, &[input]));
        let _ = sent.and_then(|()| send_blocking(&stream, &*self));
        let mut responses = BufReader::new(&stream);
        while let Ok(response) = receive_blocking::<Result<Variables, StartError>>(&mut responses) {
            self.environment.extend(response?);
            self.env_file = None;
        }
        Ok(Pid::from_child(&child))
    }

    /// Sends the environment file's variables to the parent, and then executes the program.
    fn execute(mut self, parent: &UnixStream, input: Option<&OwnedFd>) -> Result<Infallible, StartError> {
        forbid_core_dumps()?;
        // Postroad disables transparent huge pages at startup, and the replica would inherit that. If this call fails,
        // as it does under QEMU, they were never disabled.
        let _ = disable_transparent_huge_pages(false);
        if let Some(input) = input {
            setsid().map_err(io::Error::from)?;
            if input.is_terminal() {
                ioctl_tiocsctty(input).map_err(io::Error::from)?;
                self.environment.entry("TERM".to_owned()).or_insert_with(|| "xterm".to_owned());
            }
        }
        if let Some(identity) = &self.identity {
            // Make the user the owner of the standard streams. Otherwise the program could write to its output, but not
            // open it as `/dev/stdout`.
            let chown_stream = |stream: BorrowedFd<'_>| fchown(stream, Some(identity.user), None);
            let chowned = input
                .map_or(Ok(()), |input| chown_stream(input.as_fd()).and_then(|()| chown_stream(io::stderr().as_fd())));
            chowned.and_then(|()| chown_stream(io::stdout().as_fd())).and_then(|()| identity.assume()).map_err(
                |error| {
                    let user = identity.user;
                    let group = identity.group;
                    let error = format!("could not switch to user {user} and group {group}: {error}");
                    StartError::not_set_up(
                        error,
                        "The node needs the capabilities CAP_CHOWN, CAP_SETUID and CAP_SETGID",
                    )
                },
            )?;
            forbid_core_dumps()?;
        }
        // Open paths only after switching users, so that a workload cannot access anything that its user could not.
        env::set_current_dir(&self.directory).map_err(|error| {
            let error = format!("could not enter the working directory {}: {error}", self.directory.display());
            StartError::not_set_up(error, "Create it for the replica's user, or change --workdir")
        })?;
        let from_file = self.env_file.as_deref().map(environment_file::read).transpose()?.unwrap_or_default();
        send_blocking(parent, &Ok::<_, StartError>(&from_file))?;
        let variables = self.environment.into_iter().chain(from_file).chain(self.fixed).collect_map();
        if let Some(found) = input.and_then(|_| search(&self.program, &variables)) {
            self.program = found;
        }
        let Err(error) = exec(&self.program, &self.arguments, &variables, input);
        let error = script::explain(&self.program, error).to_string();
        Err(StartError::NotExecuted { program: self.program, error })
    }
}

/// Looks up a bare program name in `PATH`, as a shell does.
fn search(program: &Path, variables: &Variables) -> Option<PathBuf> {
    let path = variables.get("PATH")?;
    if program.as_os_str().as_bytes().contains(&b'/') {
        return None;
    }
    let mut found = env::split_paths(path).map(|directory| directory.join(program));
    found.find(|file| file.is_file() && access(file, Access::EXEC_OK).is_ok())
}

/// Calls `execve` directly. The standard library's `exec` would pass a file that the kernel rejects to `/bin/sh`, which
/// hides the error.
fn exec(
    program: &Path,
    arguments: &[String],
    variables: &Variables,
    input: Option<&OwnedFd>,
) -> io::Result<Infallible> {
    let mut words = vec![CString::new(program.as_os_str().as_bytes())?];
    for argument in arguments {
        words.push(CString::new(argument.as_str())?);
    }
    let variables = variables.iter().map(|(name, value)| CString::new(format!("{name}={value}")));
    let variables = variables.collect::<Result<Vec<_>, _>>()?;
    // Every Rust program ignores SIGPIPE, and the replica's program would inherit that.
    signals::stop_ignoring(&[Signal::PIPE])?;
    // Until now, standard input was the connection to the parent. The next descriptor gets the lowest free number,
    // which is 0.
    close(io::stdin().as_raw_fd())?;
    let _stdin = input.map_or_else(|| open("/dev/null", OFlags::RDONLY, Mode::empty()), dup)?;
    signals::unblock_all()?;
    execve(&words[0], &words, &variables).map_err(io::Error::from)
}

/// The entry point of the helper that executes the program. It returns only on failure.
pub(super) fn run(parent: &UnixStream) -> io::Result<u8> {
    run_with(parent, None)
}

/// Like [`run`], for an operator's command. It first receives the command's standard input.
pub(super) fn run_command(parent: &UnixStream) -> io::Result<u8> {
    run_with(parent, Some(&descriptors::receive(parent)?.pop().ok_or(io::ErrorKind::UnexpectedEof)?))
}

fn run_with(parent: &UnixStream, input: Option<&OwnedFd>) -> io::Result<u8> {
    let Err(error) = receive_blocking::<Launch>(&mut BufReader::new(parent))?.execute(parent, input);
    send_blocking(parent, &Err::<Variables, _>(error))?;
    Ok(1)
}
