//! Deprecated names of this crate's items from earlier releases. The `in_root` module is re-exported at the crate root.
//! `docs/reference/compatibility.md` lists the names whose old meaning could not be kept.

use postroad_actors::ports::alert::OutgoingAlert;

use crate::alert::SimReceiver;

pub(crate) mod in_root {
    #[deprecated(note = "use `replicas`")]
    pub mod copies {
        #[deprecated(note = "use `replicas::SimReplicas`")]
        pub type SimCopies = crate::replicas::SimReplicas;
    }

    #[deprecated(note = "use `probe`")]
    pub mod knock {
        pub use crate::probe::SimServerProbes as SimKnocker;
    }
}

impl SimReceiver {
    #[deprecated(note = "use `messages`")]
    #[must_use]
    pub fn notifications(&self) -> Vec<OutgoingAlert> {
        self.messages()
    }
}
