//! TLS certificates for the ingress. `certificates` selects the certificate for each client, and `acme` orders new
//! certificates.

pub(super) mod acme;
pub(super) mod certificates;
