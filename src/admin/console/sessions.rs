//! The session keys that `console --web` creates on a node's own host. Each gives a browser operator access for a
//! limited time.
//!
//! Sessions are stored in a file, so that they survive a reload. Anyone who can write that file can also access the API
//! socket.

use std::{
    fs,
    io::{self, Read as _},
    os::unix::fs::PermissionsExt as _,
    path::{Path, PathBuf},
    time::Duration,
};

use postroad_cluster::id::Name;
use postroad_core::{
    recording::RecordingFile,
    time::{Entropy as _, WallTime},
};
use postroad_host::{output::errors::Failure, system::entropy::SystemEntropy};

use super::locked_file::LockedFile;

/// One working day, so that a key left in a forgotten terminal is useless the next morning.
pub const LIFETIME: Duration = Duration::from_hours(12);

/// The maximum number of sessions. Beyond that, a new session evicts the oldest.
const SESSIONS_MAX: usize = 64;

/// Enough for the maximum number of sessions.
const FILE_BYTES_MAX: u64 = 16 << 10;

/// Generates a random token or key.
pub(super) fn new_secret() -> String {
    let mut bytes = [0; 24];
    SystemEntropy.fill(&mut bytes);
    RecordingFile::to_hex(&bytes)
}

/// The stored hash of a token or key. 192 random bits need no salt.
pub(super) fn hash(secret: &str) -> String {
    RecordingFile::to_hex(&postroad_trust::sha256(&[b"postroad console token", secret.as_bytes()]))
}

struct Session {
    user: Name,
    expires: WallTime,
    hash: String,
}

impl Session {
    fn parse(line: &str) -> Option<Self> {
        let mut words = line.split(' ');
        let user = words.next()?.parse().ok()?;
        let expires = WallTime(words.next()?.parse().ok()?);
        Some(Self { user, expires, hash: words.next()?.to_owned() })
    }

    fn line(&self) -> String {
        format!("{} {} {}\n", self.user, self.expires.0, self.hash)
    }
}

#[derive(Clone, Debug)]
pub struct Sessions(PathBuf);

impl Sessions {
    /// The sessions of the node with this data directory.
    pub fn within(data: &Path) -> Self {
        Self(data.join("console.sessions"))
    }

    /// Creates a key for this user and stores its hash.
    ///
    /// # Errors
    ///
    /// Fails if the file cannot be written.
    pub fn begin(&self, user: &Name, now: WallTime) -> Result<String, Failure> {
        let key = new_secret();
        self.change(now, |sessions| {
            sessions.truncate(SESSIONS_MAX - 1);
            sessions.insert(0, Session { user: user.clone(), expires: now.after(LIFETIME), hash: hash(&key) });
        })?;
        Ok(key)
    }

    /// The user of each valid session.
    pub(super) fn users(&self, now: WallTime) -> Vec<Name> {
        self.valid(now).into_iter().map(|session| session.user).collect()
    }

    /// Revokes all keys of this user.
    pub(super) fn end(&self, user: &Name, now: WallTime) -> Result<(), Failure> {
        self.change(now, |sessions| sessions.retain(|session| session.user != *user))
    }

    /// The user that a key belongs to, if the key is still valid.
    pub(super) fn user_of(&self, key: &str, now: WallTime) -> Option<Name> {
        let hash = hash(key);
        self.valid(now).into_iter().find(|session| session.hash == hash).map(|session| session.user)
    }

    pub(super) fn end_all(&self) -> io::Result<()> {
        match fs::remove_file(&self.0) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
            removed => removed,
        }
    }

    /// The valid sessions, newest first. Empty if the file is unreadable or accessible to other users.
    fn valid(&self, now: WallTime) -> Vec<Session> {
        let read = || -> io::Result<String> {
            let file = fs::File::open(&self.0)?;
            let mut text = String::new();
            if file.metadata()?.permissions().mode().trailing_zeros() >= 6 {
                file.take(FILE_BYTES_MAX).read_to_string(&mut text)?;
            }
            Ok(text)
        };
        let text = read().unwrap_or_default();
        text.lines().filter_map(Session::parse).filter(|session| session.expires > now).collect()
    }

    /// Applies `edit` to the valid sessions, and stores the result.
    fn change(&self, now: WallTime, edit: impl FnOnce(&mut Vec<Session>)) -> Result<(), Failure> {
        let changed = LockedFile::open(&self.0).and_then(|file| {
            let mut sessions = self.valid(now);
            edit(&mut sessions);
            file.replace(&sessions.iter().map(Session::line).collect::<String>())
        });
        changed.map_err(|error| unwritable(&self.0, &error))
    }
}

pub(super) fn unwritable(path: &Path, error: &io::Error) -> Failure {
    Failure::failed("FILE_UNWRITABLE", format!("could not write {}: {error}", path.display()))
        .hint("Run the command as root, or as the user that runs the node")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn session_key_identifies_user_until_expired_or_revoked() {
        let directory = tempfile::tempdir().unwrap();
        let sessions = Sessions::within(directory.path());
        let ann: Name = "ann".parse().unwrap();
        let now = WallTime(1_000);
        let key = sessions.begin(&ann, now).unwrap();
        let later = sessions.begin(&"bob".parse().unwrap(), now.after(Duration::from_hours(1))).unwrap();
        assert!(!fs::read_to_string(&sessions.0).unwrap().contains(&key), "only the hash should be stored");
        assert_eq!(sessions.user_of(&key, now), Some(ann));
        assert_eq!(sessions.user_of("", now), None);
        assert_eq!(sessions.user_of(&key, now.after(LIFETIME)), None);
        assert!(sessions.user_of(&later, now.after(LIFETIME)).is_some());

        fs::set_permissions(&sessions.0, fs::Permissions::from_mode(0o660)).unwrap();
        assert_eq!(sessions.user_of(&key, now), None, "a group-writable file must not be trusted");
        fs::set_permissions(&sessions.0, fs::Permissions::from_mode(0o600)).unwrap();
        sessions.end_all().unwrap();
        assert_eq!(sessions.user_of(&key, now), None);
    }
}
