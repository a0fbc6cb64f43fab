//! The certificates of the ingress: `certificates` chooses the one that a client gets, and `acme` orders them.

pub(super) mod acme;
pub(super) mod certificates;
