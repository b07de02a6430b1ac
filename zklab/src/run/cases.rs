//! Generates the cases of `zklab run`: every scenario with every seed on every server.
//!
//! The number of seeds has no limit, so a case is planned only when it is about to start.

use std::collections::BTreeSet;
use std::ffi::OsString;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use zklab_base::error::{Exit, LabError};
use zklab_ensemble::supervisor::protocol::HexSeed;
use zklab_net::links::NetKind;
use zklab_scenario::artifacts::file_name::to_file_name;
use zklab_scenario::artifacts::planned::{PlannedScenario, PlannedServer};
use zklab_scenario::kubernetes::ClusterTarget;
use zklab_scenario::{Case, CaseProgress, ExistingLab, Place, Plan, Scenario, ServerSelection};

use super::args::{FirstSeed, RunArgs};
use super::queue::{CaseStream, QueuedCase};
use super::{nothing_started_error, supported_network_for_plan};

/// Number of seeds of each scenario that are validated before anything starts.
const SEEDS_VALIDATED_UP_FRONT: u64 = 100;

/// Generator of the cases of one scenario.
#[derive(Clone)]
pub(super) struct CaseGenerator {
    scenario: Scenario,
    /// Position of the scenario among those of the command.
    index: usize,
    pub(super) first_seed: HexSeed,
    seeds: u64,
    servers: Vec<ServerSelection>,
    existing_lab: Option<ExistingLab>,
    cluster: Option<Arc<ClusterTarget>>,
    net: NetKind,
    /// The lab options of the command line, apart from `--server`.
    lab_options: Vec<OsString>,
    stall_limit_us: u64,
    /// Number of earlier scenarios whose file has the same name in another directory.
    earlier_same_name_count: usize,
}

impl CaseGenerator {
    /// Creates a generator for each scenario.
    ///
    /// # Errors
    /// Fails if no seed is requested, or a server is not found.
    pub(super) fn for_scenarios(
        scenarios: &[Scenario],
        on: Option<&ExistingLab>,
        cluster: Option<&Arc<ClusterTarget>>,
        args: &RunArgs,
    ) -> Result<Vec<Self>, LabError> {
        if args.count == Some(0) {
            return Err(LabError::usage("--count must be at least 1"));
        }

        let first_seed = match args.seed {
            FirstSeed::Given(seed) => seed,
            FirstSeed::Random => crate::context::seed::draw()?,
        };
        let stall_us = u64::try_from(args.stall_limit.as_micros()).unwrap_or(u64::MAX);
        let generator = |(index, scenario): (usize, &Scenario)| {
            Ok(Self {
                scenario: scenario.clone(),
                index,
                first_seed,
                seeds: args.count.or(scenario.seeds).unwrap_or(1),
                servers: match (on, cluster) {
                    (Some(existing), _) => vec![existing.servers()],
                    (None, Some(cluster)) => vec![cluster.servers()],
                    (None, None) => find_servers(scenario, &args.lab.servers())?,
                },
                existing_lab: on.cloned(),
                cluster: cluster.cloned(),
                net: args.lab.net_or_auto(),
                lab_options: args.lab.arguments(&["--server"]),
                stall_limit_us: cluster
                    .map_or(stall_us, |target| target.adapt_stall_limit(stall_us)),
                earlier_same_name_count: scenarios[..index]
                    .iter()
                    .filter(|other| to_file_name(&other.stem) == to_file_name(&scenario.stem))
                    .count(),
            })
        };
        scenarios.iter().enumerate().map(generator).collect()
    }

    /// Returns the number of cases.
    pub(super) fn count(&self) -> u64 {
        self.seeds.saturating_mul(self.servers.len() as u64)
    }

    /// Returns the summary's list of these cases, none of which has started.
    pub(super) fn planned(&self) -> PlannedScenario {
        let servers = self.servers.iter().map(|servers| PlannedServer {
            server: servers.server.name().to_owned(),
            server_word: servers.word.clone(),
        });
        PlannedScenario {
            name: self.scenario.name.clone(),
            file: self.scenario.file.clone(),
            first_seed: self.first_seed,
            seeds: self.seeds,
            servers: servers.collect(),
            started: 0,
        }
    }

    /// Returns the plan of each seed.
    pub(super) fn plans(&self) -> impl Iterator<Item = Result<Plan, LabError>> {
        (0..self.seeds).map(|number| self.plan(number))
    }

    /// Returns the plans that [`Self::validate_first_seeds`] validates.
    pub(super) fn first_plans(&self) -> impl Iterator<Item = Result<Plan, LabError>> {
        (0..self.seeds.min(SEEDS_VALIDATED_UP_FRONT)).map(|number| self.plan(number))
    }

    fn plan(&self, number: u64) -> Result<Plan, LabError> {
        let seed = HexSeed(self.first_seed.0.wrapping_add(number));
        let mut plan = Plan::from_scenario(&self.scenario, seed)?;
        if let Some(cluster) = &self.cluster {
            cluster.adapt_plan(&mut plan)?;
        }
        Ok(plan)
    }

    /// Validates the labs of the first seeds that this host can run, and returns the warnings.
    /// Without `has_overrides`, an invalid lab is the fault of this scenario alone. That is a
    /// warning, because it fails only this scenario's cases.
    pub(super) fn validate_labs(&self, has_overrides: bool) -> Result<BTreeSet<String>, LabError> {
        let file = &self.scenario.file;
        let mut warnings = BTreeSet::new();
        for number in 0..self.seeds.min(SEEDS_VALIDATED_UP_FRONT) {
            for servers in &self.servers {
                let plan = self.plan(number)?;
                if supported_network_for_plan(self.net, &plan).is_err() {
                    continue;
                }
                match plan.validate_lab(servers) {
                    Ok(found) => warnings.extend(found),
                    Err(why) if has_overrides => return Err(nothing_started_error(file, &why)),
                    Err(why) => drop(warnings.insert(why.cause)),
                }
            }
        }
        Ok(warnings
            .iter()
            .map(|warning| format!("{file}: {warning}"))
            .collect())
    }

    /// Builds a case, without its run directory. A scenario that contradicts itself or the existing
    /// lab is an error.
    fn case(&self, number: u64, servers: &ServerSelection) -> Result<QueuedCase, LabError> {
        let plan = self.plan(number)?;
        if let Some(existing) = &self.existing_lab {
            let case = Case::on_existing_lab(existing, plan, self.stall_limit_us)?;
            return Ok(QueuedCase {
                case,
                unsupported: None,
                scenario_index: self.index,
            });
        }

        let support = match &self.cluster {
            Some(cluster) => cluster.check_support(&plan).map(|()| self.net),
            None => supported_network_for_plan(self.net, &plan),
        };
        let (net, unsupported) = match support {
            Ok(net) => (net, None),
            Err(why) if why.exit == Exit::Usage && self.net != NetKind::Loopback => {
                return Err(nothing_started_error(&plan.file, &why));
            }
            Err(why) => (NetKind::Loopback, Some(why)),
        };

        let case = Case {
            plan,
            servers: servers.clone(),
            net,
            folder: PathBuf::new(),
            stall_limit_us: self.stall_limit_us,
            place: self.cluster.clone().map_or(Place::New, Place::Cluster),
            lab_options: Some(self.lab_options.clone()),
            progress: CaseProgress::default(),
        };
        Ok(QueuedCase {
            case,
            unsupported,
            scenario_index: self.index,
        })
    }

    /// Validates the first seeds. Returns their cases if this host can run none of them.
    ///
    /// # Errors
    /// Fails if one of their plans is invalid.
    pub(super) fn validate_first_seeds(&self) -> Result<Option<Vec<QueuedCase>>, LabError> {
        let mut unsupported = Some(Vec::new());
        for number in 0..self.seeds.min(SEEDS_VALIDATED_UP_FRONT) {
            for servers in &self.servers {
                let queued = self.case(number, servers)?;
                match &mut unsupported {
                    Some(all) if queued.unsupported.is_some() => all.push(queued),
                    _ => unsupported = None,
                }
            }
        }
        Ok(unsupported)
    }

    /// Returns the cases, with their run directories in `home`. A single case uses `home` itself.
    pub(super) fn into_stream(self, home: &Path, is_single: bool) -> CaseStream {
        let (home, width) = (home.to_owned(), self.servers.len());
        let pairs = (0..self.seeds).flat_map(move |seed| (0..width).map(move |at| (seed, at)));
        Box::new(pairs.map(move |(number, at)| {
            let mut queued = self.case(number, &self.servers[at])?;
            queued.case.folder = if is_single {
                home.clone()
            } else {
                home.join(self.dir_name(&queued.case.plan, at))
            };
            Ok(queued)
        }))
    }

    /// Returns a name that no other case has for the plan on the server with this index.
    fn dir_name(&self, plan: &Plan, server: usize) -> String {
        let word = portable_name(&self.servers[server].word);
        let mut name = format!("{}-{}", to_file_name(&plan.stem), plan.seed);
        if self.servers.len() > 1 {
            name = format!("{name}-{word}");
        }
        let is_alike = |one: &&ServerSelection| portable_name(&one.word) == word;
        let alike = |servers: &[ServerSelection]| servers.iter().filter(is_alike).count();
        match self.earlier_same_name_count * alike(&self.servers) + alike(&self.servers[..server]) {
            0 => name,
            earlier => format!("{name}.{}", earlier + 1),
        }
    }
}

/// Locates the servers of a scenario's lab, once for each `--server` value.
fn find_servers(scenario: &Scenario, words: &[String]) -> Result<Vec<ServerSelection>, LabError> {
    let mut setup = scenario.lab.setup.clone();
    if words.is_empty() {
        return Ok(vec![ServerSelection::of(&setup)?]);
    }
    let find = |word: &String| {
        setup.server = Some(word.clone());
        ServerSelection::of(&setup)
    };
    words.iter().map(find).collect()
}

/// Converts a `--server` value to POSIX's portable file name characters. Windows and GitHub's
/// artifact upload reject others, such as the colon in `apache:3.9.4`.
fn portable_name(server: &str) -> String {
    let convert = |it: char| match it {
        ':' => '-',
        'a'..='z' | 'A'..='Z' | '0'..='9' | '.' | '-' => it,
        _ => '_',
    };
    server.chars().map(convert).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn server_values_become_portable_names() {
        assert_eq!(portable_name("apache:3.9.4"), "apache-3.9.4");
        assert_eq!(portable_name("apache:/a b/\"*?"), "apache-_a_b____");
    }
}
