//! Verifies the credential of a request, and ends its response when the credential is no longer valid.
//!
//! A credential is a token or the key from `console --web`, sent in the `Authorization` header. No cookie is used,
//! because a browser would send it to every port on the machine.

use std::{net::SocketAddr, time::Duration};

use axum::{
    body::{Body, HttpBody as _},
    http::{HeaderValue, StatusCode, header},
    response::Response,
};
use futures_util::StreamExt as _;
use postroad_cluster::id::Name;
use postroad_host::output::errors::Failure;
use tokio::time::sleep;

use super::{
    request::RequestHead,
    responses::{plain, refusal},
    source::Source,
};
use crate::console::actions::{Identity, Role, wrong_token};

/// How often the credential of an open stream is verified again. Each check reads two small files.
const RECHECK_INTERVAL: Duration = Duration::from_secs(1);

/// Makes a browser ask for a password, which it then sends only to this scheme, host and port.
const PASSWORD_CHALLENGE: &str = "Basic realm=\"postroad console, the password is a token\", charset=\"UTF-8\"";

/// Makes the console's script forget its key (RFC 6750, 3.1). A browser does not ask for a password.
const INVALID_TOKEN_CHALLENGE: &str = "Bearer error=\"invalid_token\"";

const HINT: &str = "Open the address that postroad console --web prints";

/// The error for a request that needs a credential and has none.
pub(super) fn token_missing() -> Failure {
    Failure::refused("TOKEN_MISSING", "this request requires a token").hint(format!(
        "{HINT}, or send a token as a bearer token or as the password. Create one on the node's host: postroad console \
         --make-token NAME --role read"
    ))
}

/// A credential that was valid when its request arrived.
pub(super) struct Credential {
    secret: String,
    pub(super) identity: Identity,
}

impl Credential {
    /// Verifies the secret of a request.
    ///
    /// # Errors
    ///
    /// Returns `TOKEN_MISSING`, `TOKEN_WRONG` after a delay, or `TOKEN_RATE_LIMITED` if too many wrong tokens arrive
    /// concurrently.
    pub(super) async fn verify(source: &Source, request: &RequestHead) -> Result<Self, Failure> {
        let secret = request.secret().ok_or_else(token_missing)?;
        if let Some(identity) = source.identify(&secret).await? {
            return Ok(Self { secret, identity });
        }
        match source {
            Source::Node(node) => {
                node.authenticator.wait().await?;
                Err(wrong_token(Role::Read))
            }
            Source::Afar(_) => Err(Failure::refused("TOKEN_WRONG", "invalid key for this console").hint(HINT)),
        }
    }

    /// The holder's name, if the holder may read logs and run operations.
    pub(super) fn operator(&self) -> Result<Name, Failure> {
        if self.identity.role < Role::Operate {
            let token = "postroad console --make-token NAME --role operate";
            return Err(wrong_token(Role::Operate).hint(format!("{HINT}, or create a token on this host: {token}")));
        }
        Ok(self.identity.name.clone())
    }

    /// Makes a streamed response end when the credential is revoked, expires or changes its role.
    pub(super) fn limit(self, source: Source, response: Response) -> Response {
        if response.body().size_hint().exact().is_some() {
            return response;
        }
        let revoked = async move {
            loop {
                sleep(RECHECK_INTERVAL).await;
                if source.identify(&self.secret).await.ok().flatten().as_ref() != Some(&self.identity) {
                    tracing::info!(name = %self.identity.name, "console stream closed, because its token is not valid");
                    return;
                }
            }
        };
        response.map(|body| Body::from_stream(body.into_data_stream().take_until(revoked)))
    }
}

/// Responds to a request that has no valid credential.
pub(super) fn denied(from: SocketAddr, request: &RequestHead, failure: &Failure) -> Response {
    tracing::info!(%from, code = %failure.code, "console access denied");
    if failure.code == "TOKEN_RATE_LIMITED" {
        return plain(StatusCode::TOO_MANY_REQUESTS, "text/plain", failure.to_string());
    }
    let mut response = if request.is_bearer() && from.ip().to_canonical().is_loopback() {
        refusal(failure)
    } else {
        plain(StatusCode::UNAUTHORIZED, "text/plain", failure.to_string())
    };
    let challenge = match (request.is_bearer(), &*failure.code) {
        (false, _) => PASSWORD_CHALLENGE,
        (true, "TOKEN_WRONG") => INVALID_TOKEN_CHALLENGE,
        (true, _) => "Bearer",
    };
    response.headers_mut().insert(header::WWW_AUTHENTICATE, HeaderValue::from_static(challenge));
    response
}
