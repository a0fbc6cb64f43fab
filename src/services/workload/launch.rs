//! Executes a replica's program, its check or an operator's command, with the replica's user, directory and environment.
//!
//! A process of this program changes its user, and then becomes the program. The replica's first process cannot change
//! its own user: the kernel would then no longer kill it when the keeper dies.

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
    connection::{hear, say},
    descriptors, environment_file,
    message::{EPOCH_VARIABLE, ReplicaSpec, StartError},
    process::{KEEPER, OWN_PROGRAM, forbid_core_dumps},
    script, secret_files, signals,
};

/// The word after [`KEEPER`] on the command line.
pub(super) const PART: &str = "launch";

/// The same for an operator's command, which has an input.
pub(super) const COMMAND_PART: &str = "launch-command";

type Variables = BTreeMap<String, String>;

/// A program, and all that it is started with. It holds secrets, so it has no `Debug` and travels only over sockets.
#[derive(Clone, Serialize, Deserialize)]
pub(super) struct Launch {
    pub(super) program: PathBuf,
    pub(super) arguments: Vec<String>,
    identity: Option<Identity>,
    directory: PathBuf,
    environment: Variables,
    /// It is read once, so that checks have the variables with which the program has started.
    env_file: Option<String>,
    /// The variables that the file cannot override.
    fixed: Variables,
}

impl Launch {
    /// Finds the replica's user, and makes its secret files. The caller must be in the replica's mount namespace.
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
                StartError::not_set_up(error, "Give --workdir as an absolute path")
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
                let error = format!("could not make the replica's secret files: {error}");
                StartError::not_set_up(error, "Let the node write to /run and mount a ramfs, or use --secret-env")
            })?;
            fixed.insert(DIRECTORY_VARIABLE.to_owned(), place.to_string_lossy().into_owned());
        }
        fixed.insert(EPOCH_VARIABLE.to_owned(), setup.epoch.unwrap_or(replica.label.epoch).0.to_string());
        let program = replica.program.clone();
        let arguments = replica.arguments.clone();
        Ok(Self { program, arguments, identity, directory, environment, env_file: settings.env_file.clone(), fixed })
    }

    /// The same with another program and its arguments.
    pub(super) fn of(&self, command: Vec<String>) -> Self {
        let mut words = command.into_iter();
        Self { program: words.next().unwrap_or_default().into(), arguments: words.collect(), ..self.clone() }
    }

    /// Starts the program as a child, and returns once it is executed or has taken longer than the `timeout`. The
    /// caller reaps the child, also after an error.
    pub(super) fn spawn(&mut self, output: [Stdio; 2], timeout: Option<Duration>) -> Result<Pid, StartError> {
        self.spawn_with(None, output, timeout)
    }

    /// The same for an operator's command. It gets a session of its own, and its program is looked for in `PATH`.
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
        // The command is dropped here, with the child's end of the stream.
        let child = Command::new(OWN_PROGRAM)
            .args([KEEPER, if input.is_some() { COMMAND_PART } else { PART }])
            .stdin(OwnedFd::from(theirs))
            .stdout(stdout)
            .stderr(stderr)
            .spawn()
            .map_err(not_executed)?;
        // If it has been killed, its exit status says so.
        let sent = input.map_or(Ok(()), |input| descriptors::send(&stream, &[input]));
        let _ = sent.and_then(|()| say(&stream, &*self));
        let mut answers = BufReader::new(&stream);
        while let Ok(answer) = hear::<Result<Variables, StartError>>(&mut answers) {
            self.environment.extend(answer?);
            self.env_file = None;
        }
        Ok(Pid::from_child(&child))
    }

    /// Tells the parent the variables of the environment file, and becomes the program.
    fn execute(mut self, parent: &UnixStream, input: Option<&OwnedFd>) -> Result<Infallible, StartError> {
        forbid_core_dumps()?;
        // This program turns huge pages off at each start, and the replica would inherit that. Where the call is refused,
        // as under QEMU, they were not turned off either.
        let _ = disable_transparent_huge_pages(false);
        if let Some(input) = input {
            setsid().map_err(io::Error::from)?;
            if input.is_terminal() {
                ioctl_tiocsctty(input).map_err(io::Error::from)?;
                self.environment.entry("TERM".to_owned()).or_insert_with(|| "xterm".to_owned());
            }
        }
        if let Some(identity) = &self.identity {
            // Otherwise the program could write to its output, but not open it as `/dev/stdout`.
            let give = |stream: BorrowedFd<'_>| fchown(stream, Some(identity.user), None);
            let given = input.map_or(Ok(()), |input| give(input.as_fd()).and_then(|()| give(io::stderr().as_fd())));
            given.and_then(|()| give(io::stdout().as_fd())).and_then(|()| identity.assume()).map_err(|error| {
                let user = identity.user;
                let group = identity.group;
                let error = format!("could not change to the user {user} and the group {group}: {error}");
                StartError::not_set_up(error, "The node needs the capabilities CAP_CHOWN, CAP_SETUID and CAP_SETGID")
            })?;
            forbid_core_dumps()?;
        }
        // Paths are opened only from here on, so that a workload reaches nothing that its user could not.
        env::set_current_dir(&self.directory).map_err(|error| {
            let error = format!("could not enter the working directory {}: {error}", self.directory.display());
            StartError::not_set_up(error, "Create it for the replica's user, or change --workdir")
        })?;
        let from_file = self.env_file.as_deref().map(environment_file::read).transpose()?.unwrap_or_default();
        say(parent, &Ok::<_, StartError>(&from_file))?;
        let variables = self.environment.into_iter().chain(from_file).chain(self.fixed).collect_map();
        if let Some(found) = input.and_then(|_| search(&self.program, &variables)) {
            self.program = found;
        }
        let Err(error) = exec(&self.program, &self.arguments, &variables, input);
        let error = script::explain(&self.program, error).to_string();
        Err(StartError::NotExecuted { program: self.program, error })
    }
}

/// Finds a program that is named without a directory, as a shell does.
fn search(program: &Path, variables: &Variables) -> Option<PathBuf> {
    let path = variables.get("PATH")?;
    if program.as_os_str().as_bytes().contains(&b'/') {
        return None;
    }
    let mut found = env::split_paths(path).map(|directory| directory.join(program));
    found.find(|file| file.is_file() && access(file, Access::EXEC_OK).is_ok())
}

/// The standard library's `exec` would hand a file that the kernel refuses to `/bin/sh`, and so hide the error.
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
    // The standard input is the parent's connection until here. A new descriptor gets the lowest free number.
    close(io::stdin().as_raw_fd())?;
    let _stdin = input.map_or_else(|| open("/dev/null", OFlags::RDONLY, Mode::empty()), dup)?;
    signals::unblock_all()?;
    Ok(execve(&words[0], &words, &variables)?)
}

/// The process that becomes the program. It returns only if that fails.
pub(super) fn run(parent: &UnixStream) -> io::Result<u8> {
    run_with(parent, None)
}

/// The same for an operator's command, whose input comes first.
pub(super) fn run_command(parent: &UnixStream) -> io::Result<u8> {
    run_with(parent, Some(&descriptors::receive(parent)?.pop().ok_or(io::ErrorKind::UnexpectedEof)?))
}

fn run_with(parent: &UnixStream, input: Option<&OwnedFd>) -> io::Result<u8> {
    let Err(error) = hear::<Launch>(&mut BufReader::new(parent))?.execute(parent, input);
    say(parent, &Err::<Variables, _>(error))?;
    Ok(1)
}
