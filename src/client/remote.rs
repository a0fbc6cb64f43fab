//! Connects to a node's API over ssh. Given a list of hosts, it prefers one that can reach the leader.
//!
//! Each login runs `postroad connect` on the host. That command writes one line, the *greeting*, which reports whether
//! the host's node can reach a leader, and then proxies bytes to and from the node. The hosts are tried in order, and
//! the first that reaches a leader is chosen. If none does, the best host that responded is chosen. Later requests
//! stick to that host until it fails, turns out not to be a control node, or appears to have lost its leader.

mod memory;
mod scouts;

use std::{
    collections::VecDeque,
    env, fs,
    io::{self, ErrorKind, IsTerminal as _, Read as _},
    os::{fd::OwnedFd, unix::net::UnixStream as StdStream},
    path::PathBuf,
    process::{Child, Command, ExitStatus},
    sync::{Mutex, MutexGuard, PoisonError},
    time::{Duration, Instant},
};

use postroad_api::{Failure, envelope, status::contact::Contact};
use postroad_cluster::printable::shell_word;
use serde_json::Value;
use tokio::{
    io::{AsyncBufReadExt as _, AsyncReadExt as _, AsyncWriteExt as _, BufReader},
    net::UnixStream,
    time::{sleep, timeout},
};

use self::memory::HostCache;
use crate::ssh::{Target, login_message, sudo};

/// The prefix of the first line that `postroad connect` writes. The rest of the line is an API envelope, with data if
/// the connection to the node follows, and with an error otherwise.
pub const GREETING: &str = "postroad-connect-1 ";

/// The header that identifies the user of an ssh request, for the audit log.
pub const USER_HEADER: &str = "postroad-user";

/// The maximum output that login scripts may print before the greeting.
const NOISE_BYTES_MAX: u64 = 64 << 10;

/// The login timeout. ssh detects a dead host sooner on its own.
const LOGIN_TIMEOUT: Duration = Duration::from_secs(30);

/// The login timeout if ssh may prompt for a passphrase or a host key, or uses a jump host. sshd does not wait longer
/// than this either.
const INTERACTIVE_LOGIN_TIMEOUT: Duration = Duration::from_mins(2);

/// How long to keep trying other hosts after finding one without a leader. It is enough to skip two dead hosts.
const SEARCH_MAX: Duration = Duration::from_secs(15);

/// How long to stick to a chosen host even if its responses suggest that it lost its leader. Otherwise, a polling
/// command would log in again for every request.
const HOST_STICKINESS: Duration = Duration::from_secs(3);

/// How much of ssh's stderr is kept for error messages.
const STDERR_BYTES_MAX: usize = 4 << 10;

/// The maximum number of idle connections. sshd allows ten sessions per login, and other commands share the login.
const IDLE_MAX: usize = 2;

/// The shell's exit status for "command not found".
const NOT_FOUND: i32 = 127;

/// The exit status of an older release that does not have `postroad connect`.
const UNKNOWN_WORDS: i32 = 2;

/// How long to wait for ssh to exit. It usually exits right after closing its output, but never does if the host keeps
/// printing.
const EXIT_TIMEOUT: Duration = Duration::from_secs(2);

/// A command's hosts and its connection pool. It spawns no threads, because commands only block signals in their own
/// thread.
#[derive(Debug)]
pub struct Remote {
    targets: Vec<Target>,
    /// The command to run on the host.
    words: &'static [&'static str],
    /// Held during a login, so that concurrent requests share the ssh connection that it opens.
    dialing: tokio::sync::Mutex<()>,
    state: Mutex<State>,
}

/// Which target is in use, and the connections to it. Every `usize` is an index into the targets.
#[derive(Debug, Default)]
struct State {
    /// The target that the next login tries first.
    first: usize,
    /// The target of the last successful login.
    current: usize,
    /// Idle connections. These are std sockets, because a command creates a new tokio runtime for each request.
    idle: Vec<(StdStream, Login)>,
    /// The reason why each skipped target did not respond.
    skipped: Vec<(usize, String)>,
    /// When the current target was chosen. [`Remote::invalidate_choice`] clears it. While it is set, new logins use
    /// the same target, because a job or an upload lives on one node.
    chosen: Option<Instant>,
    memory: HostCache,
}

/// The ssh process behind a connection. Dropping this kills the process.
#[derive(Debug)]
pub struct Login {
    /// The index of its target.
    pub(crate) index: usize,
    /// The data of the host's greeting.
    pub greeting: Value,
    child: Option<Child>,
}

impl Login {
    /// The node's contact with the leader. Older releases do not report it, and are assumed to reach the leader.
    fn leader_contact(&self) -> Contact {
        serde_json::from_value(self.greeting["contact"].clone()).unwrap_or(Contact::Leader)
    }

    /// Lets the process run until its connection is closed.
    pub(crate) fn detach(mut self) {
        self.child = None;
    }
}

impl Drop for Login {
    fn drop(&mut self) {
        // It may have exited already. The shared ssh connection is a separate process, and keeps running.
        if let Some(child) = &mut self.child {
            let _ = child.kill();
            let _ = child.wait();
        }
    }
}

impl Remote {
    /// Creates a pool for `targets`. `words` is the command that runs `postroad connect` on them.
    pub fn new(targets: Vec<Target>, words: &'static [&'static str]) -> Self {
        Self { targets, words, dialing: tokio::sync::Mutex::default(), state: Mutex::default() }
    }

    /// Starts with the host cached in `file`, and updates the file when another host is chosen.
    #[doc(hidden)]
    pub fn remember_in(&self, file: PathBuf) {
        let memory = HostCache::read(file);
        let mut state = self.state();
        state.first = self.targets.iter().position(|target| target.as_str() == memory.target).unwrap_or(0);
        state.current = state.first;
        state.memory = memory;
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(crate) fn targets(&self) -> &[Target] {
        &self.targets
    }

    /// The target that responded most recently, or the first target.
    pub fn current(&self) -> Option<&Target> {
        self.targets.get(self.state().current)
    }

    /// Whether a connection is open to a host that could reach the leader when the connection was opened.
    pub(crate) fn has_leader(&self) -> bool {
        self.state().idle.last().is_some_and(|(_, login)| login.leader_contact() == Contact::Leader)
    }

    /// The reasons why targets other than the current one did not respond.
    pub(crate) fn skipped(&self) -> Vec<String> {
        let state = self.state();
        state.skipped.iter().filter(|(index, _)| *index != state.current).map(|(_, why)| why.clone()).collect()
    }

    /// Returns an idle connection, or opens one to the first target that reaches a leader. Falls back to the best
    /// target whose node is running. If this fails, no request was sent.
    pub async fn connect(&self) -> Result<(UnixStream, Login), Failure> {
        let _dialing = self.dialing.lock().await;
        if let Some(open) = self.take_idle() {
            return Ok(open);
        }
        let first = self.state().first;
        let mut failures = Vec::new();
        let mut best: Option<(UnixStream, Login)> = None;
        let mut search_began: Option<Instant> = None;
        let mut untried: VecDeque<usize> = (first..self.targets.len()).chain(0..first).collect();
        // Targets that were abandoned because another host was faster. They get their full timeout if no other
        // responds.
        let mut slower_hosts: VecDeque<usize> = VecDeque::new();
        loop {
            let next =
                if untried.is_empty() && best.is_none() { slower_hosts.pop_front() } else { untried.pop_front() };
            let Some(index) = next else { break };
            if search_began.is_some_and(|began| began.elapsed() >= SEARCH_MAX) {
                break;
            }
            // Skip the target before logging in, so that it stays skipped if the caller cancels this future.
            self.deprioritize(index);
            let target = &self.targets[index];
            let later: Vec<usize> = untried.iter().copied().collect();
            let should_probe = !later.is_empty() && target.has_jump_host();
            let dialled = tokio::select! {
                biased;
                dialled = dial(target, self.words, index) => dialled,
                faster = scouts::first_to_respond(&self.targets, &later), if should_probe => {
                    self.skip(index, &format!("{target} was slower to respond than {}", self.targets[faster]));
                    slower_hosts.push_back(index);
                    untried.retain(|other| *other != faster);
                    untried.push_front(faster);
                    continue;
                }
            };
            match dialled {
                Ok((stream, login)) if self.ends_search(&login) => {
                    self.choose(&login);
                    return Ok((stream, login));
                }
                Ok((stream, login)) => {
                    let shortcoming = if login.leader_contact() == Contact::Silent {
                        "is not responding"
                    } else {
                        "cannot reach the leader"
                    };
                    self.skip(index, &format!("the node on {} {shortcoming}", self.targets[index]));
                    search_began.get_or_insert_with(Instant::now);
                    if best.as_ref().is_none_or(|(_, other)| login.leader_contact() < other.leader_contact()) {
                        best = Some((stream, login));
                    }
                }
                Err(failure) => {
                    self.skip(index, &failure.message);
                    failures.push(failure);
                }
            }
        }
        if let Some(((stream, login), began)) = best.zip(search_began) {
            self.choose(&login);
            self.state().memory.pause_search(began.elapsed());
            return Ok((stream, login));
        }
        if failures.len() == 1 {
            return Err(failures.remove(0));
        }
        let each: Vec<String> = failures.iter().map(|failure| format!("\n  {failure}")).collect();
        Err(Failure::unreachable(format!("no host in the context is responding:{}", each.concat())))
    }

    fn ends_search(&self, login: &Login) -> bool {
        let state = self.state();
        let is_current = login.index == state.current;
        let is_paused = state.memory.is_search_paused() && login.leader_contact() != Contact::Silent;
        login.leader_contact() == Contact::Leader || is_current && (state.chosen.is_some() || is_paused)
    }

    fn choose(&self, login: &Login) {
        let mut state = self.state();
        state.first = login.index;
        state.current = login.index;
        state.chosen = Some(Instant::now());
        state.memory.note_choice(self.targets[login.index].as_str(), login.leader_contact() == Contact::Leader);
    }

    /// Makes the next request choose its host again. Called when a response suggests that the host lost its leader.
    pub(crate) fn invalidate_choice(&self) {
        let mut state = self.state();
        if self.targets.len() > 1 && state.chosen.is_some_and(|chosen| chosen.elapsed() >= HOST_STICKINESS) {
            state.chosen = None;
            state.idle.clear();
        }
    }

    fn take_idle(&self) -> Option<(UnixStream, Login)> {
        loop {
            let (mut stream, login) = self.state().idle.pop()?;
            // The node closes idle connections when it reloads. A change written to one would have an unknown outcome.
            let is_open = stream.read(&mut [0]).is_err_and(|error| error.kind() == ErrorKind::WouldBlock);
            if is_open && let Ok(stream) = UnixStream::from_std(stream) {
                return Some((stream, login));
            }
        }
    }

    /// Returns a connection to the pool after its response was fully read.
    pub(crate) fn keep(&self, stream: UnixStream, login: Login) {
        let mut state = self.state();
        if state.idle.len() < IDLE_MAX
            && login.index == state.current
            && let Ok(stream) = stream.into_std()
        {
            state.idle.push((stream, login));
        }
    }

    /// Closes the idle connections to a target. If it was first in line, the next target takes its place.
    fn deprioritize(&self, index: usize) {
        let mut state = self.state();
        state.idle.retain(|(_, login)| login.index != index);
        if state.first == index {
            state.first = (index + 1) % self.targets.len();
        }
    }

    /// Skips a target that does not respond, and records why.
    pub(crate) fn skip(&self, index: usize, why: &str) {
        self.deprioritize(index);
        let mut state = self.state();
        state.skipped.retain(|(other, _)| *other != index);
        state.skipped.push((index, why.to_owned()));
    }

    /// Whether to retry a failed request on the next host. That is safe if this host rejected it because it is not a
    /// control node or has not been promoted yet. `asked` collects the hosts that rejected the request for that reason.
    pub(crate) fn should_try_next_host(&self, failure: &Failure, asked: &mut Vec<usize>) -> bool {
        let current = self.state().current;
        let needs_control = matches!(&*failure.code, "NOT_CONTROL" | "NOT_CERTIFIED");
        if !needs_control || self.targets.len() == 1 || asked.contains(&current) {
            return false;
        }
        asked.push(current);
        self.deprioritize(current);
        true
    }
}

/// The `user@host` that runs this command, restricted to characters that are valid in a header.
pub(crate) fn user() -> String {
    let host = fs::read_to_string("/proc/sys/kernel/hostname").map(|host| format!("@{}", host.trim()));
    let both = login_name() + &host.unwrap_or_default();
    both.replace(|ch: char| !ch.is_ascii_graphic(), "?")
}

/// The user who runs this command. Under sudo, this is the invoking user.
#[doc(hidden)]
pub fn login_name() -> String {
    let user = ["SUDO_USER", "USER", "LOGNAME"]
        .into_iter()
        .find_map(|name| env::var(name).ok().filter(|user| !user.is_empty()));
    user.unwrap_or_else(|| format!("uid-{}", rustix::process::getuid().as_raw()))
}

/// Creates a socket pair for a child process, and returns our end and the child's end.
fn pair() -> io::Result<(UnixStream, OwnedFd)> {
    let (ours, theirs) = StdStream::pair()?;
    ours.set_nonblocking(true)?;
    Ok((UnixStream::from_std(ours)?, theirs.into()))
}

/// Spawns the command, and returns our ends of its stdin and stdout socket and of its stderr socket. Dropping `command`
/// closes our copies of the child's ends. Otherwise we would never see EOF.
fn start(mut command: Command) -> io::Result<(UnixStream, UnixStream, Child)> {
    let (stream, theirs) = pair()?;
    let (errors, stderr) = pair()?;
    Ok((stream, errors, command.stdin(theirs.try_clone()?).stdout(theirs).stderr(stderr).spawn()?))
}

/// Logs in, and retries on a new SSH connection if the host's keys have changed since the shared connection was opened.
async fn dial(target: &Target, words: &[&str], index: usize) -> Result<(UnixStream, Login), Failure> {
    match dial_with_sudo(target, words, index).await {
        Err(failure) if failure.code == "SSH_LOGIN_OUTDATED" => target.retire_shared_connection()?,
        dialled => return dialled,
    }
    dial_with_sudo(target, words, index).await
}

/// Logs in, and retries with a password if sudo on the host requires one.
async fn dial_with_sudo(target: &Target, words: &[&str], index: usize) -> Result<(UnixStream, Login), Failure> {
    let launch = sudo::launch(target, words);
    match log_in(target, &launch, index).await? {
        LoginAttempt::Greeted(stream, login) => return Ok((stream, login)),
        LoginAttempt::SudoFailed(failure) => {
            if launch.has_password() || !sudo::unlock_node(target)? {
                return Err(failure);
            }
        }
    }
    let launch = sudo::launch(target, words);
    match log_in(target, &launch, index).await? {
        LoginAttempt::Greeted(stream, login) => Ok((stream, login)),
        LoginAttempt::SudoFailed(failure) => Err(failure),
    }
}

/// A login that succeeded, or that might succeed with a sudo password.
enum LoginAttempt {
    Greeted(UnixStream, Login),
    SudoFailed(Failure),
}

async fn log_in(target: &Target, launch: &sudo::Launch, index: usize) -> Result<LoginAttempt, Failure> {
    let command = target.command(&launch.words)?;
    let (mut stream, mut errors, child) = start(command).map_err(|error| target.not_started(&error))?;
    let mut login = Login { index, greeting: Value::Null, child: Some(child) };
    // If ssh has already exited, its stderr explains why.
    let _ = stream.write_all(&launch.first_input).await;
    let mut stdout = Vec::new();
    let mut stderr = Vec::new();
    let may_be_slow = io::stderr().is_terminal() || target.has_jump_host();
    let login_timeout = if may_be_slow { INTERACTIVE_LOGIN_TIMEOUT } else { LOGIN_TIMEOUT };
    let greeted = {
        let greeted = timeout(login_timeout, greeting(&mut stream, &mut stdout));
        tokio::pin!(greeted);
        tokio::select! {
            biased;
            greeted = &mut greeted => greeted,
            () = read_tail(&mut errors, &mut stderr) => greeted.await,
        }
    };
    let check = format!("Check the output of: ssh -n {} postroad connect", shell_word(target.as_str()));
    match greeted {
        Ok(Some(Ok(greeting))) => {
            login.greeting = greeting;
            Ok(LoginAttempt::Greeted(stream, login))
        }
        Ok(Some(Err(failure))) => Err(on_host(target, failure)),
        Ok(None) => {
            let status = timeout(EXIT_TIMEOUT, exit(&mut login)).await.ok().flatten();
            let _ = timeout(EXIT_TIMEOUT, read_tail(&mut errors, &mut stderr)).await;
            if let Some(lost) = status.and_then(|status| target.lost(status, &stderr)) {
                return Err(lost);
            }
            let message = format!("postroad connect failed on {target}: {}", login_message(&stdout, &stderr));
            let failure = Failure::unreachable(message).hint(match status.and_then(|status| status.code()) {
                Some(NOT_FOUND | UNKNOWN_WORDS) => {
                    "Install this release of postroad on that host, in the SSH user's PATH"
                }
                _ => &check,
            });
            if sudo::has_failed(&stderr) { Ok(LoginAttempt::SudoFailed(failure)) } else { Err(failure) }
        }
        Err(_) => {
            let seconds = login_timeout.as_secs();
            let why = login_message(&stdout, &stderr);
            Err(Failure::unreachable(format!("{target} did not respond within {seconds} s: {why}")).hint(check))
        }
    }
}

/// Reads the greeting, if there is one. The node sends nothing before a request, so buffering cannot consume its data.
/// The lines before the greeting are added to `noise`.
async fn greeting(stream: &mut UnixStream, noise: &mut Vec<u8>) -> Option<Result<Value, Failure>> {
    let mut lines = BufReader::new(stream.take(NOISE_BYTES_MAX)).split(b'\n');
    loop {
        let line = lines.next_segment().await.ok()??;
        if let Some(rest) = line.strip_prefix(GREETING.as_bytes()) {
            return Some(envelope::parse(200, rest).map(|output| output.data));
        }
        noise.extend(line);
        noise.push(b'\n');
    }
}

/// Adds the host's name to an error from `postroad connect`, which is phrased as if it were local.
fn on_host(target: &Target, failure: Failure) -> Failure {
    let hint = failure.hint.map(|hint| format!("{hint} (on {})", target.host()));
    Failure { hint, code: failure.code, ..Failure::unreachable(format!("{target}: {}", failure.message)) }
}

async fn exit(login: &mut Login) -> Option<ExitStatus> {
    loop {
        if let Some(status) = login.child.as_mut()?.try_wait().ok()? {
            return Some(status);
        }
        sleep(Duration::from_millis(5)).await;
    }
}

/// Reads a stream to EOF, keeping only the last bytes.
async fn read_tail(stream: &mut UnixStream, kept: &mut Vec<u8>) {
    while let Ok(1..) = stream.read_buf(kept).await {
        kept.drain(..kept.len().saturating_sub(STDERR_BYTES_MAX));
    }
}
