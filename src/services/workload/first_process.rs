//! Starts a replica's first process. The keeper spawns it, and it enters the replica's containment and waits. It starts
//! the replica's program only when the keeper tells it to, so nothing runs if the keeper exits before then.
//!
//! The first process also runs the Postroad binary. Its standard input is its connection to the keeper:
//!
//! | The first process sends | The keeper then sends |
//! |---|---|
//! | The PID of the namespace's first process | The [`ReplicaSpec`], once that process is the keeper's direct child |
//! | That it is ready | The go-ahead |
//! | Whether the program was executed | The node's requests, which `init` handles |
//!
//! In place of either of the first two messages, it may send an error and exit.

use std::{
    fs,
    io::{self, BufReader, PipeWriter},
    os::{
        fd::{AsFd, OwnedFd},
        unix::net::UnixStream,
    },
    process::{Command, ExitCode},
    time::Duration,
};

use postroad_cluster::workload::settings::ProcessSignal;
use rustix::{
    fs::Mode,
    mount::{MountFlags, MountPropagationFlags, mount, mount_change},
    process::{
        Pid, Resource, Rlimit, Signal, getegid, geteuid, getrlimit, kill_process, set_parent_process_death_signal,
        setrlimit, umask,
    },
    thread::{
        CapabilitySet, CapabilitySets, UnshareFlags, capabilities, clear_ambient_capability_set,
        configure_capability_in_ambient_set, set_capabilities,
    },
};
use serde::de::DeserializeOwned;

use super::{
    check, command,
    connection::{receive_blocking, send_blocking},
    init, launch,
    message::ReplicaSpec,
    process::{KEEPER, OWN_PROGRAM, reap},
    signals::{stop_ignoring, system_signal},
    thawer,
};

/// The timeout for preparing a replica. This normally takes milliseconds, so a host that needs longer has other
/// problems.
const PREPARE_MAX: Duration = Duration::from_secs(5);

/// The soft limit on open files that programs expect, because `select` cannot handle higher descriptors. A program can
/// raise it.
const OPEN_FILES: u64 = 1_024;

/// The helper that creates the namespace and starts [`INIT`] in it.
const ENTER: &str = "enter";
const INIT: &str = "init";

/// The keeper's handle to the first process.
#[derive(Debug)]
pub(super) struct FirstProcess {
    pid: Pid,
    stream: UnixStream,
    /// The exit status, once the process has been reaped.
    status: Option<u8>,
}

impl FirstProcess {
    /// Starts the first process and waits until it is ready. If this is dropped before [`Self::execute`], the process
    /// exits.
    pub(super) fn prepare(replica: &ReplicaSpec, output: &PipeWriter) -> io::Result<Self> {
        let (stream, theirs) = UnixStream::pair()?;
        stream.set_read_timeout(Some(PREPARE_MAX))?;
        let mut command = Command::new(OWN_PROGRAM);
        command.args([KEEPER, ENTER]).env_clear().stdin(OwnedFd::from(theirs));
        let mut started = command.stdout(output.try_clone()?).stderr(output.try_clone()?).spawn()?;
        // `command` holds a copy of the child's end of the stream, which would keep us from seeing EOF.
        drop(command);
        let pid: u32 = read_reply(&stream)?;
        // The keeper is a subreaper, so the namespace's first process becomes its child once this helper has exited.
        started.wait()?;
        let pid = Pid::from_raw(pid.cast_signed()).ok_or(io::ErrorKind::InvalidData)?;
        // Ignore a failed send. If the process has already exited, the reply that is read next contains the reason.
        let _ = send_blocking(&stream, replica);
        read_reply::<()>(&stream)?;
        Ok(Self { pid, stream, status: None })
    }

    pub(super) const fn pid(&self) -> Pid {
        self.pid
    }

    /// Tells the process to execute the program. Its [`FirstReport`](super::message::FirstReport)s come back on the
    /// stream.
    pub(super) fn execute(&self) -> io::Result<UnixStream> {
        send_blocking(&self.stream, &())?;
        self.stream.try_clone()
    }

    pub(super) fn kill(&self) {
        if self.status.is_none() {
            // This cannot signal an unrelated process, because the PID cannot be reused until the keeper reaps the
            // process.
            let _ = kill_process(self.pid, Signal::KILL);
        }
    }

    /// Returns the exit status once the process has exited and been reaped.
    pub(super) const fn status(&self) -> Option<u8> {
        self.status
    }

    /// Reaps exited children, and returns whether the keeper has no children left.
    pub(super) fn reap(&mut self) -> bool {
        reap(|pid, status| {
            if pid == self.pid {
                self.status = Some(status);
            }
        })
    }
}

/// Reads the first process's reply to the keeper's last message.
fn read_reply<T: DeserializeOwned>(stream: &UnixStream) -> io::Result<T> {
    receive_blocking::<Result<T, String>>(&mut BufReader::new(stream))?.map_err(io::Error::other)
}

/// The entry point for the first process and the other helper processes. `part` selects which one runs.
pub(super) fn run(part: &str) -> ExitCode {
    let Ok(keeper) = io::stdin().as_fd().try_clone_to_owned().map(UnixStream::from) else { return ExitCode::FAILURE };
    let result = match part {
        ENTER => enter(&keeper),
        INIT => own_proc().and_then(|()| run_replica(&keeper)),
        launch::PART => launch::run(&keeper),
        launch::COMMAND_PART => launch::run_command(&keeper),
        command::PART => command::run(&keeper),
        check::PART => check::run(&keeper),
        thawer::PART => thawer::run(&keeper),
        _ => Err(io::Error::other("this internal command can only be started by a keeper")),
    };
    result.map_or_else(
        |error| {
            let _ = send_blocking(&keeper, &Err::<(), _>(error.to_string()));
            ExitCode::FAILURE
        },
        ExitCode::from,
    )
}

// This function's replacement is unsafe only because of the flag that unshares a thread's file descriptors. The
// namespace flags are safe.
#[allow(deprecated, reason = "safe for namespaces, while the replacement needs an unsafe block")]
fn unshare(namespaces: UnshareFlags) -> io::Result<()> {
    Ok(rustix::thread::unshare(namespaces)?)
}

/// Starts the first process of a new PID namespace.
#[allow(clippy::zombie_processes, reason = "it becomes the keeper's child when this process stops")]
fn enter(keeper: &UnixStream) -> io::Result<u8> {
    if unshare(UnshareFlags::NEWPID).is_err() {
        enter_as_user()?;
    }
    // The node may have inherited ignored signals: SIGHUP from `nohup`, and SIGINT and SIGQUIT from a shell's `&`.
    stop_ignoring(&ProcessSignal::ALL.map(system_signal))?;
    let init = Command::new(OWN_PROGRAM).args([KEEPER, INIT]).spawn()?;
    send_blocking(keeper, &Ok::<_, String>(init.id()))?;
    Ok(0)
}

/// Creates the PID namespace without root, inside a user namespace that maps the user to itself.
fn enter_as_user() -> io::Result<()> {
    let user = geteuid().as_raw();
    let group = getegid().as_raw();
    unshare(UnshareFlags::NEWUSER).map_err(|error| {
        let settings =
            "under systemd, run postroad service install; otherwise check user.max_user_namespaces and seccomp";
        io::Error::other(format!("could not create a user namespace: {error}; {settings}"))
    })?;
    become_namespace_owner(user, group).map_err(|error| {
        let settings = "on Ubuntu, check the sysctl kernel.apparmor_restrict_unprivileged_userns";
        io::Error::other(format!("could not get privileges in a user namespace: {error}; {settings}"))
    })
}

fn become_namespace_owner(user: u32, group: u32) -> io::Result<()> {
    unshare(UnshareFlags::NEWPID)?;
    fs::write("/proc/self/setgroups", "deny")?;
    fs::write("/proc/self/uid_map", format!("{user} {user} 1"))?;
    fs::write("/proc/self/gid_map", format!("{group} {group} 1"))?;
    // Without an ambient capability, the next program would lose the right to mount its own /proc.
    let right = CapabilitySet::SYS_ADMIN;
    set_capabilities(None, CapabilitySets { inheritable: right, ..capabilities(None)? })?;
    Ok(configure_capability_in_ambient_set(right, true)?)
}

/// Mounts a private `/proc` that shows the processes of this PID namespace.
fn own_proc() -> io::Result<()> {
    unshare(UnshareFlags::NEWNS)?;
    // Later host mounts propagate into this namespace, but nothing propagates back.
    mount_change("/", MountPropagationFlags::DOWNSTREAM | MountPropagationFlags::REC)?;
    mount("proc", "/proc", "proc", MountFlags::NOSUID | MountFlags::NODEV | MountFlags::NOEXEC, None).map_err(|error| {
        let mounts = fs::read_to_string("/proc/self/mountinfo").unwrap_or_default();
        let mut places = mounts.lines().filter_map(|line| line.split(' ').nth(4));
        // The kernel reserves an empty directory for binfmt_misc, so a mount there hides nothing.
        let covered = places.find(|place| place.starts_with("/proc/") && !place.ends_with("/binfmt_misc"));
        let cause = covered.map_or_else(String::new, |place| {
            format!("; root is required while {place} is covered, as in most containers")
        });
        io::Error::other(format!("could not mount a new /proc: {error}{cause}"))
    })
}

/// Waits for the keeper's go-ahead, and runs the replica until its program exits. This process then exits, and the
/// kernel kills the rest of the namespace. The kernel also kills this process if the keeper dies.
fn run_replica(keeper: &UnixStream) -> io::Result<u8> {
    let mut from_keeper = BufReader::new(keeper);
    let replica: ReplicaSpec = receive_blocking(&mut from_keeper)?;
    set_parent_process_death_signal(Some(Signal::KILL))?;
    drop_inherited_state()?;
    send_blocking(keeper, &Ok::<(), String>(()))?;
    receive_blocking::<()>(&mut from_keeper)?;
    init::run(&replica, keeper, from_keeper)
}

/// Drops the inherited capabilities and settings that are meant for the node and not for replicas.
fn drop_inherited_state() -> io::Result<()> {
    clear_ambient_capability_set()?;
    umask(Mode::WGRP | Mode::WOTH);
    let Rlimit { current, maximum } = getrlimit(Resource::Nofile);
    setrlimit(Resource::Nofile, Rlimit { current: Some(current.unwrap_or(OPEN_FILES).min(OPEN_FILES)), maximum })?;
    // Make the OOM killer prefer replicas over the node. If the score is already higher and cannot be lowered, it
    // stays.
    let _ = fs::write("/proc/self/oom_score_adj", "0");
    Ok(())
}
