//! Starts a keeper's process. Under systemd the node connects to a socket, and systemd starts a unit for that
//! connection. The keeper then has a delegated cgroup, outlives the node's unit and has a place in a shutdown,
//! whichever user runs it. Elsewhere it is the node's child.
//!
//! Either way its standard input is its connection to the node.

use std::{
    env,
    ffi::OsStr,
    io::{self, Read},
    os::{
        fd::OwnedFd,
        unix::{ffi::OsStrExt, net::UnixStream as StdUnixStream},
    },
    path::Path,
    process::Stdio,
};

use tokio::{
    io::AsyncWriteExt,
    net::UnixStream,
    process::{Child, Command},
};

use super::process::KEEPER;

/// Names the socket. The units of the node and of its keepers both set it.
pub const SOCKET_VARIABLE: &str = "POSTROAD_KEEPER_SOCKET";

/// The longest path that the kernel takes.
const PATH_BYTES_MAX: u64 = 4_096;

/// Whether systemd starts the keepers. A keeper that is the node's child has no environment.
pub fn is_configured() -> bool {
    env::var_os(SOCKET_VARIABLE).is_some()
}

/// Starts a keeper in the directory of replicas. It returns the connection, and the process if that is a child.
pub(super) async fn start_keeper(program: &Path, directory: &Path) -> io::Result<(UnixStream, Option<Child>)> {
    if let Some(socket) = env::var_os(SOCKET_VARIABLE) {
        let shown = socket.display().to_string();
        match UnixStream::connect(&socket).await {
            Ok(mut stream) => {
                // The unit does not name the directory, so that it cannot differ from the node's.
                stream.write_all(&[directory.as_os_str().as_bytes(), b"\0"].concat()).await?;
                return Ok((stream, None));
            }
            // The node's unit was installed without the others.
            Err(error) if error.kind() == io::ErrorKind::NotFound => tracing::warn!(
                "{shown} does not exist, so systemd neither enforces the replica's limits nor stops it cleanly. \
                 Install the units again, with the same flags as before: postroad service install"
            ),
            Err(error) => return Err(io::Error::other(format!("could not connect to {shown}: {error}"))),
        }
    }
    let (stream, theirs) = UnixStream::pair()?;
    let theirs = theirs.into_std()?;
    theirs.set_nonblocking(false)?;
    // The command is dropped here with the keeper's end of the connection, which is to close when the keeper stops.
    let mut command = Command::new(program);
    command.arg(KEEPER).env_clear().current_dir(directory);
    let child = command.stdin(OwnedFd::from(theirs)).stdout(Stdio::null()).stderr(Stdio::null()).spawn()?;
    Ok((stream, Some(child)))
}

/// Changes the working directory to the one that the node sends first, if systemd has started this keeper.
pub(super) fn enter_directory(node: &StdUnixStream) -> io::Result<()> {
    if !is_configured() {
        return Ok(());
    }
    #[allow(clippy::unbuffered_bytes, reason = "a buffer would take a part of the next message")]
    let bytes = node.take(PATH_BYTES_MAX).bytes();
    let path: Vec<u8> = bytes.take_while(|byte| !matches!(byte, Ok(0))).collect::<io::Result<_>>()?;
    env::set_current_dir(OsStr::from_bytes(&path))
}
