//! How a client reaches a node. Each way yields a stream of bytes, and the rest of the client knows nothing else of it.

use std::{
    io::{self, ErrorKind},
    path::{Path, PathBuf},
};

use postroad_api::Failure;
use tokio::{
    io::{AsyncRead, AsyncWrite},
    net::UnixStream,
};

/// A connection to a node's API.
pub(crate) trait Stream: AsyncRead + AsyncWrite + Unpin + Send {}

impl<T: AsyncRead + AsyncWrite + Unpin + Send> Stream for T {}

/// A way to a node.
#[derive(Clone, Debug)]
pub(crate) enum Connector {
    /// The Unix socket of a node on this host.
    Socket {
        path: PathBuf,
        /// The command that starts the node, for the hint when it does not run.
        start: String,
    },
}

impl Connector {
    /// Opens a connection for one request.
    pub(crate) async fn connect(&self) -> Result<Box<dyn Stream>, Failure> {
        match self {
            Self::Socket { path, start } => match connect_socket(path).await {
                Ok(stream) => Ok(Box::new(stream)),
                Err(error) => Err(absent(path, start, &error)),
            },
        }
    }

    /// The API's socket on the node's host.
    pub(crate) fn socket(&self) -> &Path {
        match self {
            Self::Socket { path, .. } => path,
        }
    }
}

async fn connect_socket(path: &Path) -> io::Result<UnixStream> {
    // A node listens at a path that is too long for a socket's address by naming its open directory, which Linux allows.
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

fn absent(socket: &Path, start: &str, error: &io::Error) -> Failure {
    let socket = socket.display();
    let message = match error.kind() {
        ErrorKind::NotFound => format!("no node runs here: {socket} does not exist"),
        ErrorKind::ConnectionRefused => format!("no node runs here: nothing listens on {socket}"),
        ErrorKind::PermissionDenied => {
            return Failure::unreachable(format!("{socket} belongs to another user")).hint("Run as the node's user");
        }
        _ => format!("could not connect to {socket}: {error}"),
    };
    Failure::unreachable(message).hint(format!("Start it: {start}"))
}
