//! The images of one test host without a node, and streams between such hosts that count the bytes transferred.

use std::{
    collections::{BTreeMap, BTreeSet},
    future::ready,
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering},
    },
};

use postroad_actors::ports::{
    engine::EngineError,
    links::{ImagePeers, PeerStream},
};
use postroad_cluster::{
    id::{Name, NodeId},
    workload::container::PinnedImage,
};
use postroad_services::workload::docker::{
    client::Client,
    images::{Credentials, Images, local_name},
};
use postroad_test_support::engines::{EngineEnv, engine::Engine, image::Image};
use postroad_transport::network::Pending;
use serde_json::Value;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _, DuplexStream, copy, duplex, split};

const BUFFER_BYTES: usize = 64 << 10;

pub(super) struct Host<'a> {
    env: &'a EngineEnv,
    pub(super) number: usize,
    pub(super) engine: &'a Engine,
    images: Images,
}

impl<'a> Host<'a> {
    /// Creating a second instance for the same host number simulates a node restart.
    pub(super) fn new(env: &'a EngineEnv, number: usize) -> Self {
        let engine = env.engine(number);
        let search_path = format!("{}:/usr/bin:/bin", engine.path("bin").display()).into();
        let credentials = Credentials { directory: engine.path("client"), search_path };
        let images = Images::open(Client::new(engine.socket()), engine.path("images"), credentials);
        Self { env, number, engine, images }
    }

    /// Runs in the host's network, as its node would.
    fn run<T: Send + 'static>(&self, work: impl AsyncFnOnce(Images) -> T + Send + 'static) -> T {
        let images = self.images.clone();
        self.env.hosts.networks().on(self.number, move || {
            tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap().block_on(work(images))
        })
    }

    pub(super) fn find(&self, reference: &str) -> Result<Option<String>, EngineError> {
        let reference = reference.to_owned();
        self.run(async move |images| images.find(&reference).await)
    }

    pub(super) fn pin(&self, reference: &str, id: Option<&str>) -> Result<PinnedImage, EngineError> {
        let reference = reference.to_owned();
        let id = id.map(str::to_owned);
        self.run(async move |images| images.pin(&reference, id.as_deref()).await)
    }

    /// Pins an image as if it had been built here. The assertions keep every test away from Docker Hub.
    #[track_caller]
    pub(super) fn build(&self, image: &Image) -> PinnedImage {
        self.engine.load(image);
        assert!(self.find(image.name()).unwrap().is_some(), "host {} has no {}", self.number, image.name());
        let pinned = self.pin(image.name(), None).unwrap();
        assert_eq!(pinned.upstream, None, "on host {}", self.number);
        pinned
    }

    /// Without sources, this only checks for the image. Returns how many bytes the sources sent.
    pub(super) fn ensure(&self, image: &PinnedImage, sources: Option<Vec<Source>>) -> Result<usize, EngineError> {
        let wanted = BTreeMap::from([(String::new(), image.clone())]);
        let sent = Arc::new(AtomicUsize::new(0));
        let peers = sources.map(|sources| Peers { sources, sent: sent.clone() });
        self.run(async move |images| {
            images.ensure(&wanted, peers.as_ref().map(|peers| peers as &dyn ImagePeers)).await
        })?;
        Ok(sent.load(Ordering::Relaxed))
    }

    #[track_caller]
    pub(super) fn get(&self, image: &PinnedImage, from: &Host<'_>) -> usize {
        match self.ensure(image, Some(vec![from.offering(image)])) {
            Ok(sent) => sent,
            Err(error) => panic!("from host {} to host {}: {error}\n{}", from.number, self.number, self.env.logs()),
        }
    }

    pub(super) fn offering(&self, image: &PinnedImage) -> Source {
        Source { images: self.images.clone(), allowed: vec![image.clone()], altered_byte: None }
    }

    #[track_caller]
    pub(super) fn clean_up(&self, needed: &[&PinnedImage]) {
        let needed: BTreeSet<PinnedImage> = needed.iter().copied().cloned().collect();
        self.run(async move |images| images.clean_up(&needed).await).unwrap();
    }

    /// Returns the engine's description of an image, or null.
    pub(super) fn inspect(&self, name: &str) -> Value {
        let (status, image) = self.engine.api("GET", &format!("/images/{name}/json"), &Value::Null);
        if status == 200 { image } else { Value::Null }
    }

    #[track_caller]
    pub(super) fn id(&self, image: &PinnedImage) -> String {
        self.inspect(&local_name(image))["Id"].as_str().expect("the image should exist").to_owned()
    }

    /// Returns the IDs and names of all images.
    pub(super) fn listing(&self) -> BTreeSet<String> {
        let (_, images) = self.engine.api("GET", "/images/json", &Value::Null);
        let mut listing = BTreeSet::new();
        for image in images.as_array().unwrap() {
            let names = ["RepoTags", "RepoDigests"].into_iter().filter_map(|key| image[key].as_array()).flatten();
            listing.extend(names.chain([&image["Id"]]).map(|name| name.as_str().unwrap().to_owned()));
        }
        listing.retain(|name| !name.starts_with("<none>"));
        listing
    }

    /// Returns the page of a web image, as read from inside a container.
    #[track_caller]
    pub(super) fn page(&self, image: &PinnedImage) -> String {
        self.engine
            .run(&format!("docker run --rm --pull never --network none {} cat /www/index.html", local_name(image)))
    }
}

/// Another host that serves images to this host.
#[derive(Clone, Debug)]
pub(super) struct Source {
    images: Images,
    pub(super) allowed: Vec<PinnedImage>,
    /// The offset of a byte that it corrupts.
    pub(super) altered_byte: Option<usize>,
}

#[derive(Debug)]
struct Peers {
    sources: Vec<Source>,
    sent: Arc<AtomicUsize>,
}

impl ImagePeers for Peers {
    fn sources(&self) -> Vec<(NodeId, Name)> {
        (0..self.sources.len()).map(|index| (NodeId(index as _), format!("source-{index}").parse().unwrap())).collect()
    }

    fn open(&self, node: NodeId) -> Pending<Box<dyn PeerStream>> {
        let Source { images, allowed, altered_byte } = self.sources[node.0 as usize].clone();
        let (receiver, near) = duplex(BUFFER_BYTES);
        let (far, sender) = duplex(BUFFER_BYTES);
        tokio::spawn(async move { images.serve(Box::new(sender), &allowed).await });
        tokio::spawn(carry(near, far, self.sent.clone(), altered_byte));
        Box::pin(ready(Ok(Box::new(receiver) as Box<dyn PeerStream>)))
    }
}

async fn carry(near: DuplexStream, far: DuplexStream, sent: Arc<AtomicUsize>, altered_byte: Option<usize>) {
    let (mut requests, mut to_receiver) = split(near);
    let (mut responses, mut to_sender) = split(far);
    tokio::spawn(async move { copy(&mut requests, &mut to_sender).await.and(to_sender.shutdown().await) });
    let mut buffer = vec![0; BUFFER_BYTES];
    let mut position = 0;
    while let Ok(length @ 1..) = responses.read(&mut buffer).await {
        if let Some(altered) = altered_byte.filter(|altered| (position..position + length).contains(altered)) {
            buffer[altered - position] ^= 1;
        }
        position += length;
        sent.fetch_add(length, Ordering::Relaxed);
        if to_receiver.write_all(&buffer[..length]).await.is_err() {
            break;
        }
    }
    let _ = to_receiver.shutdown().await;
}
