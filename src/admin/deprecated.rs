//! Deprecated names that earlier releases used for this crate's items. Each module `in_PATH` is re-exported at that
//! path. `docs/reference/compatibility.md` lists the names whose old meaning could not be preserved.

use crate::model::tree::ActorCondition;

pub(crate) mod in_console_grid {
    use crate::{
        console::grid::Grid,
        model::{health::Mesh, topology::Topology},
    };

    #[deprecated(note = "use `health::health`")]
    pub fn health(page: &Mesh) -> Vec<Grid> {
        crate::console::grid::health::health(page)
    }

    #[deprecated(note = "use `topology::topology`")]
    pub fn topology(page: &Topology) -> Vec<Grid> {
        crate::console::grid::topology::topology(page)
    }
}

pub(crate) mod in_model {
    #[deprecated(note = "use `model::alerts`")]
    pub mod alarms {
        use postroad_actors::problem::Problem;
        use postroad_cluster::id::NodeId;

        pub use crate::model::alerts::{alerts as alarms, own_severity};
        use crate::model::{alerts::alerts_of_each, overview::NodeCard};

        pub fn alarms_of_each(known: Vec<Problem>, cards: &[NodeCard], me: NodeId) -> Vec<(Problem, Option<String>)> {
            let fleet: Vec<Problem> = known.iter().filter(|problem| !problem.local).cloned().collect();
            alerts_of_each(known, &fleet, cards, me)
        }
    }
}

pub(crate) mod in_model_media {
    pub use postroad_host::output::media::{mark_drained, metrics};
}

impl ActorCondition {
    #[deprecated(note = "use `Healthy`")]
    #[allow(non_upper_case_globals, reason = "it stands for a variant")]
    pub const Well: Self = Self::Healthy;
}
