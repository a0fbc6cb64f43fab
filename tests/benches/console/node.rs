//! A real single-node cluster in this process, with its console on a socket, and browsers that watch it.

use std::{
    collections::BTreeMap,
    io::{Read, Write},
    net::{SocketAddr, TcpStream},
    path::Path,
    process::Command,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    thread::JoinHandle,
    time::{Duration, Instant},
};

use postroad::{
    api::{
        StopSignal,
        server::{self, ApiServer},
    },
    boot,
    config::{self, Config, Sources},
    console::{
        actions::{ActionFiles, Role},
        server::{ConsoleServer, serve},
    },
};
use postroad_actors::start::{self, NodeHandle};
use postroad_runtime::{
    handle::Handle,
    registry::RuntimeContext,
    supervisor::{ActorTree, ChildSpec},
};
use postroad_test_support::paths;
use tokio::runtime::Runtime;

use super::sum::{Sum, handles};

/// The node's thread count, as on a small machine.
pub(crate) const WORKERS: usize = 2;

/// The longest that a loaded node may take to serve a page before the benchmark aborts.
const WAIT_TIMEOUT: Duration = Duration::from_mins(1);

/// A node with its console.
pub(crate) struct Node {
    pub(crate) runtime: Runtime,
    actors: Arc<NodeHandle>,
    serving: ApiServer,
    listening: ConsoleServer,
    token: String,
    _directory: tempfile::TempDir,
}

/// Creates a single-node cluster in this directory by running the binary, and returns its configuration.
fn created(directory: &Path) -> Config {
    let path = |name: &str| directory.join(name).display().to_string();
    std::fs::write(path("passphrase"), "four random words\n").expect("the directory should be writable");
    let file = format!(
        "[node]\ndata = \"{}\"\nname = \"large\"\n\n[listen]\nrelay = \"127.0.0.1:0\"\noutbound = \"127.0.0.1:0\"\n",
        path("data")
    );
    std::fs::write(path("postroad.toml"), file).expect("the directory should be writable");
    let created = Command::new(paths::program())
        .args(["--config", &path("postroad.toml"), "init", "bench", "--advertise", "127.0.0.1:9"])
        .args(["--authority", &path("authority"), "--passphrase-file", &path("passphrase")])
        .output()
        .expect("failed to run the binary");
    assert!(created.status.success(), "{}", String::from_utf8_lossy(&created.stderr));
    let sources = Sources { file: Some(directory.join("postroad.toml")), ..Sources::default() };
    config::load(&sources).unwrap_or_else(|failure| panic!("{failure}")).config
}

impl Node {
    pub(crate) fn start() -> Self {
        let directory = tempfile::tempdir().expect("failed to create a temporary directory");
        let config = created(directory.path());
        let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(WORKERS).enable_all().build();
        let runtime = runtime.expect("failed to spawn threads");
        let (node, serving, listening) = runtime.block_on(async {
            let opened =
                boot::open(&config, &tokio::runtime::Handle::current()).unwrap_or_else(|failure| panic!("{failure}"));
            let node = start::start(opened.ports, opened.settings, BTreeMap::new(), opened.databases).await;
            let node = Arc::new(node.unwrap_or_else(|error| panic!("{error}")));
            let (stop, _) = StopSignal::new();
            let serving = server::serve(&config.api.socket, Arc::clone(&node), stop, false);
            let serving = serving.unwrap_or_else(|failure| panic!("{failure}"));
            let acting = ActionFiles::within(&config.node.data);
            let anywhere = SocketAddr::from(([127, 0, 0, 1], 0));
            let listening = serve(anywhere, None, serving.pages(), acting, false).await;
            (node, serving, listening.unwrap_or_else(|failure| panic!("{failure}")))
        });
        let token =
            ActionFiles::within(&config.node.data).make_token(&"bench".parse().expect("valid name"), Role::Read);
        let token = token.unwrap_or_else(|failure| panic!("{failure}"));
        Self { runtime, actors: node, serving, listening, token, _directory: directory }
    }

    /// Adds a tree of actors alongside the node's own. The console shows both.
    pub(crate) fn add(&self, children: Vec<ChildSpec>, count: usize) -> Vec<Handle<Sum>> {
        let context = self.actors.context();
        let context = RuntimeContext {
            clock: context.clock.clone(),
            entropy: Arc::clone(&context.entropy),
            registry: self.actors.registry().clone(),
            node: "large".into(),
        };
        let started = ActorTree::start(context, "load", move |_| children, |reason| panic!("{reason}"));
        // The tree keeps running without its handle.
        self.runtime.block_on(started).expect("failed to start the actor tree");
        handles(self.actors.registry(), count)
    }

    fn connect(&self, address: &str, accept: &str) -> TcpStream {
        let console = self.listening.address;
        let mut stream = TcpStream::connect(console).expect("failed to connect to the console");
        stream.set_read_timeout(Some(WAIT_TIMEOUT)).expect("failed to set the socket timeout");
        let headers = format!("Host: {console}\r\nAuthorization: Bearer {}\r\n{accept}", self.token);
        write!(stream, "GET {address} HTTP/1.1\r\n{headers}Connection: close\r\n\r\n")
            .expect("failed to send the request to the console");
        stream
    }

    /// The time to fetch a page over the socket, up to its last byte.
    pub(crate) fn page(&self, address: &str) -> Duration {
        let began = Instant::now();
        let mut page = String::new();
        self.connect(address, "Accept: text/html\r\n").read_to_string(&mut page).expect("failed to read the page");
        let took = began.elapsed();
        assert!(page.starts_with("HTTP/1.1 200") && page.contains("</html>"), "{address}: {page}");
        took
    }

    pub(crate) fn stop(self) {
        self.listening.stop();
        self.runtime.block_on(async {
            self.serving.stop().await;
            self.actors.kill();
        });
        self.runtime.shutdown_background();
    }
}

/// Simulated browsers with open pages. They only read, because rendering does not cost the node anything.
pub(crate) struct Browsers {
    over: Arc<AtomicBool>,
    threads: Vec<JoinHandle<u64>>,
}

impl Browsers {
    pub(crate) fn open(node: &Node, addresses: &[&str]) -> Self {
        let over = Arc::new(AtomicBool::new(false));
        let watch = |address: &&str| {
            let mut stream = node.connect(&format!("/live{address}"), "Accept: text/event-stream\r\n");
            let over = Arc::clone(&over);
            std::thread::spawn(move || {
                let mut responses = 0;
                let mut buffer = vec![0; 1 << 16];
                while !over.load(Ordering::Relaxed) {
                    match stream.read(&mut buffer) {
                        Ok(0) | Err(_) => break,
                        // Each event starts with this prefix, whether it is a page or "unchanged".
                        Ok(count) => responses += buffer[..count].windows(7).filter(|part| part == b"event: ").count(),
                    }
                }
                responses as u64
            })
        };
        let threads = addresses.iter().map(watch).collect();
        Self { over, threads }
    }

    /// Closes the browsers, and returns the total number of events that they received.
    pub(crate) fn close(self) -> u64 {
        self.over.store(true, Ordering::Relaxed);
        // Each browser stops after its next event.
        self.threads.into_iter().map(|thread| thread.join().unwrap_or_default()).sum()
    }
}
