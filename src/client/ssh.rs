//! Runs commands on other hosts with the system's `ssh`, so that the user's configuration, agent and host keys apply.

mod shared;
pub mod sudo;
pub(crate) mod terminal;

use std::{
    env, fmt,
    io::{self, Write as _},
    process::{Command, ExitStatus, Output, Stdio},
    str::FromStr,
    sync::{Arc, OnceLock},
    thread,
    time::{Duration, Instant},
};

use postroad_api::Failure;
use postroad_cluster::printable::{printable, shell_word};

/// The target name for the local host.
const THIS_HOST: &str = "localhost";

/// The exit status that ssh uses for its own errors.
const SSH_FAILED: i32 = 255;

/// The message that ssh prints when a host's key does not match the known key.
const KEY_CHANGED: &str = "REMOTE HOST IDENTIFICATION HAS CHANGED";

/// The first words of each line of the warning that OpenSSH 10.1 and later print for every login to an older server.
const KEY_EXCHANGE_WARNING: [&str; 3] = [
    "** WARNING: connection is not using a post-quantum",
    "** This session may be vulnerable",
    "** The server may need to be upgraded",
];

/// The timeout for a short command, including the login. ssh may prompt for a passphrase, and sshd does not wait longer
/// than this either.
const CONFIG_QUERY_TIMEOUT: Duration = Duration::from_mins(2);

/// Disables the same features as `scp` does. A user's settings for interactive logins must not allocate a terminal or
/// run another command.
const NOT_A_LOGIN: [&str; 6] = [
    "-oRequestTTY=no",
    "-oRemoteCommand=none",
    "-oClearAllForwardings=yes",
    "-oPermitLocalCommand=no",
    "-oForwardAgent=no",
    "-oForwardX11=no",
];

/// Runs its arguments as root. It resolves the program first, because sudo's `PATH` may not include `/usr/local/bin`.
const AS_ROOT: &str = "PATH=$PATH:/usr/local/sbin:/usr/local/bin:/usr/sbin:/sbin; \
                       p=$(command -v \"$1\") || p=$1; shift; \
                       [ \"$(id -u)\" = 0 ] && exec \"$p\" \"$@\"; exec sudo -n -- \"$p\" \"$@\"";

/// Runs its arguments after decoding `\n` and `\\` in them. The `x` keeps the shell from trimming trailing newlines.
const DECODE_AND_RUN: &str = "for w do shift; w=$(printf %bx \"$w\"); set -- \"$@\" \"${w%x}\"; done; exec \"$@\"";

/// A host to run commands on: `user@host`, an alias of ssh's configuration, `ssh://user@host:port`, or `localhost`.
#[derive(Clone, Debug)]
pub struct Target {
    text: String,
    /// Cached and shared between clones, because computing it runs `ssh -G`.
    connection: Arc<OnceLock<shared::Connection>>,
}

impl FromStr for Target {
    type Err = Failure;

    fn from_str(text: &str) -> Result<Self, Failure> {
        let invalid = |why: &str| {
            Err(Failure::usage(format!("{text:?} is not a valid SSH target: {why}"))
                .hint("Use user@host, an alias from your SSH configuration, or ssh://user@host:port"))
        };
        let Parts { user, host, port } = Parts::parse(text);
        // Restrict the user and host, because ssh may insert them into a `ProxyCommand`, which runs in a shell.
        let is_word = |word: &str, more: &str| {
            !word.is_empty()
                && !word.starts_with('-')
                && word.chars().all(|ch| ch.is_ascii_alphanumeric() || more.contains(ch))
        };
        if user.is_some_and(|user| !is_word(user, "-_.@+")) {
            return invalid("invalid user name");
        }
        if !is_word(host, "-_.:%+") {
            return invalid("invalid host name");
        }
        if host.matches(':').count() == 1 {
            return invalid("a target with a port must start with ssh://");
        }
        if port.is_some_and(|port| !port.parse::<u16>().is_ok_and(|port| port > 0)) {
            return invalid("the port must be a number from 1 to 65535");
        }
        Ok(Self { text: text.to_owned(), connection: Arc::default() })
    }
}

/// The components of a target string.
struct Parts<'a> {
    user: Option<&'a str>,
    host: &'a str,
    port: Option<&'a str>,
}

impl<'a> Parts<'a> {
    fn parse(text: &'a str) -> Self {
        let url = text.strip_prefix("ssh://");
        let rest = url.map_or(text, |url| url.strip_suffix('/').unwrap_or(url));
        let (user, rest) = rest.rsplit_once('@').map_or((None, rest), |(user, rest)| (Some(user), rest));
        let (host, port) = match rest.rsplit_once(':') {
            Some((host, port)) if url.is_some() && (host.ends_with(']') || !host.contains(':')) => (host, Some(port)),
            _ => (rest, None),
        };
        Self { user, host: host.strip_prefix('[').and_then(|host| host.strip_suffix(']')).unwrap_or(host), port }
    }
}

impl PartialEq for Target {
    fn eq(&self, other: &Self) -> bool {
        self.text == other.text
    }
}

impl Eq for Target {}

impl fmt::Display for Target {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(&self.text)
    }
}

impl Target {
    /// The target as the user wrote it.
    pub fn as_str(&self) -> &str {
        &self.text
    }

    /// Whether commands run here, without ssh.
    pub fn is_this_host(&self) -> bool {
        self.text == THIS_HOST
    }

    /// The host or alias, without user and port.
    pub fn host(&self) -> &str {
        Parts::parse(&self.text).host
    }

    /// The name or address that ssh connects to for this target, according to its configuration.
    pub fn host_name(&self) -> Result<String, Failure> {
        if self.is_this_host() {
            return Ok(THIS_HOST.to_owned());
        }
        let settings = shared::settings(self)?;
        Ok(shared::setting(&settings, "hostname").unwrap_or(self.host()).to_owned())
    }

    /// Returns a target for another host, with the user and the port that ssh uses for this target.
    pub fn with_host(&self, host: &str) -> Result<Self, Failure> {
        let settings = shared::settings(self)?;
        let user = shared::setting(&settings, "user").map_or_default(|user| format!("{user}@"));
        let text = match shared::setting(&settings, "port").filter(|port| *port != "22") {
            Some(port) if host.contains(':') => format!("ssh://{user}[{host}]:{port}"),
            Some(port) => format!("ssh://{user}{host}:{port}"),
            None => format!("{user}{host}"),
        };
        text.parse()
    }

    /// The login user, according to ssh's configuration.
    fn user(&self) -> Result<String, Failure> {
        if self.is_this_host() {
            return Ok(env::var("USER").unwrap_or_else(|_| "USER".to_owned()));
        }
        Ok(self.connection()?.user.clone())
    }

    /// Whether ssh goes through a `ProxyJump` or a `ProxyCommand`.
    pub(crate) fn has_jump_host(&self) -> bool {
        !self.is_this_host() && self.connection().is_ok_and(|connection| connection.has_jump_host)
    }

    fn connection(&self) -> Result<&shared::Connection, Failure> {
        if let Some(connection) = self.connection.get() {
            return Ok(connection);
        }
        let found = shared::connection(self)?;
        Ok(self.connection.get_or_init(|| found))
    }

    /// Builds a command that runs `words` on the host as the login user, without shell expansion.
    pub fn command(&self, words: &[impl AsRef<str>]) -> Result<Command, Failure> {
        let words = words.iter().map(AsRef::as_ref);
        if self.is_this_host() {
            let mut command = Command::new("sh");
            command.args(["-c", "exec \"$@\"", "sh"]).args(words);
            // If this runs `postroad`, it must not follow the user's context to another host.
            command.env("POSTROAD_CONTEXT", THIS_HOST);
            return Ok(command);
        }
        let options = &self.connection()?.options;
        let mut command = Command::new("ssh");
        command.args(NOT_A_LOGIN).args(options).args(self.destination());
        command.arg(command_line(&words.collect::<Vec<_>>()));
        Ok(command)
    }

    /// Like [`Self::command`], but runs as root, using `sudo` unless the login user is root. If sudo needs a password,
    /// see [`sudo`].
    pub fn root_command(&self, words: &[impl AsRef<str>]) -> Result<Command, Failure> {
        let words: Vec<&str> = ["sh", "-c", AS_ROOT, "sh"].into_iter().chain(words.iter().map(AsRef::as_ref)).collect();
        self.command(&words)
    }

    /// Runs a short command as the login user. Its input and output must fit in a pipe buffer.
    pub fn consult(&self, words: &[&str], input: &[u8]) -> Result<Output, Failure> {
        let mut command = self.command(words)?;
        command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
        let mut child = command.spawn().map_err(|error| self.not_started(&error))?;
        if let Some(mut stdin) = child.stdin.take() {
            // If the command stops reading, its stderr explains why.
            let _ = stdin.write_all(input);
        }
        let began = Instant::now();
        while matches!(child.try_wait(), Ok(None)) {
            if began.elapsed() >= CONFIG_QUERY_TIMEOUT {
                let _ = child.kill();
                let _ = child.wait();
                let message = format!("{self} did not respond within {} s", CONFIG_QUERY_TIMEOUT.as_secs());
                let hint = format!("Check that this works: ssh {} true", shell_word(self.as_str()));
                return Err(Failure::unreachable(message).hint(hint));
            }
            thread::sleep(Duration::from_millis(10));
        }
        let output = child.wait_with_output().map_err(|error| self.not_started(&error))?;
        self.lost(output.status, &output.stderr).map_or(Ok(output), Err)
    }

    /// Whether the host's sshd responds with the host key that ssh knows for it. This never prompts, and bypasses the
    /// shared connection, which can outlive a dead host.
    #[doc(hidden)]
    pub fn answers(&self) -> Result<bool, Failure> {
        if self.is_this_host() {
            return Ok(true);
        }
        let mut command = Command::new("ssh");
        command.args(["-oControlPath=none", "-oBatchMode=yes", "-oLogLevel=ERROR"]);
        command.args(NOT_A_LOGIN).args(&self.connection()?.options);
        command.args(self.destination()).arg("true").stdin(Stdio::null());
        let output = command.output().map_err(|error| self.not_started(&error))?;
        let error_output = String::from_utf8_lossy(&output.stderr);
        Ok(output.status.code() != Some(SSH_FAILED) || may_have_reached_host(&self.host_name()?, &error_output))
    }

    /// Makes the next command log in again. Commands that are using the shared connection continue.
    pub(crate) fn retire_shared_connection(&self) -> Result<(), Failure> {
        let mut command = Command::new("ssh");
        command.args(["-O", "stop"]).args(&self.connection()?.options).args(self.destination());
        // The exit status does not matter, because ssh fails only if there is no shared connection.
        command.stdin(Stdio::null()).output().map(drop).map_err(|error| self.not_started(&error))
    }

    /// Returns an error if ssh failed to connect or lost the connection. Any other exit status belongs to the command.
    pub fn lost(&self, status: ExitStatus, stderr: &[u8]) -> Option<Failure> {
        (!self.is_this_host() && status.code() == Some(SSH_FAILED)).then(|| {
            let mut hint = format!("Check that this works: ssh {} true", shell_word(self.as_str()));
            if String::from_utf8_lossy(stderr).contains(KEY_CHANGED) {
                hint.push_str(". If the server was reinstalled, ssh will show how to remove its old host key");
            }
            Failure::unreachable(format!("could not reach {self}: {}", last_words(stderr))).hint(hint)
        })
    }

    /// The error for a command that could not be spawned.
    pub fn not_started(&self, error: &io::Error) -> Failure {
        let failure = Failure::unreachable(format!("could not run ssh for {self}: {error}"));
        if error.kind() == io::ErrorKind::NotFound { failure.hint("Install the OpenSSH client") } else { failure }
    }

    /// The ssh arguments that precede the command. Avoids URLs, because older ssh versions cannot parse IPv6 addresses
    /// in them.
    fn destination(&self) -> Vec<String> {
        let Parts { user, host, port } = Parts::parse(&self.text);
        let options = [("-l", user), ("-p", port), ("--", Some(host))];
        options.into_iter().filter_map(|(flag, value)| Some([flag.to_owned(), value?.to_owned()])).flatten().collect()
    }
}

/// Builds the line that the login shell runs. It never contains a newline, because that ends a quoted string in csh,
/// which would then run the rest of a script itself.
fn command_line(words: &[&str]) -> String {
    if !words.iter().any(|word| word.contains('\n')) {
        return words.iter().copied().map(quoted).collect::<Vec<_>>().join(" ");
    }
    let mut line = format!("sh -c {} sh", quoted(DECODE_AND_RUN));
    for word in words {
        line.push(' ');
        line.push_str(&quoted(&word.replace('\\', "\\\\").replace('\n', "\\n")));
    }
    line
}

/// Quotes one word for the login shell. That may be fish or csh, which interpret `\` and `!` even inside quotes.
fn quoted(word: &str) -> String {
    if !word.is_empty() && word.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_./:,@+".contains(&byte)) {
        return word.to_owned();
    }
    let mut quoted = String::from("'");
    for ch in word.chars() {
        if matches!(ch, '\'' | '\\' | '!') {
            quoted.extend(['\'', '\\', ch, '\'']);
        } else {
            quoted.push(ch);
        }
    }
    quoted + "'"
}

/// Whether a failed login with this error output may have reached the host's own sshd.
fn may_have_reached_host(host: &str, error_output: &str) -> bool {
    // Another machine has the address.
    if error_output.contains(KEY_CHANGED) {
        return false;
    }
    // Match on the host, because a jump host can also deny the login, which tells us nothing about this host.
    let refusal = format!("@{host}: Permission denied");
    [&refusal, "Too many authentication failures", "Host key verification failed"]
        .iter()
        .any(|sign| error_output.contains(sign))
}

/// The last lines of a program's stderr, which usually contain the reason, formatted for use inside a message.
pub fn last_words(stderr: &[u8]) -> String {
    let text = String::from_utf8_lossy(stderr);
    let is_relevant =
        |line: &&str| !line.is_empty() && !KEY_EXCHANGE_WARNING.iter().any(|start| line.starts_with(start));
    let lines: Vec<&str> = text.lines().map(|line| line.trim().trim_end_matches('.')).filter(is_relevant).collect();
    match &lines[lines.len().saturating_sub(2)..] {
        [] => "no error message".to_owned(),
        last => printable(&last.join("; ")).into_owned(),
    }
}

/// Like [`last_words`], for a login that did not run the command. A forced command usually explains itself on stdout,
/// such as the one that a cloud image uses to reject root.
#[doc(hidden)]
pub fn login_message(stdout: &[u8], stderr: &[u8]) -> String {
    // If sudo failed, the command was started, and stdout has only the output of login scripts.
    if stdout.trim_ascii().is_empty() || sudo::has_failed(stderr) {
        last_words(stderr)
    } else if stderr.trim_ascii().is_empty() {
        last_words(stdout)
    } else {
        format!("{}; {}", last_words(stdout), last_words(stderr))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn login_message_includes_the_output_of_a_forced_command() {
        for (stdout, stderr, expected) in [
            ("Please login as the user \"ubuntu\".\n\n", "", "Please login as the user \"ubuntu\""),
            ("Use admin\n", "Warning: Permanently added\n", "Use admin; Warning: Permanently added"),
            ("Welcome\n", "sudo: a password is required\n", "sudo: a password is required"),
            ("\n", "", "no error message"),
        ] {
            assert_eq!(login_message(stdout.as_bytes(), stderr.as_bytes()), expected);
        }
    }

    #[test]
    fn key_exchange_warning_is_not_reported_as_the_cause() {
        let stderr = "** WARNING: connection is not using a post-quantum key exchange algorithm.\r\n\
                      ** This session may be vulnerable to \"store now, decrypt later\" attacks.\r\n\
                      ** The server may need to be upgraded. See https://openssh.com/pq.html\r\n\
                      root@fra-1: Permission denied (publickey).\r\n";
        assert_eq!(last_words(stderr.as_bytes()), "root@fra-1: Permission denied (publickey)");
    }

    #[test]
    fn failed_login_proves_host_is_up_only_if_that_host_responded() {
        let changed = "@ WARNING: REMOTE HOST IDENTIFICATION HAS CHANGED! @\nHost key verification failed.";
        for (error_output, expected) in [
            ("root@fra-1: Permission denied (publickey).", true),
            ("Received disconnect from 192.0.2.1 port 22:2: Too many authentication failures", true),
            ("Host key verification failed.", true),
            (changed, false),
            ("root@jump: Permission denied (publickey).", false),
            ("ssh: connect to host fra-1 port 22: Connection timed out", false),
        ] {
            assert_eq!(may_have_reached_host("fra-1", error_output), expected, "{error_output}");
        }
    }

    #[test]
    fn lost_connection_hint_quotes_the_address() {
        let target: Target = "ssh://[2001:db8::1]".parse().unwrap();
        let status = std::os::unix::process::ExitStatusExt::from_raw(SSH_FAILED << 8);
        let failure = target.lost(status, b"").unwrap();
        assert_eq!(failure.hint.as_deref(), Some("Check that this works: ssh 'ssh://[2001:db8::1]' true"));
    }

    #[test]
    fn target_cannot_inject_options_or_shell_code() {
        for (text, expected) in [
            ("ams-1", "-- ams-1"),
            ("root@ams-1.example.org", "-l root -- ams-1.example.org"),
            ("ann@corp@ams-1", "-l ann@corp -- ams-1"),
            ("root@2001:db8::1", "-l root -- 2001:db8::1"),
            ("ssh://localhost", "-- localhost"),
            ("ssh://root@ams-1:2222/", "-l root -p 2222 -- ams-1"),
            ("ssh://root@[2001:db8::1]:2222", "-l root -p 2222 -- 2001:db8::1"),
            ("ssh://[2001:db8::1]", "-- 2001:db8::1"),
        ] {
            let target: Target = text.parse().unwrap();
            assert_eq!((target.destination().join(" ").as_str(), target.is_this_host()), (expected, false), "{text}");
        }
        for text in [
            "",
            "-oX=y",
            "a@-b",
            "-a@b",
            "ssh://-a",
            "@a",
            "a@",
            "a b",
            "a;b",
            "$(a)@b",
            "a:22",
            "ssh://a:0",
            "a,b",
            "a\n",
        ] {
            assert!(text.parse::<Target>().is_err(), "{text:?}");
        }
    }

    #[test]
    fn words_round_trip_through_any_login_shell() {
        let single_line = ["", "a b", "it's", "$(echo x)", "`echo x`", "~", "*", "a=b", "\\'", "!1", "#", "東京", "-x"];
        let multi_line = ["a\nb", "\n\n", "a\\\nb\n", "\\n\\c\\0101%s\n", "if [ $a ]; then\n# it's!\nfi\n"];
        let mut cases = vec![single_line.to_vec()];
        cases.extend(multi_line.map(|word| [&[word], single_line.as_slice()].concat()));
        for case in cases {
            let line = command_line(&[&["printf", "<%s>"], case.as_slice()].concat());
            assert!(!line.contains('\n'), "{line}");
            for shell in ["sh", "bash", "zsh", "fish", "tcsh"] {
                let output = match Command::new(shell).args(["-c", &line]).output() {
                    Err(error) if error.kind() == io::ErrorKind::NotFound && shell != "sh" => continue,
                    output => output.unwrap(),
                };
                assert_eq!(String::from_utf8_lossy(&output.stdout), format!("<{}>", case.join("><")), "{shell}");
            }
        }
    }
}
