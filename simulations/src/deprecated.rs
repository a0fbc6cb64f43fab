//! The names that earlier releases had for items of this crate. The module `in_root` is exported at its root.
//! `docs/reference/compatibility.md` lists the names that cannot have their old meaning.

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
