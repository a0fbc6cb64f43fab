//! Re-exports the container driver's additions to the replica runner: images, adopted containers, and access to a
//! replica's containers.

pub use super::{
    containers::{ContainerHandle, ContainerSetup, Preparation},
    replica::ContainerDriver,
};
