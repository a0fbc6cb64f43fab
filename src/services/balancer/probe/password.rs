//! Reads the monitoring account's password, so that a stalled disk blocks neither the runtime nor the probes.

use std::{
    sync::{Arc, Mutex},
    time::Duration,
};

use postroad_host::input::read_secret;
use postroad_runtime::locks::lock;
use tokio::{task::spawn_blocking, time::timeout};

use super::settings::Password;

/// How long a probe waits for the password file before it uses the result of the last read.
const READ_TIMEOUT: Duration = Duration::from_millis(100);

/// The password, or why its file cannot be read.
type ReadResult = Result<Option<String>, String>;

#[derive(Default)]
pub(super) struct PasswordReader {
    /// Held during a read, so that a stalled disk occupies only one thread.
    turn: Arc<tokio::sync::Mutex<()>>,
    last: Mutex<Option<ReadResult>>,
}

impl std::fmt::Debug for PasswordReader {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("PasswordReader").finish_non_exhaustive()
    }
}

impl PasswordReader {
    pub(super) async fn read(self: &Arc<Self>, password: &Password) -> ReadResult {
        let path = match password {
            Password::None => return Ok(None),
            Password::Text(text) => return Ok(Some(text.clone())),
            Password::File(path) => path.clone(),
        };
        let reader = Arc::clone(self);
        let reading = async move {
            let turn = Arc::clone(&reader.turn).lock_owned().await;
            let running = spawn_blocking(move || {
                let _turn = turn;
                let result = read_secret(&path).map(Some).map_err(|error| format!("{}: {error}", path.display()));
                *lock(&reader.last) = Some(result.clone());
                result
            });
            running.await.map_err(|error| error.to_string())?
        };
        let last = lock(&self.last).clone();
        match last {
            Some(last) => timeout(READ_TIMEOUT, reading).await.unwrap_or(last),
            None => reading.await,
        }
    }
}

#[cfg(test)]
mod tests {
    use std::fs;

    use rustix::fs::{CWD, Mode, OFlags, mkfifoat, open};

    use super::*;

    #[tokio::test]
    async fn stalled_file_does_not_block_and_the_last_password_is_used() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("password");
        let password = Password::File(path.clone());
        let reader = Arc::new(PasswordReader::default());
        fs::write(&path, "old\n").unwrap();
        assert_eq!(reader.read(&password).await, Ok(Some("old".to_owned())));

        // Reading a pipe blocks while its writer is idle.
        fs::remove_file(&path).unwrap();
        mkfifoat(CWD, &path, Mode::RUSR | Mode::WUSR).unwrap();
        let writer = open(&path, OFlags::RDWR | OFlags::CLOEXEC, Mode::empty()).unwrap();
        for _ in 0..2 {
            assert_eq!(reader.read(&password).await, Ok(Some("old".to_owned())));
        }

        let replacement = directory.path().join("replacement");
        fs::write(&replacement, "new\n").unwrap();
        fs::rename(&replacement, &path).unwrap();
        drop(writer);
        // The first call may time out on a busy machine, but its read still finishes.
        drop(reader.turn.lock().await);
        let _ = reader.read(&password).await;
        drop(reader.turn.lock().await);
        assert_eq!(reader.read(&password).await, Ok(Some("new".to_owned())));
    }
}
