//! The port for ordering certificates from an ACME CA (RFC 8555).

use std::{fmt, future::Future, pin::Pin, time::Duration};

use postroad_cluster::certificate::{
    orderer::Setback,
    record::{Authority, Challenge},
};
use postroad_core::time::WallTime;
use postroad_trust::SecretValue;

/// A step in progress. Dropping it cancels the step.
pub type Pending<'a, T> = Pin<Box<dyn Future<Output = Result<T, Setback>> + Send + 'a>>;

/// Connects to CAs and generates account keys.
pub trait AcmeClient: Send + Sync + fmt::Debug + 'static {
    /// Generates the private key for a new account.
    fn account_key(&self) -> Result<SecretValue, Setback>;

    /// Prepares an order for a host name, without contacting the CA.
    fn open(&self, authority: Authority, host: String) -> Pending<'_, Box<dyn AcmeOrder>>;
}

/// One certificate order. Its methods are called in the order listed, and a failed step may be retried.
pub trait AcmeOrder: Send + Sync {
    /// Logs in. The CA returns the existing account for a known key, and otherwise creates one (RFC 8555, 7.3.1).
    fn log_in<'a>(&'a mut self, key: &'a SecretValue) -> Pending<'a, ()>;

    /// Deactivates the account. Another login follows.
    fn deactivate(&mut self) -> Pending<'_, ()>;

    fn place(&mut self) -> Pending<'_, ()>;

    /// Returns the challenge, or `None` if the CA has cached an earlier validation.
    fn challenge(&mut self) -> Pending<'_, Option<Challenge>>;

    /// Asks the CA to validate the challenge response.
    fn respond(&mut self) -> Pending<'_, ()>;

    /// Polls until the CA accepts or rejects the validation.
    fn await_proof(&mut self) -> Pending<'_, ()>;

    /// Generates the certificate's key and requests the certificate.
    fn finalize(&mut self) -> Pending<'_, ()>;

    /// Polls until the certificate is issued. Returns the key and chain in the format that the ingress reads, and the
    /// expiry time.
    fn download(&mut self) -> Pending<'_, (SecretValue, WallTime)>;

    /// The retry delay that the CA requested in its last error.
    fn retry_after(&self) -> Duration;
}
