//! The names that earlier releases had for items of this crate. Each module `in_PATH` is exported at that path.

pub(crate) mod in_system_logging {
    use crate::{config::Log, output::errors::Failure, system::logging::start_in};

    #[deprecated(note = "use `start_in` without a file")]
    pub fn start(log: &Log) -> Result<(), Failure> {
        start_in(log, None)
    }
}
