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

/// The environment variable that holds the socket's path. Both the node's unit and the keeper units set it.
pub const SOCKET_VARIABLE: &str = "POSTROAD_KEEPER_SOCKET";

/// The longest path that the kernel accepts.
const PATH_BYTES_MAX: u64 = 4_096;

/// Returns whether keepers are started by systemd. This also works inside a keeper, because one that is a child of the
/// node has an empty environment.
pub fn is_configured() -> bool {
    env::var_os(SOCKET_VARIABLE).is_some()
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
