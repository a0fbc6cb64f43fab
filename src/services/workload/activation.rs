//! Starts a keeper process. Under systemd, the node connects to a socket, and systemd starts a unit for that connection
//! (socket activation). The keeper then has a delegated cgroup, outlives the node's unit, and is ordered correctly at
//! shutdown, regardless of the user that it runs as. Without systemd, the keeper is a child of the node.
//!
//! In both cases, the keeper's standard input is its connection to the node.

use std::{
    env,
    ffi::OsStr,
    io::{self, Read},
    os::{
        fd::OwnedFd,
        unix::{
            ffi::OsStrExt,
            net::{UnixDatagram, UnixStream as StdUnixStream},
        },
    },
    path::Path,
    process::Stdio,
};

use rustix::io::Errno;
use tokio::{
    io::AsyncWriteExt,
    net::UnixStream,
    process::{Child, Command},
};

use super::process::KEEPER;

/// The environment variable that holds the socket's path. Both the node's unit and the keeper units set it.
pub const SOCKET_VARIABLE: &str = "POSTROAD_KEEPER_SOCKET";

/// The error for a socket unit that is stopped or has failed. systemd leaves the socket's file in place.
pub(super) const SOCKET_STOPPED: &str = "the keeper socket is not listening";

pub(super) const SOCKET_STOPPED_HINT: &str = "Run on that host: systemctl restart postroad-keeper.socket";

/// The longest path that the kernel accepts.
const PATH_BYTES_MAX: u64 = 4_096;

/// Returns whether keepers are started by systemd. This also works inside a keeper, because one that is a child of the
/// node has an empty environment.
pub fn is_configured() -> bool {
    env::var_os(SOCKET_VARIABLE).is_some()
}

/// Returns why this node could not start a keeper, without starting one.
pub(super) fn find_obstacle() -> Option<String> {
    socket_obstacle(Path::new(&env::var_os(SOCKET_VARIABLE)?))
}

fn socket_obstacle(socket: &Path) -> Option<String> {
    // A connection would make systemd start a keeper, so the check uses a socket of the wrong type. The kernel rejects
    // that with `EPROTOTYPE` if the path leads to an open socket, and with `ECONNREFUSED` if only the file is left.
    let error = UnixDatagram::unbound().ok()?.connect(socket).err()?;
    if Errno::from_io_error(&error) == Some(Errno::PROTOTYPE) {
        return None;
    }
    match error.kind() {
        // Without the keeper units, the node starts keepers itself.
        io::ErrorKind::NotFound => None,
        io::ErrorKind::ConnectionRefused => Some(format!("{SOCKET_STOPPED}. {SOCKET_STOPPED_HINT}")),
        _ => Some(format!("could not connect to {}: {error}", socket.display())),
    }
}

/// Starts a keeper in the replica directory. Returns the connection, and the child process if the node spawned it.
pub(super) async fn start_keeper(program: &Path, directory: &Path) -> io::Result<(UnixStream, Option<Child>)> {
    if let Some(socket) = env::var_os(SOCKET_VARIABLE) {
        let shown = socket.display().to_string();
        match UnixStream::connect(&socket).await {
            Ok(mut stream) => {
                // Send the directory instead of configuring it in the unit, so that it always matches the node's.
                stream.write_all(&[directory.as_os_str().as_bytes(), b"\0"].concat()).await?;
                return Ok((stream, None));
            }
            // The node's unit was installed without the keeper units.
            Err(error) if error.kind() == io::ErrorKind::NotFound => tracing::warn!(
                "systemd will not enforce the replica's limits or stop it cleanly, because {shown} does not exist. \
                 Reinstall the units with the same flags as before: postroad service install"
            ),
            Err(error) if error.kind() == io::ErrorKind::ConnectionRefused => {
                return Err(io::Error::other(SOCKET_STOPPED));
            }
            Err(error) => return Err(io::Error::other(format!("could not connect to {shown}: {error}"))),
        }
    }
    let (stream, theirs) = UnixStream::pair()?;
    let theirs = theirs.into_std()?;
    theirs.set_nonblocking(false)?;
    // Dropping the command closes our copy of the keeper's end, so the connection closes when the keeper exits.
    let mut command = Command::new(program);
    command.arg(KEEPER).env_clear().current_dir(directory);
    let child = command.stdin(OwnedFd::from(theirs)).stdout(Stdio::null()).stderr(Stdio::null()).spawn()?;
    Ok((stream, Some(child)))
}

/// If systemd started this keeper, reads the directory that the node sends first and makes it the working directory.
pub(super) fn enter_directory(node: &StdUnixStream) -> io::Result<()> {
    if !is_configured() {
        return Ok(());
    }
    #[allow(clippy::unbuffered_bytes, reason = "a buffer would take a part of the next message")]
    let bytes = node.take(PATH_BYTES_MAX).bytes();
    let path: Vec<u8> = bytes.take_while(|byte| !matches!(byte, Ok(0))).collect::<io::Result<_>>()?;
    env::set_current_dir(OsStr::from_bytes(&path))
}

#[cfg(test)]
mod tests {
    use std::os::unix::net::UnixListener;

    use super::*;

    #[test]
    fn stopped_socket_is_detected_without_starting_a_keeper() {
        let directory = tempfile::tempdir().unwrap();
        let socket = directory.path().join("keeper.socket");
        assert_eq!(socket_obstacle(&socket), None, "the node starts keepers itself");

        let listener = UnixListener::bind(&socket).unwrap();
        listener.set_nonblocking(true).unwrap();
        assert_eq!(socket_obstacle(&socket), None);
        assert_eq!(listener.accept().unwrap_err().kind(), io::ErrorKind::WouldBlock);

        // The kernel treats a plain file like the file of a closed socket. Closing the listener would be unreliable,
        // because a process that another test is starting can briefly hold a copy of it.
        let stopped = directory.path().join("stopped.socket");
        std::fs::write(&stopped, "").unwrap();
        assert_eq!(socket_obstacle(&stopped), Some(format!("{SOCKET_STOPPED}. {SOCKET_STOPPED_HINT}")));
    }
}
