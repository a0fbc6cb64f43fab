//! A client for the engine API on its Unix socket. Every call has a deadline and returns actionable errors.
//!
//! Requests and responses are raw JSON, because typed client libraries drop unknown fields and fail on unknown states.

pub(super) mod multiplexed;
mod stream;
#[cfg(test)]
mod tests;
mod version;

use std::{
    io,
    path::{Path, PathBuf},
    sync::{Arc, Mutex},
    time::Duration,
};

use axum::body::Body;
use bytes::Bytes;
use http_body_util::Full;
use hyper::{Method, Response, StatusCode, body::Incoming, client::conn::http1, header, upgrade::Upgraded};
use hyper_util::rt::TokioIo;
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use postroad_actors::ports::engine::{CgroupDriver, EngineError, EngineErrorKind, EngineInfo};
use postroad_runtime::locks::lock;
use serde_json::Value;
use tokio::{net::UnixStream, task::JoinSet, time::timeout};

pub(super) use self::multiplexed::Message;
pub use self::stream::Stream;
use self::version::ApiVersion;

/// The default timeout for a call. Starting a container takes about a second, or ten on a busy host.
const CALL_TIMEOUT: Duration = Duration::from_secs(20);

/// The timeout for version and info requests. It determines how quickly a hung engine is reported.
const INFO_TIMEOUT: Duration = Duration::from_secs(10);

/// The size limit for a buffered response. A list of a thousand containers is 2 MiB.
const RESPONSE_BYTES_MAX: usize = 16 << 20;

/// The length to which the engine's error messages are truncated.
const MESSAGE_CHARS_MAX: usize = 600;

const ESCAPED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'_').remove(b'.');

#[derive(Clone, Debug)]
pub struct Client {
    socket: Arc<Path>,
    /// The negotiated API version. It is kept until the engine becomes unreachable or rejects it.
    version: Arc<Mutex<Option<ApiVersion>>>,
}

/// An API request. It does not implement `Debug` because its body and headers may contain passwords.
pub struct Request {
    method: Method,
    /// The path without the API version prefix.
    path: String,
    headers: Vec<(&'static str, String)>,
    body: Bytes,
    timeout: Duration,
}

#[derive(Debug)]
pub struct Answer {
    pub status: StatusCode,
    /// Null if the body is empty, and a string if it is not JSON.
    pub body: Value,
}

impl Request {
    fn new(method: Method, path: String) -> Self {
        Self { method, path, headers: Vec::new(), body: Bytes::new(), timeout: CALL_TIMEOUT }
    }

    pub fn get(path: impl Into<String>) -> Self {
        Self::new(Method::GET, path.into())
    }

    pub fn post(path: impl Into<String>) -> Self {
        Self::new(Method::POST, path.into())
    }

    pub fn delete(path: impl Into<String>) -> Self {
        Self::new(Method::DELETE, path.into())
    }

    /// Sets a JSON body. Null means no body, because some calls reject any body.
    #[must_use]
    pub fn json(self, body: &Value) -> Self {
        if body.is_null() {
            return self;
        }
        Self { body: body.to_string().into(), ..self.header("content-type", "application/json".to_owned()) }
    }

    #[must_use]
    pub fn header(mut self, name: &'static str, value: String) -> Self {
        self.headers.push((name, value));
        self
    }

    #[must_use]
    pub fn timeout(self, timeout: Duration) -> Self {
        Self { timeout, ..self }
    }
}

impl Answer {
    /// Returns the body of a successful response. "Not Modified" counts as success, because the engine returns it for a
    /// container that is already started.
    ///
    /// # Errors
    /// Returns the engine's message for any error status.
    pub fn success(self) -> Result<Value, EngineError> {
        if self.status.as_u16() < 400 { Ok(self.body) } else { Err(refusal(self.status, self.message())) }
    }

    pub fn message(&self) -> &str {
        self.body["message"].as_str().or_else(|| self.body.as_str()).unwrap_or_default()
    }
}

/// Converts an error response into an [`EngineError`].
fn refusal(status: StatusCode, message: &str) -> EngineError {
    /// Messages from dockerd that indicate that containerd is unavailable, or that dockerd is shutting down.
    const UNAVAILABLE_MESSAGES: [&str; 5] =
        ["transport is closing", "connection error", "context deadline exceeded", "context canceled", "shutting down"];
    let is_away = status.is_server_error() && UNAVAILABLE_MESSAGES.iter().any(|words| message.contains(words));
    let kind = match status {
        StatusCode::NOT_FOUND => EngineErrorKind::Missing,
        StatusCode::BAD_GATEWAY | StatusCode::SERVICE_UNAVAILABLE | StatusCode::GATEWAY_TIMEOUT => {
            EngineErrorKind::Unanswered
        }
        _ if is_away => EngineErrorKind::Unanswered,
        _ => EngineErrorKind::Refused,
    };
    // Each layer of the runtime adds its own prefix. Strip the prefixes so that the root cause fits in a report.
    let cause = |text, wrapper| str::rsplit_once(text, wrapper).map_or(text, |(_, cause)| cause);
    let message = ["create failed: ", "unable to start container process: "].into_iter().fold(message, cause);
    let message: String = message.trim().chars().take(MESSAGE_CHARS_MAX).collect();
    let detail = if message.is_empty() { status.to_string() } else { message };
    EngineError::new(kind, format!("the container engine reported: {detail}"))
}

/// Percent-encodes a query value or a path segment.
pub fn escaped(text: &str) -> String {
    utf8_percent_encode(text, ESCAPED).to_string()
}

/// Builds the `filters` query parameter for a list request. Keys may be repeated.
pub fn filters(requested: &[(&str, &str)]) -> String {
    let mut keys = std::collections::BTreeMap::<&str, Vec<&str>>::new();
    for (key, value) in requested {
        keys.entry(key).or_default().push(value);
    }
    format!("filters={}", escaped(&serde_json::json!(keys).to_string()))
}

impl Client {
    /// Creates a client. It does not connect until the first call.
    pub fn new(socket: PathBuf) -> Self {
        Self { socket: socket.into(), version: Arc::default() }
    }

    pub fn socket(&self) -> &Path {
        &self.socket
    }

    /// # Errors
    /// See [`Self::call`].
    pub async fn get(&self, path: &str) -> Result<Value, EngineError> {
        self.call(Request::get(path)).await
    }

    /// # Errors
    /// See [`Self::call`].
    pub async fn post(&self, path: &str, body: &Value) -> Result<Value, EngineError> {
        self.call(Request::post(path).json(body)).await
    }

    /// # Errors
    /// See [`Self::call`].
    pub async fn delete(&self, path: &str) -> Result<(), EngineError> {
        self.call(Request::delete(path)).await.map(drop)
    }

    /// # Errors
    /// Fails if the engine is unreachable, times out, or rejects the request.
    pub async fn call(&self, request: Request) -> Result<Value, EngineError> {
        self.send(request).await?.success()
    }

    /// Sends a request and returns the complete response, regardless of its status.
    ///
    /// # Errors
    /// Fails if the engine is unreachable or times out.
    pub async fn send(&self, request: Request) -> Result<Answer, EngineError> {
        let reply = async {
            match self.exchange(&request).await? {
                Ok(response) => self.read(response).await,
                Err(refusal) => Ok(refusal),
            }
        };
        self.with_timeout(request.timeout, reply).await
    }

    /// Sends a request and returns a successful response. The caller reads the body and applies its own deadlines.
    ///
    /// # Errors
    /// See [`Self::call`].
    pub async fn open(&self, request: Request) -> Result<Response<Incoming>, EngineError> {
        let response = self.with_timeout(request.timeout, self.exchange(&request)).await?;
        response.map_err(|response| refusal(response.status, response.message()))
    }

    /// Sends a request and streams the successful response. The request's timeout applies to each chunk separately.
    ///
    /// # Errors
    /// See [`Self::call`].
    pub async fn stream(&self, request: Request) -> Result<Stream, EngineError> {
        let pause_max = request.timeout;
        Ok(Stream::new(self.clone(), self.open(request).await?.into_body(), pause_max))
    }

    /// Uploads an archive while it is still being written. The caller sets the deadline, because only the caller knows
    /// when the archive ends.
    pub(super) async fn upload(&self, path: &str, archive: Body) -> Result<Stream, EngineError> {
        let version = self.version().await?;
        let built = hyper::Request::post(format!("/v{version}{path}"))
            .header(header::HOST, "engine")
            .header(header::CONTENT_TYPE, "application/x-tar")
            .body(archive);
        let built = built.map_err(|error| EngineError::refused(format!("{path} is not a valid request: {error}")))?;
        let socket = UnixStream::connect(&self.socket).await.map_err(|error| self.unreachable(&error))?;
        let (mut sender, connection) =
            http1::handshake(TokioIo::new(socket)).await.map_err(|error| self.connection_error(&error))?;
        // Dropping the set closes the connection if the caller cancels before the response arrives.
        let mut task = JoinSet::new();
        task.spawn(connection);
        let response = sender.send_request(built).await.map_err(|error| self.connection_error(&error))?;
        task.detach_all();
        if response.status().as_u16() >= 400 {
            let reply = self.read(response).await?;
            return Err(refusal(reply.status, reply.message()));
        }
        Ok(Stream::new(self.clone(), response.into_body(), Duration::MAX))
    }

    /// Sends a request and returns the upgraded connection, which carries a command's input and output.
    pub(super) async fn upgrade(&self, request: Request) -> Result<Upgraded, EngineError> {
        let request = request.header("connection", "Upgrade".to_owned()).header("upgrade", "tcp".to_owned());
        hyper::upgrade::on(self.open(request).await?).await.map_err(|error| self.connection_error(&error))
    }

    /// Describes the engine, and renegotiates the API version.
    ///
    /// # Errors
    /// Fails like [`Self::call`], and also if the engine is too old or its containers cannot be fenced.
    pub async fn info(&self) -> Result<EngineInfo, EngineError> {
        let (_, about) = self.with_timeout(INFO_TIMEOUT, self.negotiate()).await?;
        let info = self.call(Request::get("/info").timeout(INFO_TIMEOUT)).await?;
        let is_rootless =
            info["SecurityOptions"].as_array().is_some_and(|all| all.iter().any(|option| option == "name=rootless"));
        if is_rootless || info["CgroupDriver"] == "none" {
            return Err(EngineError::unavailable(format!(
                "the container engine on {} is rootless or has no cgroups, so its containers cannot be fenced. Set \
                 workload.engine to an engine that runs as root",
                self.socket.display()
            )));
        }
        let text = |key: &str| about[key].as_str().unwrap_or_default();
        let is_podman = about["Components"][0]["Name"].as_str().is_some_and(|name| name.starts_with("Podman"));
        let is_systemd = info["CgroupDriver"] == "systemd";
        Ok(EngineInfo {
            version: format!("{} {}", if is_podman { "Podman" } else { "Docker" }, text("Version")),
            platform: format!("{}/{}", text("Os"), text("Arch")),
            cgroup_driver: if is_systemd { CgroupDriver::Systemd } else { CgroupDriver::Cgroupfs },
            is_podman,
            has_fixed_restart_policies: is_podman && !version::podman_changes_restart_policies(text("Version")),
        })
    }

    pub(super) async fn with_timeout<T>(
        &self,
        limit: Duration,
        call: impl Future<Output = Result<T, EngineError>>,
    ) -> Result<T, EngineError> {
        timeout(limit, call).await.unwrap_or_else(|_| Err(self.timeout_error(limit)))
    }

    /// Sends a request. Returns a successful response with its body unread, or an error response with its body read.
    async fn exchange(&self, request: &Request) -> Result<Result<Response<Incoming>, Answer>, EngineError> {
        let mut version = self.version().await?;
        // Retry at most once, because the second attempt uses a freshly negotiated version.
        let mut may_negotiate = true;
        loop {
            let response = self.request(request, &format!("/v{version}{}", request.path)).await?;
            if response.status().as_u16() < 400 {
                return Ok(Ok(response));
            }
            let reply = self.read(response).await?;
            if !(may_negotiate && reply.status == StatusCode::BAD_REQUEST && reply.message().contains("API version")) {
                return Ok(Err(reply));
            }
            version = self.negotiate().await?.0;
            may_negotiate = false;
        }
    }

    async fn version(&self) -> Result<ApiVersion, EngineError> {
        let known = *lock(&self.version);
        match known {
            Some(version) => Ok(version),
            None => Ok(self.negotiate().await?.0),
        }
    }

    /// Negotiates the API version, and returns it along with the engine's `/version` response.
    async fn negotiate(&self) -> Result<(ApiVersion, Value), EngineError> {
        let response = self.request(&Request::get(String::new()), "/version").await?;
        let about = self.read(response).await?.success().ok().filter(|about| about["ApiVersion"].is_string());
        let about = about.ok_or_else(|| {
            let socket = self.socket.display();
            EngineError::unavailable(format!(
                "{socket} does not appear to be a Docker or Podman socket. Check workload.engine"
            ))
        })?;
        let version = ApiVersion::choose(&about).map_err(|error| EngineError::unavailable(error.to_string()))?;
        *lock(&self.version) = Some(version);
        Ok((version, about))
    }

    /// Sends a request on a new connection, so that it cannot race with the engine closing an idle one.
    async fn request(&self, request: &Request, path: &str) -> Result<Response<Incoming>, EngineError> {
        let mut builder = hyper::Request::builder().method(&request.method).uri(path).header(header::HOST, "engine");
        for (name, value) in &request.headers {
            builder = builder.header(*name, value);
        }
        let built = builder.body(Full::new(request.body.clone()));
        let built = built.map_err(|error| EngineError::refused(format!("{path} is not a valid request: {error}")))?;
        let socket = UnixStream::connect(&self.socket).await.map_err(|error| self.unreachable(&error))?;
        // Boxed, because the connection state would otherwise enlarge every caller's future.
        let response =
            Box::pin(postroad_http::send(socket, built)).await.map_err(|error| self.connection_error(&error))?;
        Ok(response.into_response())
    }

    async fn read(&self, response: Response<Incoming>) -> Result<Answer, EngineError> {
        let status = response.status();
        let full = postroad_http::read_whole(response, RESPONSE_BYTES_MAX).await;
        let bytes = full.map_err(|error| self.connection_error(&error))?.into_body();
        let text = || Value::String(String::from_utf8_lossy(&bytes).into_owned());
        let body =
            if bytes.is_empty() { Value::Null } else { serde_json::from_slice(&bytes).unwrap_or_else(|_| text()) };
        Ok(Answer { status, body })
    }

    fn unreachable(&self, error: &io::Error) -> EngineError {
        *lock(&self.version) = None;
        let socket = self.socket.display();
        EngineError::unavailable(match error.kind() {
            io::ErrorKind::NotFound => {
                format!(
                    "the container engine's socket {socket} does not exist. Start the engine, or correct \
                     workload.engine"
                )
            }
            io::ErrorKind::PermissionDenied => {
                format!(
                    "this node does not have permission to use the container engine's socket {socket}. Run the node as \
                     root"
                )
            }
            io::ErrorKind::ConnectionRefused => {
                format!("no container engine is listening on {socket}. Start the engine")
            }
            io::ErrorKind::WouldBlock => {
                format!("the container engine on {socket} is not accepting connections. Check whether it is hung")
            }
            _ => format!("could not connect to the container engine on {socket}: {error}"),
        })
    }

    fn timeout_error(&self, limit: Duration) -> EngineError {
        let socket = self.socket.display();
        let seconds = limit.as_secs_f64();
        let message =
            format!("the container engine on {socket} did not respond within {seconds} s. Check whether it is hung");
        EngineError::new(EngineErrorKind::Unanswered, message)
    }

    fn connection_error(&self, error: &dyn std::fmt::Display) -> EngineError {
        *lock(&self.version) = None;
        let message = format!("lost the connection to the container engine on {}: {error}", self.socket.display());
        EngineError::new(EngineErrorKind::Unanswered, message)
    }
}
