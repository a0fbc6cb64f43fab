//! The JSON types and the endpoints that a node and its clients share.
