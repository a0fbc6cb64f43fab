//! Handles hosts where sudo requires a password. The password is read from the terminal and only kept in memory.
//!
//! A command first runs with `sudo -n`. If that [fails](has_failed), [`unlock`] gets the password, and the command runs
//! again as specified by [`launch`]. sudo receives the password as the first line of stdin.

use std::{
    collections::BTreeMap,
    sync::{Mutex, MutexGuard, PoisonError},
};

use postroad_api::Failure;

use super::{Target, last_words, terminal};

/// The number of password attempts, matching sudo's default.
const TRIES: usize = 3;

/// Prints [`RAN`], and makes sudo explain in English why it would not run a command.
const PROBE: &str = "echo postroad-probe; LC_ALL=C sudo -n -- sh -c :";

/// A marker that is missing from the output if the ssh key has a forced command.
const RAN: &str = "postroad-probe";

/// Succeeds if stdin is the correct password. Stdin ends after it, so sudo makes only one attempt.
const CHECK: &str = "LC_ALL=C sudo -k -S -p '' -- sh -c :";

/// Runs its arguments as root after sudo reads the password. The inner shell discards stdin up to [`SEPARATOR`], so the
/// program never sees the password, even if sudo no longer asks for it. The error message starts with `sudo` for
/// [`has_failed`].
const WITH_PASSWORD: &str = "PATH=$PATH:/usr/local/sbin:/usr/local/bin:/usr/sbin:/sbin; \
                             p=$(command -v \"$1\") || p=$1; shift; exec sudo -k -S -p '' -- sh -c \
                             'while read -r line; do [ \"$line\" = postroad-input ] && exec \"$@\"; done; \
                             echo \"sudo consumed the input of the command, as old versions of sudo-rs do\" >&2; \
                             exit 1' \
                             sh \"$p\" \"$@\"";

/// Separates the password from the program's own input.
const SEPARATOR: &[u8] = b"\npostroad-input\n";

/// Process-wide, because a command parses its targets in many places but must only prompt once.
static PASSWORDS: Mutex<Passwords> = Mutex::new(Passwords { of_targets: BTreeMap::new(), of_users: BTreeMap::new() });

struct Passwords {
    /// The password that sudo accepted on each target, or the reason why there is none.
    of_targets: BTreeMap<String, Result<Vec<u8>, String>>,
    /// The last password entered for each user, or `None` if the operator gave up.
    of_users: BTreeMap<String, Option<Vec<u8>>>,
}

/// The result of trying a password with sudo.
enum Verdict {
    Accepted,
    Wrong,
    /// A different password would not help. Contains sudo's error message.
    Denied(String),
}

/// How to run a command on a host. It does not implement `Debug`, because it may contain a password.
pub struct Launch {
    /// The words for [`Target::command`].
    pub words: Vec<String>,
    /// The bytes to send before the command's own input. This is one line typed on a terminal, so it fits in any pipe.
    pub first_input: Vec<u8>,
}

impl Launch {
    /// Whether the command runs through sudo with a password.
    pub fn has_password(&self) -> bool {
        !self.first_input.is_empty()
    }

    fn with_password(words: &[&str], password: &[u8]) -> Self {
        let mut all = vec!["sh", "-c", WITH_PASSWORD, "sh"];
        all.extend_from_slice(words);
        Self { words: all.into_iter().map(str::to_owned).collect(), first_input: [password, SEPARATOR].concat() }
    }
}

fn passwords() -> MutexGuard<'static, Passwords> {
    PASSWORDS.lock().unwrap_or_else(PoisonError::into_inner)
}

/// The password that sudo accepted on each target, to pass on to a child process.
#[doc(hidden)]
pub fn accepted_passwords() -> BTreeMap<String, Vec<u8>> {
    let mut accepted = BTreeMap::new();
    for (target, found) in &passwords().of_targets {
        if let Ok(password) = found {
            accepted.insert(target.clone(), password.clone());
        }
    }
    accepted
}

/// Imports the parent process's [`accepted_passwords`].
#[doc(hidden)]
pub fn inherit_passwords(accepted: BTreeMap<String, Vec<u8>>) {
    passwords().of_targets.extend(accepted.into_iter().map(|(target, password)| (target, Ok(password))));
}

/// Wraps `words` to run as root if the target was unlocked, and otherwise leaves them unchanged.
pub fn launch(target: &Target, words: &[&str]) -> Launch {
    let passwords = passwords();
    match passwords.of_targets.get(target.as_str()) {
        Some(Ok(password)) => Launch::with_password(words, password),
        _ => Launch { words: words.iter().copied().map(str::to_owned).collect(), first_input: Vec::new() },
    }
}

/// Whether the last line of a failed command's stderr is from sudo. Only checks the prefix, as the rest is localized.
pub fn has_failed(stderr: &[u8]) -> bool {
    String::from_utf8_lossy(stderr).trim_end().lines().last().is_some_and(|line| line.starts_with("sudo"))
}

/// Advice on configuring sudo so that later commands need no password on this target.
pub fn advice(target: &Target) -> String {
    let user = target.user().unwrap_or_else(|_| "USER".to_owned());
    // The last matching rule wins, and sudo reads the files in alphabetical order.
    format!(
        "add \"{user} ALL=(root) NOPASSWD: /usr/local/bin/postroad, /usr/bin/postroad\" to /etc/sudoers.d/zz-postroad"
    )
}

/// Calls [`unlock`] for a command that needs to reach the host's node.
pub fn unlock_node(target: &Target) -> Result<bool, Failure> {
    unlock(target, |message| {
        let advice = advice(target);
        Failure::unreachable(message).hint(format!(
            "Enter the password on a terminal, or log in as root. To avoid the prompt, {advice} on the host"
        ))
    })
}

/// Gets the sudo password for this target. Returns false if sudo does not need a password, which means that it failed
/// for another reason. If no password is available, `refuse` turns the reason into an error.
pub fn unlock(target: &Target, refuse: impl Fn(String) -> Failure) -> Result<bool, Failure> {
    // Hold the lock while prompting, so that other hosts wait for the same password.
    let mut passwords = passwords();
    if !passwords.of_targets.contains_key(target.as_str()) {
        let probe = target.consult(&["sh", "-c", PROBE], &[])?;
        if !wants_password(&probe.stderr) {
            return Ok(false);
        }
        let found = if !String::from_utf8_lossy(&probe.stdout).contains(RAN) {
            Err(format!("sudo requires a password on {target}, but this key's forced command cannot accept one"))
        } else if terminal::open().is_none() {
            Err(format!("sudo requires a password on {target}, but there is no terminal to prompt on"))
        } else {
            passwords.find(target, &target.user()?, terminal::read_hidden, |password| check(target, password))?
        };
        passwords.of_targets.insert(target.as_str().to_owned(), found);
    }
    match passwords.of_targets.get(target.as_str()) {
        Some(Err(why)) => Err(refuse(why.clone())),
        _ => Ok(true),
    }
}

impl Passwords {
    /// Tries the password entered for the same user on another host, and then prompts. The inner error explains why no
    /// password works. The outer error means that the connection to the host was lost.
    fn find(
        &mut self,
        target: &Target,
        user: &str,
        mut ask: impl FnMut(&str) -> Option<Vec<u8>>,
        check: impl Fn(&[u8]) -> Result<Verdict, Failure>,
    ) -> Result<Result<Vec<u8>, String>, Failure> {
        let none_accepted = format!("sudo requires a password on {target}, but no correct password was entered");
        let mut earlier = match self.of_users.get(user) {
            Some(None) => return Ok(Err(none_accepted)),
            Some(Some(password)) => Some(password.clone()),
            None => None,
        };
        let question = format!("sudo password for {user} on {}: ", target.host());
        let mut asked = 0;
        while asked < TRIES {
            let password = if let Some(password) = earlier.take() {
                password
            } else {
                let verdict = if asked == 0 { "" } else { "Incorrect password.\n" };
                asked += 1;
                let Some(typed) = ask(&format!("{verdict}{question}")) else { break };
                typed
            };
            let found = match check(&password)? {
                Verdict::Wrong => continue,
                Verdict::Accepted => Ok(password.clone()),
                Verdict::Denied(why) => Err(format!("{target} cannot run commands as root: {why}")),
            };
            self.of_users.insert(user.to_owned(), Some(password));
            return Ok(found);
        }
        self.of_users.insert(user.to_owned(), None);
        Ok(Err(none_accepted))
    }
}

/// The first message comes from sudo, and the second from sudo-rs.
fn wants_password(stderr: &[u8]) -> bool {
    let text = String::from_utf8_lossy(stderr);
    text.contains("a password is required") || text.contains("interactive authentication is required")
}

fn check(target: &Target, password: &[u8]) -> Result<Verdict, Failure> {
    let mut line = password.to_vec();
    line.push(b'\n');
    let checked = target.consult(&["sh", "-c", CHECK], &line)?;
    if checked.status.success() {
        return Ok(Verdict::Accepted);
    }
    let stderr = String::from_utf8_lossy(&checked.stderr);
    if stderr.contains("incorrect") || stderr.contains("try again") {
        return Ok(Verdict::Wrong);
    }
    Ok(Verdict::Denied(last_words(&checked.stderr)))
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    #[test]
    fn prompts_for_password_once_and_reuses_it_only_for_the_same_user() {
        // Each host is written as user:password. Entering an empty password aborts.
        for (hosts, typed, expected) in [
            ("ann:a ann:a ann:a", &["a"][..], "yes yes yes"),
            ("ann:a ann:a", &["x", "a"], "yes yes"),
            ("ann:a ann:b ann:b", &["a", "b"], "yes yes yes"),
            ("ann:a bob:a", &["a", "a"], "yes yes"),
            ("ann:a ann:a", &["x", "y", "z"], "no no"),
            ("ann:a ann:a", &[""], "no no"),
            ("ann:denied ann:a", &["a"], "no yes"),
        ] {
            let mut passwords = Passwords { of_targets: BTreeMap::new(), of_users: BTreeMap::new() };
            let target: Target = "ams-1".parse().unwrap();
            let mut answers = typed.iter();
            let mut outcomes = Vec::new();
            for host in hosts.split(' ') {
                let (user, right) = host.split_once(':').unwrap();
                let ask = |_: &str| {
                    let answer = answers.next().expect("too many password prompts");
                    (!answer.is_empty()).then(|| answer.as_bytes().to_vec())
                };
                let check = |password: &[u8]| match right {
                    "denied" => Ok(Verdict::Denied("it is not in the sudoers file".to_owned())),
                    _ if password == right.as_bytes() => Ok(Verdict::Accepted),
                    _ => Ok(Verdict::Wrong),
                };
                let found = passwords.find(&target, user, ask, check).unwrap();
                outcomes.push(if found.is_ok() { "yes" } else { "no" });
            }
            assert_eq!(outcomes.join(" "), expected, "{hosts}");
            assert_eq!(answers.next(), None, "{hosts}");
        }
    }

    #[test]
    fn a_program_gets_its_own_input_whether_or_not_sudo_reads_the_password() {
        let directory = tempfile::tempdir().unwrap();
        let launch = Launch::with_password(&["cat"], b"it's \\ $HOME");
        assert!(!launch.words.concat().contains("$HOME"));
        let input = directory.path().join("input");
        fs::write(&input, [launch.first_input.as_slice(), b"first\nsecond".as_slice()].concat()).unwrap();
        for reads in ["read -r password", ":"] {
            let sudo = format!("sudo() {{ {reads}; shift 5; \"$@\"; }}");
            let script = format!("{sudo}; {}", launch.words[2].replace("exec sudo", "sudo"));
            let mut shell = std::process::Command::new("sh");
            shell.args(["-c", script.as_str()]).args(&launch.words[3..]).stdin(fs::File::open(&input).unwrap());
            assert_eq!(String::from_utf8_lossy(&shell.output().unwrap().stdout), "first\nsecond");
        }
    }

    #[test]
    fn sudo_that_consumes_all_input_is_reported() {
        let launch = Launch::with_password(&["true"], b"secret");
        let script = format!("sudo() {{ shift 5; \"$@\"; }}; {}", launch.words[2].replace("exec sudo", "sudo"));
        // `output` gives the shell an empty stdin.
        let output = std::process::Command::new("sh").args(["-c", &script]).args(&launch.words[3..]).output().unwrap();
        assert!(!output.status.success() && has_failed(&output.stderr), "{output:?}");
    }
}
