//! A read-only registry on loopback that has one image, for the time of one pull. An engine that pulls asks only for
//! the layers that it lacks, while one that loads an archive needs them all.

use std::{convert::Infallible, future::ready, io, net::Ipv4Addr, sync::Arc, time::Duration};

use axum::body::Body;
use bytes::Bytes;
use data_encoding::HEXLOWER;
use futures_util::stream::poll_fn;
use hyper::{
    Method, Request, Response, StatusCode,
    header::{CONTENT_LENGTH, CONTENT_TYPE},
    server::conn::http1,
    service::service_fn,
};
use hyper_util::rt::{TokioIo, TokioTimer};
use postroad_core::time::Entropy as _;
use postroad_host::system::entropy::SystemEntropy;
use tokio::{net::TcpListener, sync::mpsc, task::JoinSet};

use super::{
    manifest::{Blob, Digest, Manifest},
    reference::Reference,
};

/// An engine may ask for all layers at once, and an image has at most about 125.
const CONNECTIONS_MAX: usize = 256;

/// How long a client may take for its request, so that idle connections do not keep the engine out.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(30);

/// The engine waits for a blob. Dropping `bytes` before the blob's end makes its request fail.
pub(super) struct Demand {
    pub(super) blob: Blob,
    pub(super) bytes: mpsc::Sender<Bytes>,
}

pub(super) struct Endpoint {
    listener: TcpListener,
    registry: Arc<Registry>,
    /// What the engine is to pull.
    pub(super) image: Reference,
}

struct Registry {
    /// Every user of the host can connect, but only the engine is told this random name.
    repository: String,
    manifest: Manifest,
    demands: mpsc::Sender<Demand>,
}

impl Endpoint {
    pub(super) async fn open(manifest: Manifest) -> io::Result<(Self, mpsc::Receiver<Demand>)> {
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await?;
        let mut random = [0; 16];
        SystemEntropy.fill(&mut random);
        let repository = format!("postroad-{}", HEXLOWER.encode(&random));
        let image = Reference::parse(&format!("{}/{repository}@{}", listener.local_addr()?, manifest.digest()));
        let image = image.expect("an address, hexadecimal digits and a digest make a valid name");
        let (demands, receiver) = mpsc::channel(CONNECTIONS_MAX);
        Ok((Self { listener, registry: Arc::new(Registry { repository, manifest, demands }), image }, receiver))
    }

    /// Serves until it is dropped, which closes all connections, or until the listener fails.
    pub(super) async fn serve(&self) -> io::Error {
        let mut connections = JoinSet::new();
        loop {
            while connections.try_join_next().is_some() {}
            if connections.len() >= CONNECTIONS_MAX {
                connections.join_next().await;
            }
            let socket = match self.listener.accept().await {
                Ok((socket, _)) => socket,
                Err(error) => return error,
            };
            let registry = self.registry.clone();
            let service = service_fn(move |request| ready(Ok::<_, Infallible>(registry.answer(&request))));
            // Engines try TLS first. hyper answers that with status 400, which is what makes them try plain HTTP.
            let mut server = http1::Builder::new();
            server.timer(TokioTimer::new()).header_read_timeout(REQUEST_TIMEOUT).keep_alive(false);
            connections.spawn(server.serve_connection(TokioIo::new(socket), service));
        }
    }
}

impl Registry {
    fn answer<B>(&self, request: &Request<B>) -> Response<Body> {
        let is_get = request.method() == Method::GET;
        if !is_get && request.method() != Method::HEAD {
            return empty(StatusCode::METHOD_NOT_ALLOWED);
        }
        let parts: Vec<&str> = request.uri().path().split('/').collect();
        let (kind, digest) = match parts[..] {
            ["", "v2", ""] => return empty(StatusCode::OK),
            ["", "v2", repository, kind, digest] if repository == self.repository => (kind, Digest::parse(digest)),
            _ => return empty(StatusCode::NOT_FOUND),
        };
        match (kind, digest, digest.and_then(|digest| self.manifest.blob(digest))) {
            ("manifests", Some(digest), _) if digest == self.manifest.digest() => {
                let bytes = self.manifest.encode();
                content(self.manifest.media_type(), digest, bytes.len() as u64, bytes.into())
            }
            ("blobs", _, Some(blob)) => {
                let (bytes, mut chunks) = mpsc::channel(1);
                if is_get && self.demands.try_send(Demand { blob, bytes }).is_err() {
                    return empty(StatusCode::SERVICE_UNAVAILABLE);
                }
                let body = poll_fn(move |context| chunks.poll_recv(context).map(|next| next.map(Ok::<_, Infallible>)));
                content("application/octet-stream", blob.digest, blob.size, Body::from_stream(body))
            }
            _ => empty(StatusCode::NOT_FOUND),
        }
    }
}

fn empty(status: StatusCode) -> Response<Body> {
    let mut response = Response::new(Body::empty());
    *response.status_mut() = status;
    response
}

fn content(media_type: &str, digest: Digest, size: u64, body: Body) -> Response<Body> {
    Response::builder()
        .header(CONTENT_TYPE, media_type)
        .header(CONTENT_LENGTH, size)
        .header("docker-content-digest", digest.to_string())
        .body(body)
        .expect("a media type, a number and a digest are valid in a header")
}

#[cfg(test)]
mod tests {
    use tokio::{
        io::{AsyncReadExt as _, AsyncWriteExt as _},
        net::TcpStream,
    };

    use super::{super::manifest::tests::blob, *};

    #[tokio::test]
    async fn it_serves_only_its_image_only_under_its_secret_name_and_only_for_reading() {
        let manifest = Manifest { config: blob(b"{}"), layers: vec![blob(b"layer")] };
        let (image, layer, other) = (manifest.digest(), Digest::of(b"layer"), Digest::of(b"other"));
        let (endpoint, mut demands) = Endpoint::open(manifest).await.unwrap();
        let (address, name) = (endpoint.listener.local_addr().unwrap(), endpoint.registry.repository.clone());
        tokio::spawn(async move { endpoint.serve().await });
        tokio::spawn(async move {
            while let Some(demand) = demands.recv().await {
                demand.bytes.send(Bytes::from_static(b"layer")).await.unwrap();
            }
        });
        for (line, status, end) in [
            ("GET /v2/".to_owned(), 200, "\r\n"),
            (format!("GET /v2/{name}/manifests/{image}"), 200, "\"size\":5}]}"),
            (format!("GET /v2/{name}/blobs/{layer}"), 200, "\r\nlayer"),
            (format!("HEAD /v2/{name}/blobs/{layer}"), 200, "\r\n\r\n"),
            (format!("GET /v2/{name}/blobs/{other}"), 404, "\r\n"),
            (format!("GET /v2/{name}/manifests/latest"), 404, "\r\n"),
            (format!("GET /v2/postroad/blobs/{layer}"), 404, "\r\n"),
            ("GET /v2/_catalog".to_owned(), 404, "\r\n"),
            (format!("DELETE /v2/{name}/manifests/{image}"), 405, "\r\n"),
            ("\x16\x03\x01 the beginning of TLS".to_owned(), 400, "\r\n"),
        ] {
            let mut socket = TcpStream::connect(address).await.unwrap();
            socket.write_all(format!("{line} HTTP/1.1\r\nhost: registry\r\n\r\n").as_bytes()).await.unwrap();
            let mut answer = String::new();
            socket.read_to_string(&mut answer).await.unwrap();
            assert!(
                answer.starts_with(&format!("HTTP/1.1 {status} ")) && answer.ends_with(end),
                "{line:?}: {answer:?}"
            );
        }
    }
}
