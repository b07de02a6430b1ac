//! The parts of a parsed scenario, with the lists and ranges that a seed later resolves.

use zklab_ensemble::fault::amount::{AmountDistribution, Unit};
use zklab_ensemble::fault::step::StepOptions;
use zklab_ensemble::load::ClientKind;
use zklab_ensemble::load::canaries::CanaryConfig;

use super::action::WrittenAction;
use super::condition::{AfterTrigger, WhenCondition};

/// The `load` table of a scenario, which defines the workload.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LoadModel {
    /// Number of clients.
    pub clients: AmountDistribution,
    /// Candidate client implementations; the seed picks one.
    pub via: Vec<ClientKind>,
    /// Operations per second, summed over all clients.
    pub rate: AmountDistribution,
    /// The operations and their weights, such as `set=4,get=1`.
    pub mix: String,
    /// The requested session timeout, in microseconds.
    pub session_timeout: AmountDistribution,
    /// The clients that measure availability, if the scenario has any.
    pub(crate) canaries: Option<CanaryConfig>,
}

/// One step of a scenario, before the seed has resolved its choices.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct UnresolvedStep {
    /// The step's id.
    pub id: String,
    /// Line of the step in the scenario file.
    pub line: usize,
    /// Names of the applications that the step may refer to.
    pub apps: Vec<String>,
    /// Candidate actions; the seed picks one.
    pub do_: Vec<WrittenAction>,
    /// For `kill`: candidate failure modes, `process` or `host`.
    pub as_: Vec<String>,
    /// For partitions: candidate styles.
    pub style: Vec<String>,
    /// Heal the fault after this time.
    pub for_: Option<AmountDistribution>,
    /// For `kill`: restart the node after this time.
    pub restart_after: Option<AmountDistribution>,
    /// For `exec`: the program's timeout.
    pub within: Option<AmountDistribution>,
    /// Earliest start time.
    pub at: Option<AmountDistribution>,
    /// The step or event to wait for.
    pub after: Option<AfterTrigger>,
    /// The condition to wait for.
    pub when: Option<WhenCondition>,
    /// Number of times that the step runs.
    pub repeat: AmountDistribution,
    /// Time between two repetitions.
    pub every: AmountDistribution,
    /// Whether a failure of the step is ignored.
    pub optional: bool,
}

impl UnresolvedStep {
    /// Returns representative options for validation: the first of each list and the maximum of
    /// each range.
    pub(super) fn representative_options(&self) -> StepOptions {
        StepOptions {
            as_: self.as_.first().cloned(),
            style: self.style.first().cloned(),
            for_us: self.for_.as_ref().map(AmountDistribution::largest),
            restart_after_us: self.restart_after.as_ref().map(AmountDistribution::largest),
            within_us: self.within.as_ref().map(AmountDistribution::largest),
            apps: self.apps.clone(),
        }
    }
}

/// Definition of one kind of random faults.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RandomFaultSpec {
    /// Line of the definition in the scenario file.
    pub line: usize,
    /// The kind: `partition`, `process`, `link`, `disk` or `clock`.
    pub kind: String,
    /// Candidate actions.
    pub do_: Vec<String>,
    /// For partitions: candidate styles.
    pub style: Vec<String>,
    /// Candidate node selectors. The default depends on the kind.
    pub on: Vec<String>,
    /// Probability of this kind, relative to the others.
    pub weight: u64,
    /// How long each fault stays active.
    pub hold: AmountDistribution,
    /// For `process`: whether at most a minority of the voters may be down at once.
    pub keeps_quorum: bool,
    /// For `link`: the name, unit and range of each link setting.
    pub settings: Vec<(String, Unit, AmountDistribution)>,
}

/// The `final` table of a scenario, which defines the convergence phase.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FinalModel {
    /// The faults to heal first.
    pub heal: FinalHeal,
    /// The conditions and actions that follow, in order.
    pub then: Vec<FinalCondition>,
}

/// Which faults are healed at the start of the convergence phase.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum FinalHeal {
    /// Heal all faults.
    All,
    /// Heal a quorum of nodes that the seed chooses. The other nodes keep their faults.
    RandomCore,
    /// Heal only these nodes, which form a quorum.
    Core(Vec<String>),
}

/// One condition or action of the convergence phase.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum FinalCondition {
    /// The healed core nodes elect a leader and serve within this many microseconds.
    CoreServes(u64),
    /// Heal all remaining faults.
    HealAll,
    /// All nodes serve within this many microseconds.
    AllServe(u64),
    /// All data trees are equal within this many microseconds.
    DigestEqual(u64),
    /// Kill and start all servers, and compare the data trees that they load.
    Reload,
}
