//! Deprecated names of this crate's items from earlier releases. Each `in_PATH` module is re-exported at that path.

pub(crate) mod in_system_logging {
    use crate::{config::Log, output::errors::Failure, system::logging::start_in};

    #[deprecated(note = "use `start_in` without a file")]
    pub fn start(log: &Log) -> Result<(), Failure> {
        start_in(log, None)
    }
}
