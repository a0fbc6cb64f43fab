//! The real implementation of the ACME client port (RFC 8555). `postroad_cluster::certificate::orderer` decides each
//! step, and `transport` sends the HTTPS requests.

mod transport;

use std::time::Duration;

use instant_acme::{
    Account, AuthorizationStatus, ChallengeType, Error, Identifier, Key, NewOrder, Order, OrderStatus, Problem,
    RetryPolicy,
};
use postroad_actors::ports::acme::{AcmeClient, AcmeOrder, Pending};
use postroad_cluster::{
    certificate::{
        limits::{FAILURE_CHARS_MAX, ORDER_LEASE},
        orderer::Setback,
        record::{Authority, Challenge, FailureCause},
    },
    printable::cleaned,
};
use postroad_core::time::WallTime;
use postroad_trust::SecretValue;

use self::transport::Transport;
use super::certificates::LoadedCertificate;

/// The polling policy while the CA validates or issues. The order's deadline expires before this timeout does.
const POLLING: RetryPolicy = RetryPolicy::new().backoff(1.5).timeout(ORDER_LEASE);

const IN_SEQUENCE: &str = "the steps of an order come in their sequence";

/// An ACME client that connects to certificate authorities over HTTPS.
#[derive(Clone, Copy, Debug)]
pub struct SystemAcme;

impl AcmeClient for SystemAcme {
    fn account_key(&self) -> Result<SecretValue, Setback> {
        Ok(SecretValue::new(Key::generate_pkcs8().map_err(classify_error)?.1.secret_pkcs8_der().to_vec()))
    }

    fn open(&self, authority: Authority, host: String) -> Pending<'_, Box<dyn AcmeOrder>> {
        Box::pin(async move {
            let transport = Transport::new(&authority).await.map_err(Setback::authority)?;
            let directory = authority.directory;
            let order = SystemOrder { transport, directory, host, account: None, order: None, key: None };
            Ok(Box::new(order) as Box<dyn AcmeOrder>)
        })
    }
}

struct SystemOrder {
    transport: Transport,
    directory: String,
    host: String,
    account: Option<Account>,
    order: Option<Order>,
    /// The certificate's key, in PEM.
    key: Option<SecretValue>,
}

impl SystemOrder {
    /// Returns the challenge token, or `None` if the name is already validated. The library fetches the authorization
    /// only once.
    async fn token(&mut self, responds: bool) -> Result<Option<String>, Setback> {
        let mut authorizations = self.order.as_mut().expect(IN_SEQUENCE).authorizations();
        let authorization = authorizations.next().await.transpose().map_err(classify_error)?;
        let Some(mut authorization) =
            authorization.filter(|authorization| authorization.status == AuthorizationStatus::Pending)
        else {
            return Ok(None);
        };
        let challenge = authorization.challenge(ChallengeType::Http01);
        let mut challenge =
            challenge.ok_or_else(|| Setback::authority("the CA does not offer an HTTP-01 challenge"))?;
        if responds {
            challenge.set_ready().await.map_err(classify_error)?;
        }
        Ok(Some(challenge.token.clone()))
    }
}

impl AcmeOrder for SystemOrder {
    fn log_in<'a>(&'a mut self, pkcs8: &'a SecretValue) -> Pending<'a, ()> {
        Box::pin(async move {
            let key = Key::from_pkcs8_der(pkcs8.expose().into()).map_err(classify_error)?;
            let der = pkcs8.expose().to_vec().try_into().map_err(|_| classify_error(Error::KeyRejected))?;
            let builder = Account::builder_with_http(Box::new(self.transport.clone()));
            self.account =
                Some(builder.create_from_key((key, der), self.directory.clone()).await.map_err(classify_error)?.0);
            Ok(())
        })
    }

    fn deactivate(&mut self) -> Pending<'_, ()> {
        Box::pin(async move { self.account.clone().expect(IN_SEQUENCE).deactivate().await.map_err(classify_error) })
    }

    fn place(&mut self) -> Pending<'_, ()> {
        Box::pin(async move {
            let account = self.account.as_ref().expect(IN_SEQUENCE);
            let names = [Identifier::Dns(self.host.clone())];
            self.order = Some(account.new_order(&NewOrder::new(&names)).await.map_err(classify_error)?);
            Ok(())
        })
    }

    fn challenge(&mut self) -> Pending<'_, Option<Challenge>> {
        Box::pin(async move {
            let thumbprint = self.account.as_ref().expect(IN_SEQUENCE).key_thumbprint().to_owned();
            Ok(self.token(false).await?.map(|token| Challenge { token, thumbprint }))
        })
    }

    fn respond(&mut self) -> Pending<'_, ()> {
        Box::pin(async move { self.token(true).await.map(drop) })
    }

    fn await_proof(&mut self) -> Pending<'_, ()> {
        Box::pin(async move {
            let order = self.order.as_mut().expect(IN_SEQUENCE);
            if order.poll_ready(&POLLING).await.map_err(classify_error)? == OrderStatus::Ready {
                return Ok(());
            }
            // The error details are attached to the challenge.
            let mut authorizations = order.authorizations();
            let problem = match authorizations.next().await.transpose().map_err(classify_error)? {
                Some(mut authorization) => authorization
                    .refresh()
                    .await
                    .map_err(classify_error)?
                    .challenges
                    .iter()
                    .find_map(|challenge| challenge.error.clone()),
                None => None,
            };
            let unexplained =
                || Setback::Other(FailureCause::Validation, "the CA rejected the challenge response".to_owned());
            Err(problem.as_ref().map_or_else(unexplained, refused))
        })
    }

    fn finalize(&mut self) -> Pending<'_, ()> {
        Box::pin(async move {
            let key = self.order.as_mut().expect(IN_SEQUENCE).finalize().await.map_err(classify_error)?;
            self.key = Some(SecretValue::new(key.into_bytes()));
            Ok(())
        })
    }

    fn download(&mut self) -> Pending<'_, (SecretValue, WallTime)> {
        Box::pin(async move {
            let chain =
                self.order.as_mut().expect(IN_SEQUENCE).poll_certificate(&POLLING).await.map_err(classify_error)?;
            let key = self.key.as_ref().expect(IN_SEQUENCE);
            let pem = SecretValue::new([key.expose(), b"\n", chain.as_bytes()].concat());
            let unusable = |reason| Setback::authority(format!("the CA issued an unusable certificate: {reason}"));
            let expires = LoadedCertificate::ordered(&self.host, pem.expose()).map_err(unusable)?.validity.expires;
            Ok((pem, expires))
        })
    }

    fn retry_after(&self) -> Duration {
        self.transport.retry_after()
    }
}

/// Converts the CA's problem document. Its text is truncated here, because it is stored in the actor's journal.
fn refused(problem: &Problem) -> Setback {
    let kind = problem.r#type.as_deref().and_then(|kind| kind.rsplit(':').next()).unwrap_or("unknown");
    let detail = cleaned(problem.detail.as_deref().unwrap_or("no details"), FAILURE_CHARS_MAX);
    Setback::Refused { kind: cleaned(kind, FAILURE_CHARS_MAX), status: problem.status, detail }
}

fn classify_error(error: Error) -> Setback {
    let reason = match error {
        Error::Api(problem) => return refused(&problem),
        Error::Json(error) => format!("the CA sent an invalid ACME response: {error}"),
        other => other.to_string(),
    };
    Setback::authority(cleaned(&reason, FAILURE_CHARS_MAX))
}
