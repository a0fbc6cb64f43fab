//! The console that `console --web` serves on an operator's machine.

use std::{ffi::OsString, io, sync::Arc};

use postroad_client::Client;
use postroad_cluster::id::Name;
use tokio::{net::TcpListener, sync::Semaphore};

use super::{
    Console,
    source::{RemoteSide, Source},
};
use crate::console::{
    listener::TlsListener,
    sessions::{hash, new_secret},
};

/// The maximum number of concurrent requests. Each needs an ssh session. sshd allows ten per login, and the commands
/// share that login.
const REQUESTS_MAX: usize = 4;

/// The configuration of a console on an operator's machine.
pub struct Afar {
    pub client: Client,
    /// The flags that point a command at the same hosts.
    pub flags: Vec<OsString>,
    pub user: Name,
    /// The URL at which the node's own console is forwarded.
    pub node_url: String,
}

impl Afar {
    /// Returns the key that authorizes a browser, and the future that runs the server. The key is valid while it runs.
    pub fn serve(self, listener: TcpListener) -> (String, impl Future<Output = io::Result<()>>) {
        let Self { client, flags, user, node_url } = self;
        let key = new_secret();
        let side = RemoteSide { client, requests: Semaphore::new(REQUESTS_MAX), user, key_hash: hash(&key), node_url };
        let console = Console::new(Source::Afar(Arc::new(side)), flags);
        let door = TlsListener::new(listener, Arc::clone(&console.gate), None);
        (key, console.serve(door))
    }
}
