//! Wraps the image endpoints of the engine API.

use std::{convert::Infallible, time::Duration};

use axum::body::Body;
use bytes::Bytes;
use futures_util::stream::poll_fn;
use postroad_actors::ports::engine::{EngineError, EngineErrorKind};
use postroad_core::collect::Collect;
use serde_json::{Value, json};
use tokio::sync::mpsc;

use super::{
    super::client::{Client, Request, Stream, escaped},
    manifest::Digest,
    reference::Reference,
};

/// How long a Docker pull may go without a progress report. Docker normally reports several times per second.
const PROGRESS_PAUSE_MAX: Duration = Duration::from_mins(2);

/// The idle timeout for operations that report no progress. Docker copies an entire image before it sends the first
/// byte of an archive, and Podman reports nothing while it pulls a layer.
pub(super) const WORK_PAUSE_MAX: Duration = Duration::from_mins(15);

/// The overall timeout for a pull or a load. It is enough for 10 GB at 4 Mbit/s.
const PULL_TIME_MAX: Duration = Duration::from_hours(6);

/// How long the engine may take to delete an image's files.
const REMOVAL_TIMEOUT: Duration = Duration::from_mins(2);

/// An image in the local engine.
#[derive(Clone, Debug, Default)]
pub(super) struct LocalImage {
    /// The ID differs between engines, so it is never sent to another host.
    pub(super) id: String,
    pub(super) tags: Vec<String>,
    /// The image's names of the form `NAME@DIGEST`.
    pub(super) digests: Vec<Reference>,
    /// The image's platform. Docker 28 does not report it for an image that a pull left incomplete.
    pub(super) platform: Option<String>,
    /// The digests of the uncompressed layers.
    pub(super) layers: Vec<Digest>,
    /// A digest of the layers and settings, which is the same on every engine.
    pub(super) fingerprint: String,
}

#[derive(Clone, Debug)]
pub(super) struct Store {
    pub(super) client: Client,
}

impl Store {
    /// Looks up an image by name or ID.
    pub(super) async fn find(&self, name: &str) -> Result<Option<LocalImage>, EngineError> {
        let image = match self.client.get(&format!("/images/{}/json", escaped(name))).await {
            Err(error) if error.kind == EngineErrorKind::Missing => return Ok(None),
            response => response?,
        };
        let text = |key: &str| image[key].as_str().unwrap_or_default();
        Ok(Some(LocalImage {
            id: text("Id").to_owned(),
            tags: texts(&image["RepoTags"]).map(str::to_owned).collect(),
            digests: texts(&image["RepoDigests"]).filter_map(Reference::parse).collect(),
            platform: (!text("Os").is_empty()).then(|| format!("{}/{}", text("Os"), text("Architecture"))),
            layers: texts(&image["RootFS"]["Layers"]).filter_map(Digest::parse).collect(),
            fingerprint: fingerprint(&image),
        }))
    }

    /// Lists the IDs of all images except intermediate build images.
    pub(super) async fn ids(&self) -> Result<Vec<String>, EngineError> {
        let images = self.client.get("/images/json").await?;
        Ok(images
            .as_array()
            .into_iter()
            .flatten()
            .filter_map(|image| image["Id"].as_str())
            .map(str::to_owned)
            .collect())
    }

    /// Adds a `NAME:TAG` to an image.
    pub(super) async fn tag(&self, id: &str, name: &str) -> Result<(), EngineError> {
        let (repository, tag) = name.rsplit_once(':').unwrap_or((name, "latest"));
        let path = format!("/images/{}/tag?repo={}&tag={}", escaped(id), escaped(repository), escaped(tag));
        self.client.post(&path, &Value::Null).await.map(drop)
    }

    /// Removes a name. Removing the last name deletes the image, which the engine refuses to do while a container uses
    /// it.
    pub(super) async fn remove(&self, name: &str) -> Result<(), EngineError> {
        let request = Request::delete(format!("/images/{}?noprune=1", escaped(name))).timeout(REMOVAL_TIMEOUT);
        match self.client.call(request).await {
            Err(error) if error.kind != EngineErrorKind::Missing => Err(error),
            _ => Ok(()),
        }
    }

    /// Removes a tag but keeps the image, even if it has no other name. The API has no such call, so the tag is moved
    /// to a new, empty image, which is then removed.
    pub(super) async fn untag(&self, name: &str, id: &str) -> Result<(), EngineError> {
        self.add_empty(name).await?;
        if self.find(name).await?.is_some_and(|image| image.id == id) {
            return Err(EngineError::refused(format!("the container engine did not move the tag {name}")));
        }
        self.remove(name).await
    }

    /// Creates an empty image.
    pub(super) async fn add_empty(&self, name: &str) -> Result<(), EngineError> {
        let import = Request::post(format!("/images/create?fromSrc=-&repo={}", escaped(name)));
        self.read_reports(self.client.stream(import.header("content-length", "0".to_owned()))).await
    }

    pub(super) async fn pull(
        &self,
        image: &Reference,
        login: Option<String>,
        is_podman: bool,
    ) -> Result<(), EngineError> {
        let pause_max = if is_podman { WORK_PAUSE_MAX } else { PROGRESS_PAUSE_MAX };
        let path = format!("/images/create?fromImage={}&tag={}", escaped(&image.name), escaped(&image.version()));
        self.read_reports(self.client.stream(with_login(Request::post(path).timeout(pause_max), login))).await
    }

    /// Returns the platforms for which the registry has an image. Podman does not have this endpoint.
    pub(super) async fn platforms(&self, image: &Reference, login: Option<String>) -> Result<Vec<String>, EngineError> {
        let request = Request::get(format!("/distribution/{}/json", escaped(&image.to_string())));
        let response = self.client.call(with_login(request.timeout(PROGRESS_PAUSE_MAX), login)).await?;
        let name =
            |platform: &Value| Some(format!("{}/{}", platform["os"].as_str()?, platform["architecture"].as_str()?));
        Ok(response["Platforms"].as_array().into_iter().flatten().filter_map(name).collect())
    }

    /// Loads an archive whose image is called `name`. The caller must detect a stalled engine.
    pub(super) async fn load(&self, name: &Reference, mut archive: mpsc::Receiver<Bytes>) -> Result<(), EngineError> {
        let chunks = poll_fn(move |context| archive.poll_recv(context).map(|next| next.map(Ok::<_, Infallible>)));
        let upload = self.client.upload("/images/load?quiet=1", Body::from_stream(chunks));
        let loaded = self.read_reports(upload).await;
        // Clean up after a failed load, because the containerd store keeps an image that it could not unpack.
        if loaded.as_ref().is_err_and(|error| !error.is_transient())
            && let Err(error) = self.remove(&name.to_string()).await
        {
            tracing::warn!(%name, %error, "could not remove an unusable image");
        }
        loaded
    }

    /// Streams the image as a tar archive.
    pub(super) async fn save(&self, id: &str) -> Result<Stream, EngineError> {
        self.client.stream(Request::get(format!("/images/{}/get", escaped(id))).timeout(WORK_PAUSE_MAX)).await
    }

    /// Reads a stream of progress reports to the end, and checks each for an error. The HTTP status is not enough,
    /// because it is 200 even if the operation fails after the first report.
    async fn read_reports(
        &self,
        response: impl Future<Output = Result<Stream, EngineError>>,
    ) -> Result<(), EngineError> {
        let reports = async {
            let mut reports = response.await?;
            while let Some(report) = reports.line().await? {
                // The containerd store reports this failure as ordinary progress.
                let not_unpacked = report["stream"].as_str().filter(|line| line.starts_with("Error unpacking"));
                let error = report["errorDetail"]["message"].as_str().or(report["error"].as_str()).or(not_unpacked);
                if let Some(error) = error.map(str::trim) {
                    return Err(EngineError::refused(format!("the container engine reported: {error}")));
                }
            }
            Ok(())
        };
        self.client.with_timeout(PULL_TIME_MAX, Box::pin(reports)).await
    }
}

/// Computes an image's fingerprint from its layers and settings. It uses a fixed, normalized set of settings, because
/// engines differ in which settings they report and how they encode empty values.
fn fingerprint(image: &Value) -> String {
    const SETTINGS: [&str; 9] =
        ["Cmd", "Entrypoint", "Env", "ExposedPorts", "Labels", "StopSignal", "User", "Volumes", "WorkingDir"];
    let set = SETTINGS.map(|key| match &image["Config"][key] {
        Value::Object(table) if !table.is_empty() => json!(table.iter().collect_map()),
        Value::Array(list) if !list.is_empty() => json!(list),
        Value::String(text) if !text.is_empty() => json!(text),
        _ => Value::Null,
    });
    // For an incomplete image, the engine reports only the ID, so use that in place of the layers.
    let layers = image["RootFS"].get("Layers").unwrap_or(&image["Id"]);
    Digest::from_content(json!([image["Architecture"], layers, set]).to_string().as_bytes()).hex()
}

fn with_login(request: Request, login: Option<String>) -> Request {
    match login {
        Some(login) => request.header("x-registry-auth", login),
        None => request,
    }
}

fn texts(list: &Value) -> impl Iterator<Item = &str> {
    list.as_array().into_iter().flatten().filter_map(Value::as_str)
}
