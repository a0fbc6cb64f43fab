//! Console actions, and the role-based tokens that authorize actions and remote access. Actions are disabled unless the
//! node's configuration enables them. Each action needs a reason. It is recorded in the cluster's audit log before it
//! runs, and in the node's own audit log afterward.

use std::{
    collections::BTreeSet,
    fs::{self, OpenOptions},
    io::{self, Read as _, Write as _},
    os::unix::fs::{OpenOptionsExt as _, PermissionsExt as _},
    path::{Path, PathBuf},
};

use postroad_api::endpoint;
use postroad_cluster::{id::Name, limits::REASON_BYTES_MAX};
use postroad_core::{time::WallTime, trace::TraceId};
use postroad_host::output::{errors::Failure, format::now, shell::quoted_path};
use serde::{Deserialize, Serialize};

use super::{
    locked_file::LockedFile,
    sessions::{Sessions, hash, new_secret, unwritable},
};
use crate::model::query::Query;

/// What a token allows.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, clap::ValueEnum)]
pub enum Role {
    /// Reading the pages.
    Read,
    /// Reading, and acting if the node is started with it.
    Act,
    /// All of that, and the logs and the operations on the pages, with no setting.
    Operate,
}

impl Role {
    /// The role's name in the token file.
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Read => "read",
            Self::Act => "act",
            Self::Operate => "operate",
        }
    }

    fn parse(word: &str) -> Option<Self> {
        [Self::Read, Self::Act, Self::Operate].into_iter().find(|role| role.as_str() == word)
    }
}

/// The holder of a valid token or session key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Identity {
    pub(super) name: Name,
    pub(super) role: Role,
}

/// What [`ActionFiles::revoke`] has revoked.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Revoked {
    /// The number of tokens. There are several only if lines were copied from other hosts.
    pub tokens: usize,
    /// The number of keys from `console --web`.
    pub keys: usize,
}

/// The error for a token that is invalid, or that does not have the role `needed`.
pub(super) fn wrong_token(needed: Role) -> Failure {
    let word = needed.as_str();
    Failure::refused("TOKEN_WRONG", format!("this is not a valid token with the role {word}"))
        .hint(format!("Create one on this host: postroad console --make-token NAME --role {word}"))
}

/// The maximum number of tokens per node. It comfortably allows one for each operator.
const TOKENS_MAX: usize = 256;

/// How much of the token file is read.
const TOKENS_BYTES_MAX: u64 = 64 << 10;

/// The allowed length of a reason. The upper bound is what the audit log accepts.
const REASON_BYTES: std::ops::RangeInclusive<usize> = 4..=REASON_BYTES_MAX;

/// How many audit entries the page shows.
const LINES: usize = 50;

/// How much of the end of the audit file is read to find those entries.
const AUDIT_BYTES_READ: u64 = 64 << 10;

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum OperatorAction {
    /// Take a relay out of service.
    Drain(String),
    /// Return it to service.
    Resume(String),
    /// Spread flows over the relays.
    Rebalance,
    /// Make another control node the leader.
    StepDown,
    /// Restart an actor.
    Restart {
        /// The node, or an empty string for the console's own node.
        node: String,
        /// The actor's path.
        path: String,
    },
    /// Permanently remove a remote relay (RP-49).
    Remove(String),
}

impl OperatorAction {
    fn from_form(form: &Query) -> Result<Self, Failure> {
        let what = form.get("what").trim().to_owned();
        let named = |action: &dyn Fn(String) -> Self| {
            let message = "the action requires a name";
            if what.is_empty() { Err(Failure::usage(message)) } else { Ok(action(what.clone())) }
        };
        match form.get("do") {
            "drain" => named(&Self::Drain),
            "resume" => named(&Self::Resume),
            "remove" => named(&Self::Remove),
            "rebalance" => Ok(Self::Rebalance),
            "step-down" => Ok(Self::StepDown),
            "restart" => named(&|path| Self::Restart { node: form.get("on").trim().to_owned(), path }),
            other => Err(Failure::usage(format!("the console has no action {other:?}"))
                .hint("The actions are drain, resume, remove, rebalance, step-down and restart")),
        }
    }

    /// Describes the action for the audit log.
    pub fn describe(&self) -> String {
        match self {
            Self::Drain(relay) => format!("drain relay {relay}"),
            Self::Resume(relay) => format!("resume relay {relay}"),
            Self::Remove(relay) => format!("remove relay {relay}"),
            Self::Rebalance => "rebalance the relays".to_owned(),
            Self::StepDown => "step down".to_owned(),
            Self::Restart { node, path } if node.is_empty() => format!("restart actor {path}"),
            Self::Restart { node, path } => format!("restart actor {path} of {node}"),
        }
    }

    /// The API path of the action.
    pub fn path(&self) -> String {
        match self {
            Self::Drain(relay) => endpoint::RELAY_DRAIN.pattern.path_with(relay),
            Self::Resume(relay) => endpoint::RELAY_RESUME.pattern.path_with(relay),
            Self::Remove(relay) => endpoint::RELAY_REMOVE.pattern.path_with(relay),
            Self::Rebalance => endpoint::REBALANCE.pattern.path_with(""),
            Self::StepDown => endpoint::CONTROL_STEP_DOWN.pattern.path_with(""),
            Self::Restart { node, path } => endpoint::RESTART.request(path).query("node", node).call.address(),
        }
    }

    /// The HTTP method of the action's API request.
    pub const fn method(&self) -> &'static str {
        if matches!(self, Self::Remove(_)) { "DELETE" } else { "POST" }
    }

    /// The body of the action's API request.
    pub const fn body(&self) -> &'static str {
        match self {
            Self::Rebalance => "{\"dry_run\":false}",
            _ => "",
        }
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ActionRequest {
    pub action: OperatorAction,
    /// The name of the token.
    pub by: Name,
    pub reason: String,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ConsoleAuditEntry {
    pub at: WallTime,
    /// The name of the token.
    pub by: String,
    pub action: String,
    pub reason: String,
    /// `done`, or the error code.
    pub outcome: String,
    /// The trace ID, if the action was started.
    #[serde(default)]
    pub trace: Option<TraceId>,
}

/// The paths of the console's token file and audit log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ActionFiles {
    /// The token file.
    pub tokens: PathBuf,
    pub audit: PathBuf,
}

fn unreadable(path: &Path, error: &io::Error) -> Failure {
    Failure::failed("TOKENS_UNREADABLE", format!("could not read {}: {error}", path.display()))
}

impl ActionFiles {
    /// The standard paths inside a data directory.
    pub fn within(data: &Path) -> Self {
        Self { tokens: data.join("console.tokens"), audit: data.join("console.audit") }
    }

    /// Parses the action that a form requests, and checks its token and reason.
    ///
    /// # Errors
    ///
    /// Returns `TOKEN_WRONG`, or a usage error if the form is incomplete.
    pub fn wanted(&self, form: &Query) -> Result<ActionRequest, Failure> {
        let by = self.authenticate(form.get("token"), Role::Act)?;
        let reason = form.get("reason").trim();
        if !REASON_BYTES.contains(&reason.len()) || reason.chars().any(char::is_control) {
            let min = REASON_BYTES.start();
            let max = REASON_BYTES.end();
            let message =
                format!("the reason is {} bytes long; it must be a single line of {min} to {max} bytes", reason.len());
            return Err(Failure::usage(message).hint("The reason is shown in the audit log"));
        }
        Ok(ActionRequest { action: OperatorAction::from_form(form)?, by, reason: reason.to_owned() })
    }

    pub(super) fn sessions(&self) -> Sessions {
        Sessions::within(self.tokens.parent().unwrap_or(Path::new("")))
    }

    /// Returns the token's name if the token has at least the role `min`. A session key is valid for every role.
    ///
    /// # Errors
    ///
    /// Returns `TOKEN_WRONG`, or an error if the token file cannot be read.
    pub fn authenticate(&self, token: &str, min: Role) -> Result<Name, Failure> {
        let identity = self.identify(token)?.filter(|identity| identity.role >= min);
        identity.map(|identity| identity.name).ok_or_else(|| wrong_token(min))
    }

    /// Returns the holder of a token or session key, or `None` if it is not valid.
    pub(super) fn identify(&self, secret: &str) -> Result<Option<Identity>, Failure> {
        if secret.is_empty() {
            return Ok(None);
        }
        if let Some(name) = self.sessions().user_of(secret, now()) {
            return Ok(Some(Identity { name, role: Role::Operate }));
        }
        let hash = hash(secret);
        let matching = self.read_tokens()?.into_iter().filter(|(.., known)| *known == hash);
        let identities = matching
            .filter_map(|(name, role, _)| Some(Identity { name: name.parse().ok()?, role: Role::parse(&role)? }));
        Ok(identities.max_by_key(|identity| identity.role))
    }

    /// The name, role and hash of every token.
    fn read_tokens(&self) -> Result<Vec<(String, String, String)>, Failure> {
        let mut text = String::new();
        match fs::File::open(&self.tokens) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
            Err(error) => return Err(unreadable(&self.tokens, &error)),
            Ok(file) => {
                let mode = file.metadata().map_err(|error| unreadable(&self.tokens, &error))?.permissions().mode();
                if mode & 0o077 != 0 {
                    let message = format!("other users can read {}, so its tokens are invalid", self.tokens.display());
                    return Err(Failure::refused("TOKENS_EXPOSED", message)
                        .hint(format!("Run: chmod 600 {}", quoted_path(&self.tokens))));
                }
                file.take(TOKENS_BYTES_MAX)
                    .read_to_string(&mut text)
                    .map_err(|error| unreadable(&self.tokens, &error))?;
            }
        }
        let token = |line: &str| {
            let mut words = line.split_whitespace().map(str::to_owned);
            Some((words.next()?, words.next()?, words.next()?))
        };
        Ok(text.lines().filter_map(token).take(TOKENS_MAX).collect())
    }

    /// Creates a token and stores its hash. The token itself cannot be retrieved later.
    ///
    /// # Errors
    ///
    /// Fails if a token with that name exists, or if the file cannot be written.
    pub fn make_token(&self, name: &Name, role: Role) -> Result<String, Failure> {
        let _lock = LockedFile::open(&self.tokens).map_err(|error| unwritable(&self.tokens, &error))?;
        let known = self.read_tokens()?;
        if known.iter().any(|(taken, ..)| taken == name.as_str()) {
            let message = format!("a token named {name} already exists in {}", self.tokens.display());
            return Err(Failure::refused("TOKEN_TAKEN", message).hint(format!(
                "Choose another name. If that token is no longer needed: postroad console --revoke-token {name}"
            )));
        }
        if known.len() >= TOKENS_MAX {
            return Err(Failure::refused("TOKENS_FULL", format!("the limit of {TOKENS_MAX} tokens has been reached")));
        }
        let token = new_secret();
        append(&self.tokens, &format!("{name} {} {}\n", role.as_str(), hash(&token)))?;
        Ok(token)
    }

    /// Revokes the token with this name, and the session keys of the user with this name.
    ///
    /// # Errors
    ///
    /// Returns `TOKEN_UNKNOWN` if there is neither, or an error if a file cannot be read or written.
    pub fn revoke(&self, name: &Name) -> Result<Revoked, Failure> {
        let holders: Vec<String> = self.read_tokens()?.into_iter().map(|(holder, ..)| holder).collect();
        let users = self.sessions().users(now());
        let tokens = holders.iter().filter(|holder| *holder == name.as_str()).count();
        let keys = users.iter().filter(|user| *user == name).count();
        if tokens + keys == 0 {
            let known: BTreeSet<&str> =
                holders.iter().map(String::as_str).chain(users.iter().map(Name::as_str)).collect();
            let hint = if known.is_empty() {
                "This host has no console tokens. Run the command on the host that created the token".to_owned()
            } else {
                format!("The names on this host are: {}", Vec::from_iter(known).join(", "))
            };
            return Err(
                Failure::not_found("TOKEN_UNKNOWN", format!("there is no console token named {name}")).hint(hint)
            );
        }
        if tokens > 0 {
            self.remove_token(name).map_err(|error| unwritable(&self.tokens, &error))?;
        }
        if keys > 0 {
            self.sessions().end(name, now())?;
        }
        Ok(Revoked { tokens, keys })
    }

    fn remove_token(&self, name: &Name) -> io::Result<()> {
        let file = LockedFile::open(&self.tokens)?;
        let text = fs::read_to_string(&self.tokens)?;
        let others = text.lines().filter(|line| line.split_whitespace().next() != Some(name.as_str()));
        file.replace(&others.flat_map(|line| [line, "\n"]).collect::<String>())
    }

    /// Appends an action and its result to the audit log.
    ///
    /// # Errors
    ///
    /// Fails if the audit log cannot be written.
    pub fn note(&self, line: &ConsoleAuditEntry) -> Result<(), Failure> {
        tracing::warn!(by = %line.by, what = %line.action, reason = %line.reason, outcome = %line.outcome, "console action");
        let text =
            serde_json::to_string(line).map_err(|error| Failure::failed("AUDIT_UNWRITABLE", error.to_string()))?;
        append(&self.audit, &format!("{text}\n"))
    }

    /// The latest audit entries, newest first.
    pub fn lines(&self) -> Vec<ConsoleAuditEntry> {
        let read = || {
            use io::{Seek as _, SeekFrom};
            let mut file = fs::File::open(&self.audit)?;
            let length = file.metadata()?.len();
            file.seek(SeekFrom::Start(length.saturating_sub(AUDIT_BYTES_READ)))?;
            let mut end = Vec::new();
            file.read_to_end(&mut end)?;
            io::Result::Ok(String::from_utf8_lossy(&end).into_owned())
        };
        // A missing file means that there were no actions yet. A partial first line is skipped.
        let text = read().unwrap_or_default();
        text.lines().rev().filter_map(|line| serde_json::from_str(line).ok()).take(LINES).collect()
    }
}

fn append(path: &Path, text: &str) -> Result<(), Failure> {
    let file = OpenOptions::new().create(true).append(true).mode(0o600).open(path);
    file.and_then(|mut file| file.write_all(text.as_bytes()).and_then(|()| file.sync_data()))
        .map_err(|error| Failure::failed("FILE_UNWRITABLE", format!("could not write {}: {error}", path.display())))
}

/// The CSRF check: whether a request comes from one of this console's pages. Browsers send the origin of a form, and
/// other sites cannot forge it.
pub fn is_same_site(origin: &str, host: &str, fetch_site: &str) -> bool {
    let from = origin.strip_prefix("http://").or_else(|| origin.strip_prefix("https://"));
    from.is_some_and(|from| !host.is_empty() && from == host) && (fetch_site.is_empty() || fetch_site == "same-origin")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn form(text: &str, token: &str) -> Query {
        Query::parse(text).with("token", token)
    }

    #[test]
    fn actions_need_a_token_with_the_role_and_a_reason() {
        let directory = tempfile::tempdir().unwrap();
        let actions = ActionFiles::within(directory.path());
        let good = "do=drain&what=fra&reason=new+disk";
        assert_eq!(actions.wanted(&form(good, "x")).unwrap_err().code, "TOKEN_WRONG");
        let token = actions.make_token(&"ann".parse().unwrap(), Role::Act).unwrap();
        assert!(!fs::read_to_string(&actions.tokens).unwrap().contains(&token), "only the hash should be stored");
        let wanted = actions.wanted(&form(good, &token)).unwrap();
        assert_eq!((wanted.action.path().as_str(), wanted.by.as_str()), ("/api/relays/fra/drain", "ann"));
        let on = actions.wanted(&form("do=restart&what=node%2Fself&on=par&reason=stuck", &token)).unwrap().action;
        assert_eq!(on.path(), "/api/restart/node/self?node=par");
        assert_eq!(on.describe(), "restart actor node/self of par");
        let even = actions.wanted(&form("do=rebalance&reason=uneven", &token)).unwrap().action;
        assert_eq!((even.path().as_str(), even.body()), ("/api/relays/rebalance", "{\"dry_run\":false}"));
        assert_eq!(actions.wanted(&form("do=drain&what=fra&reason=no", &token)).unwrap_err().code, "USAGE");
        assert_eq!(actions.wanted(&form("do=leave&what=fra&reason=because", &token)).unwrap_err().code, "USAGE");
        assert_eq!(actions.wanted(&form("do=drain&reason=because", &token)).unwrap_err().code, "USAGE");
        assert_eq!(actions.wanted(&form(good, "")).unwrap_err().code, "TOKEN_WRONG");
        assert_eq!(actions.make_token(&"ann".parse().unwrap(), Role::Act).unwrap_err().code, "TOKEN_TAKEN");
        let text = fs::read_to_string(&actions.tokens).unwrap().replace(" act ", " read ");
        fs::write(&actions.tokens, text).unwrap();
        assert_eq!(actions.wanted(&form(good, &token)).unwrap_err().code, "TOKEN_WRONG");
        assert_eq!(
            actions.authenticate(&token, Role::Read).unwrap().as_str(),
            "ann",
            "the token should still allow reads"
        );
        fs::set_permissions(&actions.tokens, fs::Permissions::from_mode(0o644)).unwrap();
        assert_eq!(actions.wanted(&form(good, &token)).unwrap_err().code, "TOKENS_EXPOSED");
    }

    #[test]
    fn revoking_a_name_ends_its_token_and_keys_and_no_others() {
        let directory = tempfile::tempdir().unwrap();
        let actions = ActionFiles::within(directory.path());
        let [ann, anna]: [Name; 2] = ["ann", "anna"].map(|name| name.parse().unwrap());
        assert_eq!(actions.revoke(&ann).unwrap_err().code, "TOKEN_UNKNOWN");
        assert_eq!(directory.path().read_dir().unwrap().count(), 0);
        let secrets = |name| [actions.make_token(name, Role::Read), actions.sessions().begin(name, now())];
        let revoked = secrets(&ann).map(Result::unwrap);
        let kept = secrets(&anna).map(Result::unwrap);
        assert_eq!(actions.revoke(&ann).unwrap(), Revoked { tokens: 1, keys: 1 });
        assert!(revoked.iter().all(|secret| actions.identify(secret).unwrap().is_none()));
        assert!(kept.iter().all(|secret| actions.identify(secret).unwrap().is_some()));
        assert_eq!(actions.revoke(&ann).unwrap_err().hint.unwrap(), "The names on this host are: anna");
        actions.make_token(&ann, Role::Read).unwrap();
        assert_eq!(actions.identify(&revoked[0]).unwrap(), None);
    }

    #[test]
    fn concurrent_commands_neither_restore_nor_lose_a_token() {
        let directory = tempfile::tempdir().unwrap();
        let actions = &ActionFiles::within(directory.path());
        let replace = |number: usize| {
            let name: Name = format!("user-{number}").parse().unwrap();
            let old = actions.make_token(&name, Role::Read).unwrap();
            actions.revoke(&name).unwrap();
            [old, actions.make_token(&name, Role::Read).unwrap()]
        };
        let tokens = std::thread::scope(|scope| {
            let threads: [_; 8] = std::array::from_fn(|number| scope.spawn(move || replace(number)));
            threads.map(|thread| thread.join().unwrap())
        });
        for pair in tokens {
            assert_eq!(pair.map(|token| actions.identify(&token).unwrap().is_some()), [false, true]);
        }
    }

    #[test]
    fn names_are_encoded_in_paths() {
        let action = |what: &str| {
            OperatorAction::from_form(&Query::default().with("do", "drain").with("what", what)).unwrap().path()
        };
        assert_eq!(action("fra?x=1"), "/api/relays/fra%3Fx%3D1/drain");
        assert_eq!(action("a b"), "/api/relays/a%20b/drain");
    }

    #[test]
    fn the_audit_is_read_newest_first() {
        let directory = tempfile::tempdir().unwrap();
        let actions = ActionFiles::within(directory.path());
        assert_eq!(actions.lines(), []);
        for at in 0..60 {
            let line = ConsoleAuditEntry {
                at: WallTime(at),
                by: "ann".into(),
                action: "step down".into(),
                reason: "a\nb".into(),
                outcome: "done".into(),
                trace: None,
            };
            actions.note(&line).unwrap();
        }
        let lines = actions.lines();
        assert_eq!((lines.len(), lines[0].at, lines[0].reason.as_str()), (50, WallTime(59), "a\nb"));
        assert_eq!(fs::metadata(&actions.audit).unwrap().permissions().mode() & 0o777, 0o600);
    }

    #[test]
    fn accepts_forms_only_from_same_origin() {
        assert!(is_same_site("http://127.0.0.1:9440", "127.0.0.1:9440", ""));
        assert!(is_same_site("http://127.0.0.1:9440", "127.0.0.1:9440", "same-origin"));
        for (origin, host, site) in [
            ("", "127.0.0.1:9440", ""),
            ("null", "127.0.0.1:9440", ""),
            ("http://evil.example", "127.0.0.1:9440", ""),
            ("http://127.0.0.1:8000", "127.0.0.1:9440", ""),
            ("http://127.0.0.1:9440", "127.0.0.1:9440", "cross-site"),
            ("http://", "", ""),
        ] {
            assert!(!is_same_site(origin, host, site), "{origin} {host} {site}");
        }
    }
}
