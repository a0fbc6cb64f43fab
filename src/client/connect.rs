//! Connects to a node over a Unix socket or ssh. Either way, the rest of the client only sees a byte stream.

use std::{
    io::{self, ErrorKind},
    path::{Path, PathBuf},
    sync::Arc,
};

use postroad_api::Failure;
use tokio::net::UnixStream;

use crate::remote::{Login, Remote};

/// The transport used to reach a node.
#[derive(Clone, Debug)]
pub(crate) enum Connector {
    /// The Unix socket of a node on this host.
    Socket {
        path: PathBuf,
        /// The command that starts the node. It is shown as a hint if the node is not running.
        start: String,
        /// The hint to show instead if there is no node to start.
        hint: Option<String>,
    },
    /// Remote hosts, reached over ssh.
    Ssh(Arc<Remote>),
}

impl Connector {
    /// Opens a connection for one request. Over ssh, also returns the process that carries the connection.
    pub(crate) async fn connect(&self) -> Result<(UnixStream, Option<Login>), Failure> {
        match self {
            Self::Socket { path, start, hint } => match connect_socket(path).await {
                Ok(stream) => Ok((stream, None)),
                Err(error) => {
                    let hint = hint.clone().unwrap_or_else(|| format!("Start it: {start}"));
                    Err(connect_failure(path, hint, &error))
                }
            },
            Self::Ssh(remote) => {
                let (stream, login) = remote.connect().await?;
                Ok((stream, Some(login)))
            }
        }
    }

    /// Describes the connection's socket or host for an error message.
    pub(crate) fn place(&self, login: Option<&Login>) -> String {
        match self {
            Self::Socket { path, .. } => path.display().to_string(),
            Self::Ssh(remote) => match login {
                Some(login) => remote.targets()[login.index].to_string(),
                None => String::new(),
            },
        }
    }

    /// Whether to retry the request on another host. See [`Remote::should_try_next_host`].
    pub(crate) fn should_try_next_host(&self, failure: &Failure, asked: &mut Vec<usize>) -> bool {
        self.remote().is_some_and(|remote| remote.should_try_next_host(failure, asked))
    }

    pub(crate) fn remote(&self) -> Option<&Remote> {
        match self {
            Self::Socket { .. } => None,
            Self::Ssh(remote) => Some(remote),
        }
    }

    /// The path of the API socket, or an empty path for ssh.
    pub(crate) fn socket(&self) -> &Path {
        match self {
            Self::Socket { path, .. } => path,
            Self::Ssh(_) => Path::new(""),
        }
    }
}

async fn connect_socket(path: &Path) -> io::Result<UnixStream> {
    // The path may be too long for a socket address. On Linux, going through the directory's file descriptor gives a
    // shorter path.
    #[cfg(target_os = "linux")]
    if let (Some(parent), Some(name)) = (path.parent(), path.file_name())
        && std::os::unix::net::SocketAddr::from_pathname(path).is_err()
    {
        let directory = std::fs::File::open(parent)?;
        let descriptor = std::os::fd::AsRawFd::as_raw_fd(&directory).to_string();
        return UnixStream::connect(Path::new("/proc/self/fd").join(descriptor).join(name)).await;
    }
    UnixStream::connect(path).await
}

/// Explains why connecting to the socket failed.
fn connect_failure(socket: &Path, hint: String, error: &io::Error) -> Failure {
    let socket = socket.display();
    let message = match error.kind() {
        ErrorKind::NotFound => format!("no node is running here: {socket} does not exist"),
        ErrorKind::ConnectionRefused => format!("no node is running here: nothing is listening on {socket}"),
        ErrorKind::PermissionDenied => {
            return Failure::unreachable(format!("{socket} belongs to another user"))
                .hint("Run the command as the node's user");
        }
        _ => format!("could not connect to {socket}: {error}"),
    };
    Failure::unreachable(message).hint(hint)
}
