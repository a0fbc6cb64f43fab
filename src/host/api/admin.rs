//! A balancer's admin port, which serves JSON status and metrics on loopback.
//!
//! It has no tokens. Only root and the balancer's own user get the complete status. Other users get its numbers, and
//! the names and states in `PUBLIC_TEXTS`.

use std::{net::SocketAddr, sync::Arc, time::Duration};

use axum::{
    Router,
    extract::{ConnectInfo, State},
    http::{HeaderMap, Method, StatusCode, header},
    response::{IntoResponse, Response},
    routing::get,
};
use serde::Serialize;
use serde_json::Value;
use tokio::{
    net::{TcpListener, TcpStream},
    sync::Mutex,
};

use super::{
    exchange::{self, status_of},
    local_client::{is_local_host, is_own_user},
};
use crate::{
    output::{errors::Failure, result::Output},
    system::handover::kept::{self, Keeping},
};

/// How long `status` waits for the admin port.
const TIMEOUT: Duration = Duration::from_secs(5);

/// The fields of a status whose text any user may read. Other texts quote servers and clients: an error may name a
/// database account, and a media namespace may be all that a client needs to watch a stream.
const PUBLIC_TEXTS: [&str; 11] = [
    "address",
    "ambiguous",
    "node",
    "port",
    "primary",
    "probe_error_code",
    "relay",
    "role",
    "state",
    "successor",
    "version",
];

/// Replaces every other text. The field stays, because its presence is part of the state.
const HIDDEN: &str = "(hidden)";

/// A bound admin port.
pub struct AdminListener {
    listener: TcpListener,
    address: SocketAddr,
    keeping: Keeping,
}

impl AdminListener {
    /// Binds the loopback address `address`. `set_by` is the key or flag that configured it.
    ///
    /// # Errors
    /// Fails if the address is in use or cannot be bound.
    #[allow(clippy::unused_async, reason = "programs await it")]
    pub async fn bind(address: SocketAddr, set_by: &str) -> Result<Self, Failure> {
        let failed = |error: std::io::Error| {
            Failure::failed("SOCKET", format!("could not listen on {address} for status and metrics: {error}"))
                .hint(format!("Choose another address with {set_by}"))
        };
        let (listener, keeping) = kept::tcp(address).map_err(failed)?;
        let address = listener.local_addr().map_err(failed)?;
        Ok(Self { listener, address, keeping })
    }

    pub const fn address(&self) -> SocketAddr {
        self.address
    }

    /// Serves the result of `status`, and the metrics that `metrics` derives from it, until the future is dropped.
    pub async fn serve<S, F, A>(self, status: F, metrics: fn(&S) -> String)
    where
        S: Serialize + 'static,
        F: Fn() -> A + Clone + Send + Sync + 'static,
        A: Future<Output = Result<S, Failure>> + Send + 'static,
    {
        let address = self.address;
        // A lookup reads the kernel's whole socket table, so only one runs at a time.
        let lookups = Arc::new(Mutex::new(()));
        let as_json = move |State(status): State<F>, ConnectInfo(from): ConnectInfo<SocketAddr>, headers: HeaderMap| async move {
            let host = headers.get(header::HOST).and_then(|host| host.to_str().ok()).unwrap_or(exchange::HOST);
            let lookup = lookups.lock().await;
            let is_trusted = (host == exchange::HOST || is_local_host(host)) && is_own_user(from, address).await;
            drop(lookup);
            match status().await.map(|status| serde_json::json!(status)) {
                Ok(status) if is_trusted => json(StatusCode::OK, &Output::new(status, "").envelope()),
                Ok(status) => json(StatusCode::OK, &public_status(status).envelope()),
                Err(failure) => json(status_of(&failure), &failure.envelope()),
            }
        };
        let as_metrics = move |State(status): State<F>| async move {
            match status().await {
                Ok(status) => ([(header::CONTENT_TYPE, "text/plain; version=0.0.4")], metrics(&status)).into_response(),
                Err(failure) => (status_of(&failure), failure.to_string()).into_response(),
            }
        };
        let routes = Router::new().route("/status", get(as_json)).route("/metrics", get(as_metrics)).with_state(status);
        if let Err(error) = axum::serve(self.listener, routes.into_make_service_with_connect_info::<SocketAddr>()).await
        {
            tracing::error!(%error, "admin port stopped");
        }
        drop(self.keeping);
    }
}

/// Hides all text in a status, except in the fields that [`PUBLIC_TEXTS`] lists. `field` is the name of `value`.
fn hide_texts(field: &str, value: &mut Value) {
    match value {
        Value::String(text) if !text.is_empty() && !PUBLIC_TEXTS.contains(&field) => HIDDEN.clone_into(text),
        Value::Array(items) => items.iter_mut().for_each(|item| hide_texts(field, item)),
        Value::Object(fields) => fields.iter_mut().for_each(|(field, value)| hide_texts(field, value)),
        _ => {}
    }
}

/// The status for a user other than root and the balancer's own.
fn public_status(mut status: Value) -> Output {
    hide_texts("", &mut status);
    let warning = "errors, reasons and namespaces are hidden. To see them, run the command as root";
    Output::new(status, "").warn([warning.to_owned()])
}

fn json(status: StatusCode, body: &Value) -> Response {
    (status, [(header::CONTENT_TYPE, "application/json")], body.to_string()).into_response()
}

/// Requests the status of the balancer whose admin port is at `address`.
///
/// # Errors
/// Fails if no balancer listens there or the balancer does not respond.
pub async fn ask(address: SocketAddr) -> Result<Output, Failure> {
    let absent = |error: std::io::Error| {
        Failure::unreachable(format!("could not connect to a balancer on {address}: {error}")).hint(
            "Start it with postroad balancer database --config proxy.toml, or pass its port with --admin. A media \
             balancer has an admin port only if it was started with --admin. For a cluster's media balancers, run: \
             postroad media status",
        )
    };
    let exchange = async {
        let stream = TcpStream::connect(address).await.map_err(absent)?;
        let request = exchange::request(Method::GET, "/status", None, "")?;
        let response = exchange::exchange(stream, request)
            .await
            .map_err(|error| Failure::unreachable(format!("the balancer on {address} stopped responding: {error}")))?;
        exchange::parse(response.status().as_u16(), response.body())
    };
    let expired =
        |_| Failure::timed_out(format!("the balancer on {address} did not respond within {} s", TIMEOUT.as_secs()));
    tokio::time::timeout(TIMEOUT, exchange).await.map_err(expired)?
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn text_is_hidden_unless_its_field_is_listed() {
        let status = |text: &str| {
            json!({
                "primary": "db-1",
                "ambiguous": ["db-1", "db-2"],
                "nodes": [{ "node": "db-1", "healthy": false, "failures": 3, "probe_error": text, "aside": null }],
                "namespaces": [{ "namespace": text, "relay": "fra", "viewers": 2, "reason": "" }],
                "a_new_field": [text],
            })
        };
        assert_eq!(public_status(status("hunter2")).data, status(HIDDEN));
    }
}
