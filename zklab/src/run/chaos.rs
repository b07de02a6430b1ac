//! `zklab chaos`: runs generated rounds until its time limit, and reports them like `zklab run`.

use std::collections::BTreeSet;
use std::ffi::OsString;
use std::path::{Path, PathBuf};
use std::time::Duration;

use serde_json::json;
use zklab_base::clock::now_us;
use zklab_base::error::{Exit, LabError};
use zklab_ensemble::fault::amount::Unit;
use zklab_ensemble::supervisor::protocol::HexSeed;
use zklab_scenario::artifacts::record::ScheduleLine;
use zklab_scenario::spec::chaos::{ChaosRounds, ChaosSpec};
use zklab_scenario::{Case, ExistingLab, Plan, Scenario, ServerSelection, shell_join, up_request};

use super::again::{STALL_LIMIT_US, case, run_options};
use super::args::chaos::ChaosArgs;
use super::args::{FirstSeed, KeepPolicy};
use super::queue::CaseQueue;
use super::results_dir::ResultsDir;
use super::{
    ChaosRound, FindLog, ResultLog, RunOptions, assign_run_dir, exit_status, output, run_queue,
    target_lab,
};
use crate::context::{Context, interrupt};
use crate::report::run as page;
use crate::report::run::RunIndex;

/// Source of the scenarios of the rounds.
enum RoundSource {
    NewLabs(Box<ChaosRounds>, ServerSelection),
    /// A running lab has its own leader, settings and users, so it gets only the random faults.
    RunningLab(Box<ExistingLab>, Box<Scenario>),
}

/// State of one `zklab chaos` command.
struct ChaosSearch<'a> {
    context: &'a Context,
    args: &'a ChaosArgs,
    first_seed: HexSeed,
    source: RoundSource,
    log: ResultLog,
    /// Directory of the summary, from the first valid round on. It is dropped before `last_kept`,
    /// which then takes `runs/last`.
    home: Option<ResultsDir>,
    /// The round that `runs/last` names in the end, and whether it failed. That is the newest kept
    /// one that failed, or else the newest kept one that finished. Otherwise it names the summary.
    last_kept: Option<(ResultsDir, bool)>,
}

pub(crate) fn run(context: &Context, args: &ChaosArgs) -> Result<Exit, LabError> {
    let first_seed = match args.seed {
        FirstSeed::Given(seed) => seed,
        FirstSeed::Random => crate::context::seed::draw()?,
    };
    let source = RoundSource::new(context, args, first_seed)?;

    let mut only_round = args.only_round;
    if only_round.is_none() && args.for_ < args.round {
        (context.out).stderr_line("note: --for is shorter than --round, so one whole round runs");
        only_round = Some(1);
    }
    let keep = only_round.map_or(KeepPolicy::OnFail, |_| KeepPolicy::All);
    let mut options = RunOptions {
        inconclusive_as: args.results.inconclusive_as,
        finds: FindLog::open(args.results.accept.as_deref())?,
        ..run_options(args.results.keep.unwrap_or(keep))
    };

    // An unwritable path must not be noticed only at the end.
    let mut log = ResultLog::new(&options);
    log.keep_junit(args.results.junit.as_deref())?;

    let mut search = ChaosSearch {
        context,
        args,
        first_seed,
        source,
        log,
        home: None,
        last_kept: None,
    };
    let result = search.run_rounds(only_round, &mut options);

    // An error must not lose the rounds before it.
    if result.is_ok() || !search.log.summary.cases.is_empty() {
        search.report(&options.finds)?;
    }
    result.map(|()| exit_status(&search.log.summary, &options))
}

fn micros(duration: Duration) -> u64 {
    u64::try_from(duration.as_micros()).unwrap_or(u64::MAX)
}

/// Rejects a number of nodes that contradicts the running lab, to which `scenario` is adapted.
fn check_counts(args: &ChaosArgs, name: &str, scenario: &Scenario) -> Result<(), LabError> {
    let given = args.lab.flags(&[]);
    let observers = args.lab.observers.filter(|count| *count > 0);
    for (flag, wanted, actual) in [
        (
            "--nodes",
            Some(args.lab.voters()),
            scenario.lab.nodes.largest(),
        ),
        ("--observers", observers, scenario.lab.observers.largest()),
    ] {
        if given.contains(&flag) && wanted.is_some_and(|count| u64::from(count) != actual) {
            let cause = format!("{flag} applies only to a new lab, and lab {name} has {actual}");
            return Err(LabError::usage(cause).hint(format!("remove {flag}")));
        }
    }
    Ok(())
}

impl RoundSource {
    /// Validates the options, and selects the lab and the servers.
    fn new(context: &Context, args: &ChaosArgs, seed: HexSeed) -> Result<Self, LabError> {
        // These may repeat what a running lab has.
        const COUNTS: [&str; 2] = ["--nodes", "--observers"];
        let existing = target_lab::select_existing_lab(context, &args.lab.flags(&COUNTS))?;

        let spec = ChaosSpec {
            nodes: args.lab.voters(),
            faults: args.faults.clone(),
            intensity: args.intensity,
            round_us: micros(args.round),
        };
        if let Some(existing) = existing {
            let mut scenario = spec.scenario()?;
            existing.adapt_scenario(&mut scenario);
            check_counts(args, &existing.name, &scenario)?;
            return Ok(Self::RunningLab(Box::new(existing), Box::new(scenario)));
        }

        let lab = args.lab.describe(0);
        if args.only_round.is_none() {
            lab.check_several_labs(false)?;
        }

        let servers = ServerSelection::of(&lab.setup)?;
        let have_feeds = !servers.has_apache();
        let mut rounds = ChaosRounds::new(
            spec,
            lab.observers,
            &lab.setup.settings.config,
            have_feeds,
            seed.0,
        )?;
        if let Some(tick) = args.lab.tick {
            rounds.set_tick(micros(tick));
        }

        let mut warnings = BTreeSet::new();
        for tick_ms in rounds.ticks_ms() {
            let request = up_request(String::new(), args.lab.describe(tick_ms * 1000), &servers)?;
            warnings.extend(request.validate()?);
        }
        for warning in warnings {
            context.out.warn(&warning);
        }

        if let Some(limits) = rounds.describe_limits() {
            context.out.stderr_line(&format!("note: {limits}"));
        }
        Ok(Self::NewLabs(Box::new(rounds), servers))
    }

    fn skip_rounds(&mut self, count: u32) {
        if let Self::NewLabs(rounds, _) = self {
            (0..count).for_each(|_| drop(rounds.next_scenario()));
        }
    }

    fn next_case(&mut self, seed: HexSeed, args: &ChaosArgs) -> Result<Case, LabError> {
        match self {
            Self::NewLabs(rounds, servers) => {
                let mut scenario = rounds.next_scenario();
                args.lab.apply(&mut scenario.lab);
                let plan = Plan::from_scenario(&scenario, seed)?;
                // The user's settings have been validated, but not against this round's steps.
                plan.validate_lab(servers)?;
                case(plan, servers.clone(), args.lab.net_or_auto())
            }
            Self::RunningLab(lab, scenario) => {
                Case::on_existing_lab(lab, Plan::from_scenario(scenario, seed)?, STALL_LIMIT_US)
            }
        }
    }
}

impl ChaosSearch<'_> {
    /// Runs `only_round` to its end, or else rounds until the time limit.
    fn run_rounds(
        &mut self,
        only_round: Option<u32>,
        options: &mut RunOptions,
    ) -> Result<(), LabError> {
        let limit_us = (self.context.started_us).saturating_add(micros(self.args.for_));
        let end_us = only_round.is_none().then_some(limit_us);
        let first = only_round.unwrap_or(1);
        self.source.skip_rounds(first - 1);

        for number in first..=only_round.unwrap_or(u32::MAX) {
            options.round = Some(ChaosRound {
                repeat_command: self.repeat_command(number),
                end_us,
            });
            let is_finished = self.run_round(number, options)?;

            // If a lab does not start, further rounds would fail in the same way, and at once.
            let summary = &self.log.summary;
            let cannot_run = (summary.cases.last()).is_some_and(|case| case.servers.is_empty());
            let must_stop = !is_finished || self.args.results.fail_fast && summary.failed > 0;
            if must_stop || cannot_run || interrupt::is_requested() || now_us() >= limit_us {
                break;
            }
        }
        Ok(())
    }

    /// Runs a round and prints its result. Returns false if the round did not finish.
    fn run_round(&mut self, number: u32, options: &RunOptions) -> Result<bool, LabError> {
        let seed = HexSeed(self.first_seed.0.wrapping_add(u64::from(number - 1)));
        let mut cases = [self.source.next_case(seed, self.args)?];
        self.open_home()?;
        let dir = assign_run_dir(&mut cases[0], &self.args.runs)?;

        let finished_before = self.log.summary.cases.len();
        let failed_before = self.log.summary.failed;
        let queue = CaseQueue::of(&cases, None);
        let mut ineffective = Vec::new();
        run_queue(self.context, queue, options, &mut self.log, |case| {
            ineffective = describe_ineffective_steps(&case.folder);
        })?;

        let is_finished = self.log.summary.cases.len() > finished_before;
        let has_failed = self.log.summary.failed > failed_before;
        let has_earlier_failure = matches!(self.last_kept, Some((_, true)));
        if is_finished && dir.path().exists() && (has_failed || !has_earlier_failure) {
            self.last_kept = Some((dir, has_failed));
        }

        let out = &self.context.out;
        let repeat = self.repeat_command(number);
        out.json(&json!({
            "v": 1, "kind": "round", "number": number, "seed": seed, "finished": is_finished,
            "no_effect": ineffective, "repro": repeat,
        }));

        for step in &ineffective {
            out.line(&format!("       no effect: {step}"));
        }
        out.line(&format!("       repeat: {repeat}"));
        Ok(is_finished)
    }

    /// Returns the directory of the summary, and first creates it if necessary.
    fn open_home(&mut self) -> Result<PathBuf, LabError> {
        if let Some(home) = &self.home {
            return Ok(home.path().to_owned());
        }

        let home = self.home.insert(ResultsDir::create(&self.args.runs, None)?);
        self.log.keep_summary(home.path())?;
        Ok(home.path().to_owned())
    }

    /// Returns the command that runs only this round, with every option that determines it.
    fn repeat_command(&self, number: u32) -> String {
        let args = self.args;
        let mut words = Vec::from(["zklab", "chaos"].map(OsString::from));
        let mut add = |option: &str, value: String| {
            // A separate value that starts with a hyphen would be read as an option.
            if value.starts_with('-') {
                words.push(format!("{option}={value}").into());
            } else {
                words.extend([option.into(), value.into()]);
            }
        };

        match &self.source {
            RoundSource::RunningLab(lab, _) => add("-L", lab.name.clone()),
            RoundSource::NewLabs(..) => add("-n", args.lab.voters().to_string()),
        }
        add("--faults", args.faults.join(","));
        add("--intensity", args.intensity.to_string());
        add("--round", Unit::Time.render(micros(args.round)));
        add("--seed", self.first_seed.to_string());
        add("--only-round", number.to_string());
        words.extend(args.lab.arguments(&["--nodes"]));
        shell_join(&words)
    }

    /// Writes the last summary and the HTML index, and prints the coverage, finds and totals.
    fn report(&mut self, finds: &FindLog) -> Result<(), LabError> {
        let home = self.open_home()?;
        self.log.finish()?;
        let out = &self.context.out;
        let all = &self.log.summary;

        let index = RunIndex {
            cases: self.log.entries(),
            interrupted: all.interrupted,
            ..RunIndex::default()
        };
        let name = page::write_index(&home, &index)?;
        for line in index.coverage().describe() {
            out.line(&out.wrap(&line, 2));
        }
        out.line(&format!("HTML report: {}", name.display()));
        finds.print_groups(out);
        output::summary(out, all, 1);
        if all.cases.is_empty() && !all.interrupted {
            out.stderr_line("no round finished within the time limit; raise --for");
        }
        Ok(())
    }
}

/// Describes each step of a finished round that had no effect: its id, its action and the reason.
fn describe_ineffective_steps(run_dir: &Path) -> Vec<String> {
    // A round whose lab did not start has no schedule.
    let text = std::fs::read_to_string(run_dir.join("schedule.ndjson")).unwrap_or_default();
    let lines = text.lines().flat_map(serde_json::from_str::<ScheduleLine>);
    let describe = |line: ScheduleLine| {
        let reason = line.text.trim_start_matches("no effect: ");
        format!("{} ({}): {reason}", line.step, line.do_)
    };
    lines.filter(|line| !line.ok).map(describe).collect()
}
