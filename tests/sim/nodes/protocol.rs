//! The protocols that a simulated strict cluster can run.

use ringlane_simulation::Shape;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Protocol {
    /// The replicated log of a store.
    Leader,
    /// The replicated logs of a sharded store.
    Groups,
    /// The quorums of release 0.2.0, which an upgraded cluster runs until it is finalized.
    Coordinators,
}

impl Protocol {
    /// Runs a scripted case under each protocol. The output of a failed test names the last one.
    pub fn for_each(case: impl Fn(Self)) {
        for protocol in [Self::Leader, Self::Groups, Self::Coordinators] {
            println!("{protocol:?}");
            case(protocol);
        }
    }

    /// Call this after changing the settings, from which the log derives its limits.
    pub fn apply(self, shape: Shape) -> Shape {
        match self {
            Self::Leader => shape.with_replicated_log(),
            Self::Groups => shape.with_groups(),
            Self::Coordinators => shape,
        }
    }
}
