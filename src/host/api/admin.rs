//! A balancer's admin port, which serves JSON status and metrics. It has no authentication, so it listens only on
//! loopback.

use std::{net::SocketAddr, time::Duration};

use axum::{
    Router,
    extract::State,
    http::{Method, StatusCode, header},
    response::{IntoResponse, Response},
    routing::get,
};
use serde::Serialize;
use tokio::net::{TcpListener, TcpStream};

use super::exchange::{self, status_of};
use crate::{
    output::{errors::Failure, result::Output},
    system::handover::kept::{self, Keeping},
};

/// How long `status` waits for the admin port.
const TIMEOUT: Duration = Duration::from_secs(5);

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
        let as_json = |State(status): State<F>| async move {
            match status().await {
                Ok(status) => json(StatusCode::OK, &Output::new(serde_json::json!(status), "").envelope()),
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
        if let Err(error) = axum::serve(self.listener, routes).await {
            tracing::error!(%error, "admin port stopped");
        }
        drop(self.keeping);
    }
}

fn json(status: StatusCode, body: &serde_json::Value) -> Response {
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
