//! Connections to a node's API through `postroad connect` on one of a list of hosts, preferably one that reaches a
//! leader.
//!
//! A login runs `postroad connect` over ssh. That writes one line, the *greeting*, which says whether the host's node
//! reaches a leader, and then passes bytes to and from the node. The hosts are tried in turn, and the first one that
//! reaches a leader is chosen. If none does, the best one that has answered is chosen. Later requests stay with that
//! host until it fails, turns out to be no control node, or seems to have lost its leader.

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

use self::memory::Memory;
use crate::ssh::{Target, last_words, sudo};

/// Begins the line that `postroad connect` writes first. The rest is an envelope of the API: data if the node's bytes
/// follow, else the error.
pub const GREETING: &str = "postroad-connect-1 ";

/// The header by which a request over ssh says who sends it, for the audit.
pub const USER_HEADER: &str = "postroad-user";

/// The most that a login's scripts may print before the greeting.
const NOISE_BYTES_MAX: u64 = 64 << 10;

/// How long a login may take. ssh notices a dead host itself, and sooner.
const LOGIN_TIMEOUT: Duration = Duration::from_secs(30);

/// How long a login may take if ssh may ask for a passphrase or about a host key, or goes through a jump host. sshd
/// itself waits no longer.
const ASKED_LOGIN_TIMEOUT: Duration = Duration::from_mins(2);

/// How long a command tries further hosts after it has found one without a leader. It is enough to skip two dead hosts.
const SEARCH_MAX: Duration = Duration::from_secs(15);

/// How long a chosen host is kept even if its answers suggest that it has lost its leader. Otherwise a command that
/// polls would log in for each request.
const GREETING_HOLDS: Duration = Duration::from_secs(3);

/// How much of ssh's standard error is kept for an error.
const STDERR_BYTES_MAX: usize = 4 << 10;

/// Unused connections that stay open. sshd allows ten on one login, and other commands share it.
const IDLE_MAX: usize = 2;

/// The exit status of a shell that has not found the program.
const NOT_FOUND: i32 = 127;

/// The exit status of an earlier release, which does not know `postroad connect`.
const UNKNOWN_WORDS: i32 = 2;

/// How long ssh is given to exit. It usually exits just after closing its output, but never if its host keeps printing.
const EXIT_TIMEOUT: Duration = Duration::from_secs(2);

/// The hosts of one command, and its connections to them. It starts no thread, since commands block signals in theirs.
#[derive(Debug)]
pub struct Remote {
    targets: Vec<Target>,
    /// The command on the host.
    words: &'static [&'static str],
    /// Held during a login, so that requests at the same time share the connection that it opens.
    dialing: tokio::sync::Mutex<()>,
    state: Mutex<State>,
}

/// Which target is in use, and the connections to it. Every `usize` is an index into the targets.
#[derive(Debug, Default)]
struct State {
    /// The target that the next login tries first.
    first: usize,
    /// The target of the last login that has succeeded.
    current: usize,
    /// Unused connections. They are std's sockets, because a command creates a new tokio runtime for each request.
    idle: Vec<(StdStream, Login)>,
    /// Why each target that was passed over did not answer.
    skipped: Vec<(usize, String)>,
    /// When the current target was chosen, unless it was doubted since. Further logins stay with it, because a job or
    /// an upload lives on one node.
    chosen: Option<Instant>,
    memory: Memory,
}

/// The ssh process behind a connection. It ends when this is dropped.
#[derive(Debug)]
pub struct Login {
    /// The index of its target.
    pub(crate) index: usize,
    /// The data of the host's greeting.
    pub greeting: Value,
    child: Option<Child>,
}

impl Login {
    /// A host of an earlier release does not say, and is taken as it comes.
    fn contact(&self) -> Contact {
        serde_json::from_value(self.greeting["contact"].clone()).unwrap_or(Contact::Leader)
    }

    /// Leaves the process to end when its connection is closed.
    pub(crate) fn detach(mut self) {
        self.child = None;
    }
}

impl Drop for Login {
    fn drop(&mut self) {
        // It may have ended already. The shared connection is another process, and stays.
        if let Some(child) = &mut self.child {
            let _ = child.kill();
            let _ = child.wait();
        }
    }
}

impl Remote {
    /// Hosts on which these words run `postroad connect`.
    pub fn new(targets: Vec<Target>, words: &'static [&'static str]) -> Self {
        Self { targets, words, dialing: tokio::sync::Mutex::default(), state: Mutex::default() }
    }

    /// Begins with the host that this file names, and writes to it which one is chosen.
    #[doc(hidden)]
    pub fn remember_in(&self, file: PathBuf) {
        let memory = Memory::read(file);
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

    /// The target that has answered last, else the first.
    pub fn current(&self) -> Option<&Target> {
        self.targets.get(self.state().current)
    }

    /// Why other targets than the current one did not answer.
    pub(crate) fn skipped(&self) -> Vec<String> {
        let state = self.state();
        state.skipped.iter().filter(|(index, _)| *index != state.current).map(|(_, why)| why.clone()).collect()
    }

    /// An unused connection, or a new one to the first target that reaches a leader, or else to the best one whose
    /// node runs. Nothing has been sent when this fails.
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
        // These were given up because another host was faster. They get their full time if no other node answers.
        let mut overtaken: VecDeque<usize> = VecDeque::new();
        loop {
            let next = if untried.is_empty() && best.is_none() { overtaken.pop_front() } else { untried.pop_front() };
            let Some(index) = next else { break };
            if search_began.is_some_and(|began| began.elapsed() >= SEARCH_MAX) {
                break;
            }
            // The target is passed over before the login, so that it stays so if the caller cancels this future.
            self.pass_over(index);
            let target = &self.targets[index];
            let later: Vec<usize> = untried.iter().copied().collect();
            let sends_scouts = !later.is_empty() && target.has_jump_host();
            let dialled = tokio::select! {
                biased;
                dialled = dial(target, self.words, index) => dialled,
                faster = scouts::first_to_answer(&self.targets, &later), if sends_scouts => {
                    self.skip(index, &format!("{target} did not answer before {}", self.targets[faster]));
                    overtaken.push_back(index);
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
                    let lack = if login.contact() == Contact::Silent { "does not answer" } else { "reaches no leader" };
                    self.skip(index, &format!("the node on {} {lack}", self.targets[index]));
                    search_began.get_or_insert_with(Instant::now);
                    if best.as_ref().is_none_or(|(_, other)| login.contact() < other.contact()) {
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
        Err(Failure::unreachable(format!("no host of the context answers:{}", each.concat())))
    }

    fn ends_search(&self, login: &Login) -> bool {
        let state = self.state();
        let is_current = login.index == state.current;
        let is_paused = state.memory.is_search_paused() && login.contact() != Contact::Silent;
        login.contact() == Contact::Leader || is_current && (state.chosen.is_some() || is_paused)
    }

    fn choose(&self, login: &Login) {
        let mut state = self.state();
        state.first = login.index;
        state.current = login.index;
        state.chosen = Some(Instant::now());
        state.memory.note_choice(self.targets[login.index].as_str(), login.contact() == Contact::Leader);
    }

    /// Makes the next request choose its host again. Called when an answer suggests that the host has lost its leader.
    pub(crate) fn doubt(&self) {
        let mut state = self.state();
        if self.targets.len() > 1 && state.chosen.is_some_and(|chosen| chosen.elapsed() >= GREETING_HOLDS) {
            state.chosen = None;
            state.idle.clear();
        }
    }

    fn take_idle(&self) -> Option<(UnixStream, Login)> {
        loop {
            let (mut stream, login) = self.state().idle.pop()?;
            // A node that has reloaded has closed it. A change that was written there would have an unknown outcome.
            let is_open = stream.read(&mut [0]).is_err_and(|error| error.kind() == ErrorKind::WouldBlock);
            if is_open && let Ok(stream) = UnixStream::from_std(stream) {
                return Some((stream, login));
            }
        }
    }

    /// Keeps a connection whose answer was read in full.
    pub(crate) fn keep(&self, stream: UnixStream, login: Login) {
        let mut state = self.state();
        if state.idle.len() < IDLE_MAX
            && login.index == state.current
            && let Ok(stream) = stream.into_std()
        {
            state.idle.push((stream, login));
        }
    }

    /// Closes the idle connections to a target. If it was to be tried first, the following target takes its place.
    fn pass_over(&self, index: usize) {
        let mut state = self.state();
        state.idle.retain(|(_, login)| login.index != index);
        if state.first == index {
            state.first = (index + 1) % self.targets.len();
        }
    }

    /// Passes over a target that does not answer, and records why.
    pub(crate) fn skip(&self, index: usize, why: &str) {
        self.pass_over(index);
        let mut state = self.state();
        state.skipped.retain(|(other, _)| *other != index);
        state.skipped.push((index, why.to_owned()));
    }

    /// Whether to send a failed request to the next host. That is safe if this host has refused it because it is no
    /// control node, or is not promoted yet. `asked` collects the hosts that have refused this request in that way.
    pub(crate) fn passes_on(&self, failure: &Failure, asked: &mut Vec<usize>) -> bool {
        let current = self.state().current;
        let needs_control = matches!(&*failure.code, "NOT_CONTROL" | "NOT_CERTIFIED");
        if !needs_control || self.targets.len() == 1 || asked.contains(&current) {
            return false;
        }
        asked.push(current);
        self.pass_over(current);
        true
    }
}

/// The user and the host of this command, in the letters that a header allows.
pub(crate) fn user() -> String {
    let host = fs::read_to_string("/proc/sys/kernel/hostname").map(|host| format!("@{}", host.trim()));
    let both = login_name() + &host.unwrap_or_default();
    both.replace(|letter: char| !letter.is_ascii_graphic(), "?")
}

/// The person who runs this command, also behind sudo.
#[doc(hidden)]
pub fn login_name() -> String {
    let user = ["SUDO_USER", "USER", "LOGNAME"]
        .into_iter()
        .find_map(|name| env::var(name).ok().filter(|user| !user.is_empty()));
    user.unwrap_or_else(|| format!("uid-{}", rustix::process::getuid().as_raw()))
}

/// Our end of a connection to a child, and the child's.
fn pair() -> io::Result<(UnixStream, OwnedFd)> {
    let (ours, theirs) = StdStream::pair()?;
    ours.set_nonblocking(true)?;
    Ok((UnixStream::from_std(ours)?, theirs.into()))
}

/// Returns our ends of the child's input and output, and of its errors. Dropping the command closes our copies of the
/// child's ends, or we would never see it end.
fn start(mut command: Command) -> io::Result<(UnixStream, UnixStream, Child)> {
    let (stream, theirs) = pair()?;
    let (errors, stderr) = pair()?;
    Ok((stream, errors, command.stdin(theirs.try_clone()?).stdout(theirs).stderr(stderr).spawn()?))
}

/// Logs in, and once more with a password if the host's sudo wants one.
async fn dial(target: &Target, words: &[&str], index: usize) -> Result<(UnixStream, Login), Failure> {
    let launch = sudo::launch(target, words);
    match log_in(target, &launch, index).await? {
        Attempt::Greeted(stream, login) => return Ok((stream, login)),
        Attempt::SudoFailed(failure) => {
            if launch.has_password() || !sudo::unlock_node(target)? {
                return Err(failure);
            }
        }
    }
    let launch = sudo::launch(target, words);
    match log_in(target, &launch, index).await? {
        Attempt::Greeted(stream, login) => Ok((stream, login)),
        Attempt::SudoFailed(failure) => Err(failure),
    }
}

/// A login that has succeeded, or may with a password.
enum Attempt {
    Greeted(UnixStream, Login),
    SudoFailed(Failure),
}

async fn log_in(target: &Target, launch: &sudo::Launch, index: usize) -> Result<Attempt, Failure> {
    let command = target.command(&launch.words)?;
    let (mut stream, mut errors, child) = start(command).map_err(|error| target.not_started(&error))?;
    let mut login = Login { index, greeting: Value::Null, child: Some(child) };
    // If ssh has ended already, its errors say why.
    let _ = stream.write_all(&launch.first_input).await;
    let mut stderr = Vec::new();
    let may_be_slow = io::stderr().is_terminal() || target.has_jump_host();
    let patience = if may_be_slow { ASKED_LOGIN_TIMEOUT } else { LOGIN_TIMEOUT };
    let greeted = {
        let greeted = timeout(patience, greeting(&mut stream));
        tokio::pin!(greeted);
        tokio::select! {
            biased;
            greeted = &mut greeted => greeted,
            () = keep_end(&mut errors, &mut stderr) => greeted.await,
        }
    };
    let check = format!("See what this prints: ssh -n {} postroad connect", shell_word(target.as_str()));
    match greeted {
        Ok(Some(Ok(greeting))) => {
            login.greeting = greeting;
            Ok(Attempt::Greeted(stream, login))
        }
        Ok(Some(Err(failure))) => Err(on_host(target, failure)),
        Ok(None) => {
            let status = timeout(EXIT_TIMEOUT, exit(&mut login)).await.ok().flatten();
            let _ = timeout(EXIT_TIMEOUT, keep_end(&mut errors, &mut stderr)).await;
            if let Some(lost) = status.and_then(|status| target.lost(status, &stderr)) {
                return Err(lost);
            }
            let message = format!("postroad connect failed on {target}: {}", last_words(&stderr));
            let failure = Failure::unreachable(message).hint(match status.and_then(|status| status.code()) {
                Some(NOT_FOUND | UNKNOWN_WORDS) => "Install this release of postroad there, on the login's PATH",
                _ => &check,
            });
            if sudo::has_failed(&stderr) { Ok(Attempt::SudoFailed(failure)) } else { Err(failure) }
        }
        Err(_) => {
            let seconds = patience.as_secs();
            let why = last_words(&stderr);
            Err(Failure::unreachable(format!("{target} did not answer within {seconds} s: {why}")).hint(check))
        }
    }
}

/// What the greeting says, if one comes. The node sends nothing before a request, so no byte of it is read here.
async fn greeting(stream: &mut UnixStream) -> Option<Result<Value, Failure>> {
    let mut lines = BufReader::new(stream.take(NOISE_BYTES_MAX)).split(b'\n');
    loop {
        if let Some(rest) = lines.next_segment().await.ok()??.strip_prefix(GREETING.as_bytes()) {
            return Some(envelope::parse(200, rest).map(|output| output.data));
        }
    }
}

/// A failure of `postroad connect`, which speaks of its own host.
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

/// Reads a stream to its end, and keeps the last bytes.
async fn keep_end(stream: &mut UnixStream, kept: &mut Vec<u8>) {
    while let Ok(1..) = stream.read_buf(kept).await {
        kept.drain(..kept.len().saturating_sub(STDERR_BYTES_MAX));
    }
}
