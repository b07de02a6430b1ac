//! Resolves a scenario and a seed to a plan, in which every random choice has been made.
//!
//! The same file and seed give an identical plan on every host. Each part of a scenario has its own
//! random generator, so a change in one part does not affect the choices of the others.

pub(crate) mod random_faults;
pub(crate) mod servers;
pub mod shrink;
mod step;
pub(crate) mod to_toml;

use std::collections::HashMap;

use zkd_proto::prng::Prng;
use zklab_base::error::LabError;
use zklab_base::id::NodeId;
use zklab_ensemble::cluster::select;
use zklab_ensemble::disk::InterceptMode;
use zklab_ensemble::fault::LinkProfile;
use zklab_ensemble::fault::client::ClientRequest;
use zklab_ensemble::fault::definition::RequiredLabFeatures;
use zklab_ensemble::fault::link_settings::LinkSetRequest;
use zklab_ensemble::fault::request::FaultRequest;
use zklab_ensemble::fault::step::{ParsedStep, StepOptions};
use zklab_ensemble::load::ClientKind;
use zklab_ensemble::load::canaries::CanaryConfig;
use zklab_ensemble::supervisor::description::LabDescription;
use zklab_ensemble::supervisor::protocol::HexSeed;
use zklab_net::links::NetKind;
use zklab_net::links::link::LinkFaults;
use zklab_net::relay::ClientFault;

pub use self::step::{PlannedStep, StepTrigger};
use crate::spec::action::Action;
use crate::spec::condition::AfterTrigger;
use crate::spec::expect::{EnabledChecks, Expectations};
use crate::spec::{FinalCondition, FinalHeal, Scenario, UnresolvedStep, private};

/// A scenario with all random choices resolved.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Plan {
    /// Name shown in reports.
    pub name: String,
    /// The scenario's file name without its extension.
    pub stem: String,
    /// The scenario's path, as the user gave it.
    pub file: String,
    /// The seed that determined the choices.
    pub seed: HexSeed,
    /// Minimum duration of the run, in microseconds.
    pub duration_us: u64,
    /// The lab to create.
    pub lab: LabDescription,
    /// Number of workload clients.
    pub clients: u32,
    /// The client implementation that the workload uses.
    pub via: ClientKind,
    /// Operations per second, summed over all clients.
    pub rate: u32,
    /// The workload's operations and their weights.
    pub mix: String,
    /// The session timeout in microseconds.
    pub session_timeout_us: u64,
    /// The clients that measure availability, if the scenario has any.
    pub canaries: Option<CanaryConfig>,
    /// The explicit steps, followed by the random faults.
    pub steps: Vec<PlannedStep>,
    /// Whether the scenario asks for random faults and none was drawn.
    pub lacks_random_faults: bool,
    /// The faults to heal at the start of the convergence phase.
    pub heal: FinalHeal,
    /// The conditions and actions of the convergence phase, in order.
    pub then: Vec<FinalCondition>,
    /// The expectations.
    pub expect: Expectations,
    /// The enabled checks.
    pub check: EnabledChecks,
}

impl Plan {
    /// Returns the plan as it may be printed, which cannot run if it had secrets.
    #[must_use]
    pub fn without_secrets(&self) -> Self {
        let mut plan = self.clone();
        private::conceal(&mut plan.lab.setup.settings).expect("a hidden value has no blank");
        for app in &mut plan.lab.setup.apps {
            app.command = private::shown_command(app);
        }
        for step in &mut plan.steps {
            step.written = private::shown_action(&step.written);
        }
        plan
    }

    /// Resolves a scenario with a seed.
    ///
    /// # Errors
    /// Fails if a step names a node that does not exist with this seed's lab size.
    pub fn from_scenario(scenario: &Scenario, seed: HexSeed) -> Result<Self, LabError> {
        let mut root = Prng::new(seed.0);
        let [mut lab, mut load, mut steps, mut faults, mut end] = [(); 5].map(|()| root.fork());
        let to_u8 = |amount: u64| u8::try_from(amount).unwrap_or(u8::MAX);
        let to_u32 = |amount: u64| u32::try_from(amount).unwrap_or(u32::MAX);

        let nodes = to_u8(scenario.lab.nodes.draw(&mut lab));
        let duration_us = scenario.duration.draw_time(&mut lab);
        let profiles = &scenario.lab.profile;
        let description = LabDescription {
            nodes,
            observers: to_u8(scenario.lab.observers.draw(&mut lab)),
            tick_us: scenario.lab.tick.draw_time(&mut lab),
            net: scenario.lab.net,
            data: lab.pick(&scenario.lab.data).clone(),
            profile: (!profiles.is_empty()).then(|| lab.pick(profiles).clone()),
            setup: scenario.lab.setup_with(|values| lab.pick(values)),
        };

        let mut plan = Self {
            name: scenario.name.clone(),
            stem: scenario.stem.clone(),
            file: scenario.file.clone(),
            seed,
            duration_us,
            lab: description,
            clients: to_u32(scenario.load.clients.draw(&mut load)),
            rate: to_u32(scenario.load.rate.draw(&mut load)),
            via: if let [only] = scenario.load.via[..] {
                only
            } else {
                *load.pick(&scenario.load.via)
            },
            mix: scenario.load.mix.clone(),
            session_timeout_us: scenario.load.session_timeout.draw_time(&mut load),
            canaries: scenario.load.canaries.clone(),
            steps: Vec::new(),
            lacks_random_faults: false,
            heal: scenario.finale.heal.clone(),
            then: scenario.finale.then.clone(),
            expect: scenario.expect.clone(),
            check: scenario.check.clone(),
        };

        if plan.heal == FinalHeal::RandomCore {
            plan.heal = FinalHeal::Core(random_quorum(nodes, &mut end));
        }

        plan.draw_steps(scenario, &mut steps, &mut faults)
            .map_err(|failure| LabError {
                cause: format!(
                    "{}: with seed {seed} the lab has {} nodes, and {}",
                    plan.file,
                    plan.total_nodes(),
                    failure.cause
                ),
                ..failure
            })?;
        Ok(plan)
    }

    /// Draws and parses the scenario's steps, and then its random faults.
    fn draw_steps(
        &mut self,
        scenario: &Scenario,
        steps: &mut Prng,
        faults: &mut Prng,
    ) -> Result<(), LabError> {
        self.steps = resolve(&scenario.steps, steps)?;
        if !scenario.faults.is_empty() {
            let random = random_faults::draw(scenario, self, faults)?;
            self.lacks_random_faults = random.is_empty();
            self.steps.extend(random);
        }
        self.check_targets()
    }

    /// Checks that the plan's lab has every node that a step names.
    fn check_targets(&self) -> Result<(), LabError> {
        let last_node = self.last_node();
        self.steps
            .iter()
            .try_for_each(|step| step.check_targets(last_node))
    }

    /// Returns the sites of the plan's link profile, with the nodes up to `last_node`.
    pub(crate) fn sites(&self, last_node: u8) -> Result<Vec<Vec<NodeId>>, LabError> {
        let profile = self.lab.profile.as_deref().map(LinkProfile::open);
        let count = profile
            .transpose()?
            .map_or(0, |profile| profile.site_count());
        Ok(select::group_by_site((1..=last_node).map(NodeId), count))
    }

    /// Checks that a new lab for this plan has every site that a step selects.
    ///
    /// # Errors
    /// Fails with the first step whose site is missing.
    pub fn check_sites(&self) -> Result<(), LabError> {
        for step in &self.steps {
            let names = step.target_names();
            let selectors = names.iter().filter_map(|name| name.split('@').next());
            for number in selectors.filter_map(select::parse_site) {
                let sites = self.sites(self.last_node())?;
                select::nodes_of_site(&sites, number).map_err(|why| LabError {
                    cause: format!("step {:?} ({}): {}", step.id, step.text(), why.cause),
                    ..why
                })?;
            }
        }
        Ok(())
    }

    /// Returns the number of voters and observers.
    #[must_use]
    pub fn total_nodes(&self) -> u8 {
        self.lab.total_nodes()
    }

    /// Returns the highest node id that can occur, including nodes that steps add.
    #[must_use]
    pub fn last_node(&self) -> u8 {
        self.parsed_steps()
            .fold(self.total_nodes(), |last, (_, parsed)| {
                last.saturating_add(matches!(parsed.request, FaultRequest::Add(_)).into())
            })
    }

    /// Renders the plan as a scenario file without random choices.
    #[must_use]
    pub fn to_toml(&self) -> String {
        to_toml::render_plan(self)
    }

    /// Returns the first step that requires emulated links.
    #[must_use]
    pub fn first_step_needing_links(&self) -> Option<&PlannedStep> {
        let cut = self.parsed_steps().find(|(_, parsed)| parsed.needs.links);
        cut.map(|(step, _)| step)
    }

    /// Checks that this kind of network can imitate the link faults of all steps.
    pub fn check_link_faults(&self, net: NetKind) -> Result<(), LabError> {
        for (step, parsed) in self.parsed_steps() {
            if let FaultRequest::LinkSet(LinkSetRequest { change, .. }) = &parsed.request {
                let mut link = LinkFaults::default();
                change.apply(&mut link);
                net.check_faults(&link).map_err(|why| LabError {
                    cause: format!("step {:?} ({}): {}", step.id, step.text(), why.cause),
                    ..why
                })?;
            }
        }
        Ok(())
    }

    /// Returns the disk interception that the steps require.
    #[must_use]
    pub fn intercept_mode(&self) -> InterceptMode {
        let actions = self.parsed_steps().map(|(_, parsed)| parsed.needs.disks);
        actions.max().unwrap_or_default()
    }

    /// Returns a step that requires the highest level of disk interception, if any step requires
    /// one.
    #[must_use]
    pub fn step_needing_disk_intercept(&self) -> Option<&PlannedStep> {
        let watching = self
            .parsed_steps()
            .filter(|(_, parsed)| parsed.needs.disks != InterceptMode::No);
        watching
            .max_by_key(|(_, parsed)| parsed.needs.disks)
            .map(|(step, _)| step)
    }

    /// Returns the first step that skews a clock.
    #[must_use]
    pub fn first_step_skewing_clock(&self) -> Option<&PlannedStep> {
        let found = self.parsed_steps().find(|(_, parsed)| parsed.needs.clocks);
        found.map(|(step, _)| step)
    }

    /// Returns true if the steps may leave faults that need healing. A user program can inject any
    /// fault.
    #[must_use]
    pub(crate) fn may_leave_faults(&self) -> bool {
        let mut actions = self.parsed_steps();
        actions.any(|(_, ParsedStep { needs, request, .. })| {
            *needs != RequiredLabFeatures::default() || matches!(request, FaultRequest::Client(_))
        }) || self.has_commands()
    }

    /// Returns the client faults of the steps.
    pub(crate) fn client_faults(&self) -> impl Iterator<Item = &ClientFault> {
        self.parsed_steps()
            .filter_map(|(_, parsed)| match &parsed.request {
                FaultRequest::Client(ClientRequest::Inject { fault, .. }) => Some(fault),
                _ => None,
            })
    }

    /// Returns true if the plan asks for the client relay, or has a client fault.
    pub(crate) fn needs_relay(&self) -> bool {
        self.lab.setup.forces_relay || self.client_faults().next().is_some()
    }

    /// Returns true if a step runs a program of the user.
    pub(crate) fn has_commands(&self) -> bool {
        self.steps.iter().any(|step| step.exec_command().is_some())
    }

    /// Returns each fault step with its parsed action.
    pub(crate) fn parsed_steps(&self) -> impl Iterator<Item = (&PlannedStep, &ParsedStep)> {
        self.steps
            .iter()
            .filter_map(|step| Some((step, step.fault()?)))
    }

    /// Returns the workload's seed, which is independent of the run's other random streams.
    #[must_use]
    pub(crate) fn load_seed(&self) -> u64 {
        Prng::new(!self.seed.0).next_u64()
    }
}

/// Draws a random quorum of the voters, sorted by id.
fn random_quorum(nodes: u8, prng: &mut Prng) -> Vec<String> {
    let mut remaining: Vec<u8> = (1..=nodes).collect();
    let mut core = Vec::new();
    for _ in 0..nodes / 2 + 1 {
        let index = prng.below(remaining.len() as u64);
        core.push(remaining.remove(usize::try_from(index).expect("below a length")));
    }
    core.sort_unstable();
    core.iter().map(|number| format!("n{number}")).collect()
}

/// Expands repetitions into separate steps and resolves every choice.
fn resolve(models: &[UnresolvedStep], prng: &mut Prng) -> Result<Vec<PlannedStep>, LabError> {
    let mut steps: Vec<PlannedStep> = Vec::new();
    // The id of a repeated step refers to its last repetition.
    let mut last_of: HashMap<&str, String> = HashMap::new();
    let times: Vec<u64> = models.iter().map(|model| model.repeat.draw(prng)).collect();
    for (model, count) in models.iter().zip(&times) {
        let last = match count {
            1 => model.id.clone(),
            count => format!("{}.{count}", model.id),
        };
        last_of.insert(&model.id, last);
    }
    let last = |id: &str| last_of.get(id).map_or(id, String::as_str).to_owned();

    for (model, count) in models.iter().zip(times) {
        for number in 1..=count {
            let mut step = draw_step(model, prng)?;
            let before = steps.last().map(|step| step.id.clone());
            if count > 1 {
                step.id = format!("{}.{number}", model.id);
            }

            if number > 1 {
                step.at_us = None;
                step.when = None;
                let every = model.every.draw_time(prng);
                step.after = before.map(|id| StepTrigger::Step(id, every));
            } else {
                step.after = match &model.after {
                    Some(AfterTrigger::Step { id, later }) => {
                        Some(StepTrigger::Step(last(id), later.draw_time(prng)))
                    }
                    Some(AfterTrigger::Event { kind, later }) => {
                        Some(StepTrigger::Event(kind.clone(), later.draw_time(prng)))
                    }
                    // A step without a trigger follows the previous step.
                    None if model.at.is_none() && model.when.is_none() => {
                        before.map(|id| StepTrigger::Step(id, 0))
                    }
                    None => None,
                };
            }

            steps.extend(move_wait_into_triggers(&mut step));
            steps.push(step);
        }
    }
    Ok(steps)
}

/// Converts a step such as `wait 20s` to a `wait` that starts that much later. A condition has no
/// delay, so this returns a further step that waits for it first.
fn move_wait_into_triggers(step: &mut PlannedStep) -> Option<PlannedStep> {
    let Action::Wait(Some(length_us)) = step.action else {
        return None;
    };
    step.clear_action();

    if step.when.is_some() {
        let id = format!("{}.start", step.id);
        let first = PlannedStep {
            id: id.clone(),
            ..step.clone()
        };
        (step.at_us, step.when) = (None, None);
        step.after = Some(StepTrigger::Step(id, length_us));
        return Some(first);
    }
    match &mut step.after {
        Some(StepTrigger::Step(_, later) | StepTrigger::Event(_, later)) => {
            *later = later.saturating_add(length_us)
        }
        None => step.at_us = step.at_us.or(Some(0)),
    }
    step.at_us = step.at_us.map(|at_us| at_us.saturating_add(length_us));
    None
}

fn draw_step(model: &UnresolvedStep, prng: &mut Prng) -> Result<PlannedStep, LabError> {
    let pick = |words: &[String], prng: &mut Prng| {
        if words.is_empty() {
            None
        } else {
            Some(prng.pick(words).clone())
        }
    };
    let written = prng.pick(&model.do_).clone();
    let options = StepOptions {
        as_: pick(&model.as_, prng),
        style: pick(&model.style, prng),
        for_us: model.for_.as_ref().map(|time| time.draw_time(prng)),
        restart_after_us: model
            .restart_after
            .as_ref()
            .map(|time| time.draw_time(prng)),
        within_us: model.within.as_ref().map(|time| time.draw_time(prng)),
        apps: model.apps.clone(),
    };

    Ok(PlannedStep {
        at_us: model.at.as_ref().map(|at| at.draw_time(prng)),
        when: model.when.clone(),
        optional: model.optional,
        ..PlannedStep::parse(model.id.clone(), written, options)?
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    const SWARM: &str = r#"
name = "swarm"
duration = "3s"
lab = { nodes = [3, 5, 7], observers = [0, 2] }
load = { clients = [2, 16], rate = [200, 4000] }
fault = [
  { kind = "partition", do = ["halves", "isolate leader", "isolate", "one-way"], style = ["drop", "jam"], weight = 4, hold = "50ms..800ms" },
  { kind = "process", do = ["kill", "pause"], weight = 3, max_down = "minority" },
  { kind = "link", delay = "0..40ms", loss = "0..5%", weight = 2 },
]
final = { heal = "random core quorum", then = ["core serves within 2s", "heal all", "digest equal within 3s"] }
"#;

    #[test]
    fn plan_is_deterministic_and_round_trips() {
        let scenario = Scenario::parse("x/swarm.toml", SWARM).unwrap();
        let mut different = std::collections::BTreeSet::new();
        for seed in 0..200 {
            let plan = Plan::from_scenario(&scenario, HexSeed(seed)).unwrap();
            let text = plan.to_toml();
            assert_eq!(
                text,
                Plan::from_scenario(&scenario, HexSeed(seed))
                    .unwrap()
                    .to_toml()
            );
            let again = Scenario::parse("x/swarm.toml", &text)
                .unwrap_or_else(|failure| panic!("{failure}\n{text}"));
            let mut again = Plan::from_scenario(&again, HexSeed(seed + 1)).unwrap();
            again.seed = HexSeed(seed);
            assert_eq!(again, plan, "{text}");
            different.insert(text);
        }
        assert_eq!(different.len(), 200);
    }

    #[test]
    fn random_faults_never_take_a_quorum_of_processes_down() {
        let scenario = Scenario::parse("swarm.toml", SWARM).unwrap();
        for seed in 0..300 {
            let plan = Plan::from_scenario(&scenario, HexSeed(seed)).unwrap();
            let windows: Vec<(u64, u64)> = plan
                .steps
                .iter()
                .filter(|step| step.written.has_word("kill") || step.written.has_word("pause"))
                .map(|step| {
                    let at = step.at_us.unwrap();
                    let options = &step.options;
                    let hold = options.for_us.or(options.restart_after_us).unwrap();
                    (at, at + hold)
                })
                .collect();
            for (at, _) in &windows {
                let open = windows.iter().filter(|(from, to)| from <= at && at < to);
                assert!(
                    open.count() <= usize::from((plan.lab.nodes - 1) / 2),
                    "{seed}"
                );
            }
        }
    }

    #[test]
    fn repeats_are_expanded_and_id_refers_to_last() {
        let text = r#"
name = "x"
lab = { nodes = 3 }
step = [
  { id = "kill", do = "kill leader", repeat = 3, every = "500ms..900ms", restart_after = "200ms" },
  { after = "kill+1s", do = "isolate leader", for = "1s", when = { writes = 10 } },
  { do = "heal" },
]
"#;
        let plan =
            Plan::from_scenario(&Scenario::parse("x.toml", text).unwrap(), HexSeed(1)).unwrap();
        let ids: Vec<&str> = plan.steps.iter().map(|step| step.id.as_str()).collect();
        assert_eq!(ids, ["kill.1", "kill.2", "kill.3", "s2", "s3"]);
        assert_eq!(plan.steps[0].after, None);
        assert!(
            matches!(&plan.steps[1].after, Some(StepTrigger::Step(id, 500_000..=900_000)) if id == "kill.1")
        );
        let anchor = |id: &str, later| Some(StepTrigger::Step(id.to_owned(), later));
        assert_eq!(plan.steps[3].after, anchor("kill.3", 1_000_000));
        assert_eq!(plan.steps[4].after, anchor("s2", 0));
        assert_eq!(
            plan.steps[0].text(),
            "kill leader restart-after 200ms".into()
        );
    }

    #[test]
    fn exec_command_is_kept_verbatim() {
        let text = "name = \"x\"\nstep = [{ exec = \"grep 'a  b' for 1s\", within = \"2s\" }]\n";
        let plan =
            Plan::from_scenario(&Scenario::parse("x.toml", text).unwrap(), HexSeed(1)).unwrap();
        assert_eq!(plan.steps[0].exec_command(), Some("grep 'a  b' for 1s"));
        assert_eq!(plan.steps[0].options.within_us, Some(2_000_000));
        assert!(plan.first_step_needing_links().is_none() && plan.may_leave_faults());
        let again = Scenario::parse("x.toml", &plan.to_toml()).unwrap();
        assert_eq!(
            Plan::from_scenario(&again, HexSeed(1)).unwrap().steps,
            plan.steps
        );
    }
}
