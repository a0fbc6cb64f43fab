//! The names that earlier releases had for items of this crate. Each module `in_PATH` is exported at that path.
//! `docs/reference/compatibility.md` lists the names that cannot have their old meaning.

pub(crate) mod in_root {
    #[deprecated(note = "use `ingress`")]
    pub mod http {
        pub use postroad_services::ingress::*;
    }
}

pub(crate) mod in_cli {
    #[deprecated(note = "use `cli::media`")]
    pub mod agent {
        #[deprecated(note = "use `cli::media::Command`")]
        pub type Command = crate::cli::media::Command;
    }
}
