//! Level 3: what release 0.3.0 writes, where later levels have another shape.

pub(super) mod custodian;
