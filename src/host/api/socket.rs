//! The API's Unix socket. It is inaccessible to other users, is replaced when stale, and supports overlong paths.

use std::{
    collections::BTreeMap,
    fs::{File, Permissions},
    io::{self, ErrorKind},
    os::{
        fd::{AsFd as _, AsRawFd},
        unix::fs::{FileTypeExt, MetadataExt as _, PermissionsExt},
    },
    path::{Path, PathBuf},
    sync::Mutex,
};

use postroad_runtime::locks::lock;
use tokio::net::{UnixListener, UnixStream};

use crate::{
    output::errors::Failure,
    system::handover::kept::{self, Keeping},
};

/// The sockets that the supervisor holds until [`remove`].
static KEPT: Mutex<BTreeMap<PathBuf, Keeping>> = Mutex::new(BTreeMap::new());

/// The maximum length of a socket path. The kernel allows 107 bytes, and the temporary name adds four.
const PATH_BYTES_MAX: usize = 100;

/// Returns a path to the socket that is short enough for the system. A long `path` is replaced by one through
/// `/proc/self/fd`, which is valid while the returned directory stays open.
fn short(path: &Path) -> io::Result<(PathBuf, Option<File>)> {
    if path.as_os_str().len() <= PATH_BYTES_MAX {
        return Ok((path.to_owned(), None));
    }
    let (Some(parent), Some(name)) = (path.parent(), path.file_name()) else {
        return Err(io::Error::new(ErrorKind::InvalidInput, "the path does not name a file"));
    };
    let directory = File::open(parent)?;
    let short = Path::new("/proc/self/fd").join(directory.as_raw_fd().to_string()).join(name);
    Ok((short, Some(directory)))
}

/// Connects to the socket at `path`.
///
/// # Errors
/// Fails if the socket does not exist, nothing listens on it, or it belongs to another user.
pub async fn connect(path: &Path) -> io::Result<UnixStream> {
    let (short, _directory) = short(path)?;
    UnixStream::connect(short).await
}

/// Checks that `path` is either a socket or does not exist.
///
/// # Errors
/// Returns `SOCKET_FOREIGN` if `path` exists and is not a socket.
pub fn refuse_foreign(path: &Path) -> Result<(), Failure> {
    if std::fs::symlink_metadata(path).is_ok_and(|found| !found.file_type().is_socket()) {
        let message = format!("{} exists and is not a socket, so it was not replaced", path.display());
        return Err(Failure::refused("SOCKET_FOREIGN", message).hint("Set api.socket to another path"));
    }
    Ok(())
}

/// The key under which the supervisor holds a socket. It names the file's inode and not its path, because a socket
/// whose file was removed or replaced is of no use.
fn key(path: &Path) -> io::Result<String> {
    let file = std::fs::metadata(path)?;
    Ok(format!("unix {} {}", file.dev(), file.ino()))
}

/// Claims the socket that a previous worker had at `path`, if the supervisor holds it.
///
/// # Errors
/// Fails if the descriptor cannot be duplicated.
#[doc(hidden)]
pub fn claim(path: &Path) -> io::Result<Option<UnixListener>> {
    let Ok(key) = key(path) else { return Ok(None) };
    let Some((socket, keeping)) = kept::claim(&key)? else { return Ok(None) };
    lock(&KEPT).insert(path.to_owned(), keeping);
    UnixListener::from_std(socket.into()).map(Some)
}

/// Listens at `path` with owner-only permissions. Reuses the previous worker's socket, and replaces a stale socket left
/// by a dead process.
///
/// # Errors
/// Fails if another process listens there, if the file is not a socket, or on a system error.
pub fn bind(path: &Path) -> Result<UnixListener, Failure> {
    let shown = path.display();
    let failed = |error: io::Error| {
        Failure::failed("SOCKET", format!("could not listen on {shown}: {error}"))
            .hint("Check api.socket: postroad config show")
    };
    let (short, _directory) = short(path).map_err(failed)?;
    refuse_foreign(path)?;
    if let Some(listener) = claim(path).map_err(failed)? {
        return Ok(listener);
    }
    if std::os::unix::net::UnixStream::connect(&short).is_ok() {
        let message = format!("another process is listening on {shown}");
        return Err(
            Failure::refused("SOCKET_IN_USE", message).hint("Stop that process, or set api.socket to another path")
        );
    }
    // Bind under a temporary name, restrict the permissions, and then rename, so that the socket never appears at its
    // path while it is unprotected or incomplete.
    let mut aside = short.clone().into_os_string();
    aside.push(".new");
    let aside = PathBuf::from(aside);
    let _ = std::fs::remove_file(&aside);
    let listener = UnixListener::bind(&aside).map_err(failed)?;
    std::fs::set_permissions(&aside, Permissions::from_mode(0o600)).map_err(failed)?;
    std::fs::rename(&aside, &short).map_err(failed)?;
    let keeping = key(path).and_then(|key| kept::keep(&key, listener.as_fd())).map_err(failed)?;
    lock(&KEPT).insert(path.to_owned(), keeping);
    Ok(listener)
}

/// Removes the socket when the node stops, unless another worker takes over.
pub fn remove(path: &Path) {
    lock(&KEPT).remove(path);
    if kept::outlasts_this_worker() {
        return;
    }
    let removed = short(path).and_then(|(short, _directory)| std::fs::remove_file(short));
    if let Err(error) = removed {
        tracing::warn!(%error, socket = %path.display(), "could not remove the API socket");
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn code(result: Result<UnixListener, Failure>) -> String {
        result.map_or_else(|failure| failure.code.into_owned(), |_| "ok".to_owned())
    }

    #[tokio::test]
    async fn replaces_stale_socket_but_not_one_in_use() {
        let directory = tempfile::tempdir().unwrap();
        for name in ["api.sock".to_owned(), format!("{}/api.sock", "long".repeat(40))] {
            let path = directory.path().join(name);
            std::fs::create_dir_all(path.parent().unwrap()).unwrap();
            let first = bind(&path).unwrap();
            assert_eq!(std::fs::metadata(&path).unwrap().permissions().mode() & 0o777, 0o600);
            connect(&path).await.unwrap();
            assert_eq!(code(bind(&path)), "SOCKET_IN_USE");
            drop(first);
            assert_eq!(connect(&path).await.unwrap_err().kind(), ErrorKind::ConnectionRefused);
            let _second = bind(&path).unwrap();
            connect(&path).await.unwrap();
            remove(&path);
            assert_eq!(connect(&path).await.unwrap_err().kind(), ErrorKind::NotFound);
        }
    }

    #[tokio::test]
    async fn does_not_replace_a_file_that_is_not_a_socket() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("api.sock");
        std::fs::write(&path, "precious").unwrap();
        assert_eq!(code(bind(&path)), "SOCKET_FOREIGN");
        assert_eq!(std::fs::read_to_string(&path).unwrap(), "precious");
    }
}
