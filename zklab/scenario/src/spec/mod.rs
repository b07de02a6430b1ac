//! The scenario model and its parser. The model keeps the lists and ranges that a seed later
//! resolves.
//!
//! Parsing has no side effects. All errors in a file are reported here with their line, before a
//! lab is created: unknown keys, units, nodes, roles and kinds, and references to unknown steps.

pub mod action;
pub(crate) mod ast;
pub mod builtin;
pub(crate) mod canaries;
pub mod chaos;
pub mod checks;
pub mod condition;
pub mod discover;
pub mod expect;
mod faults;
mod final_table;
pub(crate) mod lab;
pub(crate) mod limit;
pub(crate) mod limit_table;
pub(crate) mod limits;
pub mod matrix;
mod model;
pub(crate) mod paths;
pub(crate) mod private;
pub(crate) mod reader;
pub mod schema;
mod shell_variables;
mod step_keys;
pub(crate) mod toml_text;
pub(crate) mod unpublished;
mod value_type;

use std::collections::HashSet;
use std::path::Path;

use zklab_base::error::LabError;
use zklab_ensemble::fault::amount::{AmountDistribution, Unit};
use zklab_ensemble::fault::step::StepOptions;
use zklab_ensemble::load::{ClientKind, OpMix};

use self::action::{Action, REPEAT_MAX, WrittenAction};
use self::ast::Table;
use self::condition::AfterTrigger;
use self::expect::{EnabledChecks, Expectations};
pub(crate) use self::lab::LabOverrides;
pub use self::lab::{LabFlags, LabModel};
pub use self::model::{
    FinalCondition, FinalHeal, FinalModel, LoadModel, RandomFaultSpec, UnresolvedStep,
};
use self::reader::{Section, SourceFile, Value, bounded_choice};

/// The server setting that a run with applications changes, unless the scenario sets it.
pub(crate) const LEADER_GAP_KEY: &str = "leaderGapMaxMs";

/// A parsed scenario file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Scenario {
    /// Name shown in reports.
    pub name: String,
    /// One-line description; the name by default.
    pub about: String,
    /// The file name without its extension.
    pub stem: String,
    /// The file's path, as the user gave it.
    pub file: String,
    /// Default number of seeds to run.
    pub seeds: Option<u64>,
    /// Minimum duration of a run, in microseconds.
    pub duration: AmountDistribution,
    /// The lab to create.
    pub lab: LabModel,
    /// The workload.
    pub load: LoadModel,
    /// The explicit steps.
    pub steps: Vec<UnresolvedStep>,
    /// The random faults that run in addition to the steps.
    pub faults: Vec<RandomFaultSpec>,
    /// Time between the starts of two random faults, in microseconds.
    pub pace: AmountDistribution,
    /// The convergence phase (the `final` table).
    pub finale: FinalModel,
    /// The expectations.
    pub expect: Expectations,
    /// The enabled checks.
    pub check: EnabledChecks,
}

/// Top-level keys of a scenario.
pub(crate) const KEYS: [&str; 15] = [
    "$schema", "name", "about", "seeds", "duration", "pace", "lab", "load", "step", "fault",
    "final", "expect", "check", "matrix", "v",
];
/// Keys of the `load` table.
pub(crate) const LOAD_KEYS: [&str; 7] = [
    "clients",
    "via",
    "rate",
    "mix",
    "session_timeout",
    "canaries",
    "burst",
];
/// Keys of a step.
pub(crate) const STEP_KEYS: [&str; 21] = [
    "id",
    "do",
    "exec",
    "within",
    "as",
    "style",
    "for",
    "restart_after",
    "at",
    "after",
    "when",
    "repeat",
    "every",
    "optional",
    "lose_unsynced",
    "torn",
    "from",
    "to",
    "nth",
    "count",
    "zxid",
];
/// The default operation mix of the workload.
pub(crate) const DEFAULT_MIX: &str =
    "set=4,cas=3,get=3,watch=1,create=1,delete=1,seq=1,ephemeral=1,multi=1,sync=1,move=1,tree=18";

impl Scenario {
    /// Reads and parses a scenario file.
    ///
    /// # Errors
    /// Fails if the file is unreadable or invalid.
    pub fn open(path: &Path) -> Result<Self, LabError> {
        let name = path.display().to_string();
        let bytes = std::fs::read(path)
            .map_err(|error| LabError::usage(format!("cannot read {name}: {error}")))?;
        Self::parse(&name, &bytes)
    }

    /// Parses the contents of a scenario file in any supported format and encoding. Error messages
    /// start with `name`. Of a matrix, returns the first variant.
    ///
    /// # Errors
    /// Fails if the scenario is invalid.
    pub fn parse(name: &str, text: &(impl AsRef<[u8]> + ?Sized)) -> Result<Self, LabError> {
        Self::parse_with(name, text.as_ref(), &|_| ())
    }

    pub(crate) fn parse_with(
        name: &str,
        text: &[u8],
        overrides: LabOverrides<'_>,
    ) -> Result<Self, LabError> {
        let source = &SourceFile::decode(name, text)?;
        Self::from_table(source, &matrix::first_variant(source)?, overrides)
    }

    /// Parses the variants of a scenario's matrix that `selection` names, such as `frozen,leader`.
    fn parse_variants(
        name: &str,
        text: &[u8],
        selection: &str,
        overrides: LabOverrides<'_>,
    ) -> Result<Vec<Self>, LabError> {
        let source = &SourceFile::decode(name, text)?;
        let variants = matrix::select_variants(source, selection)?.into_iter();
        let parse = |(label, table): (String, Table)| {
            let scenario = Self::from_table(source, &table, overrides)?;
            Ok(Self {
                name: format!("{} ({label})", scenario.name),
                stem: format!("{}@{label}", scenario.stem),
                file: format!("{}@{label}", scenario.file),
                ..scenario
            })
        };
        variants.map(parse).collect()
    }

    fn from_table(
        source: &SourceFile,
        table: &Table,
        overrides: LabOverrides<'_>,
    ) -> Result<Self, LabError> {
        let top = Section::new(source, table, 0, "a scenario", &KEYS)?;
        let mut lab = lab::parse(&top)?;
        overrides(&mut lab);

        let node_count =
            u8::try_from(lab.nodes.largest() + lab.observers.largest()).unwrap_or(u8::MAX);
        let steps = parse_steps(source, &top, node_count, &lab.setup.app_names())?;
        let faults = faults::parse_faults(&top, node_count)?;

        let duration = match top.get("duration") {
            Some(value) => value.choice(Unit::Time)?,
            None if faults.is_empty() => AmountDistribution::fixed(0),
            None => AmountDistribution::fixed(2_000_000),
        };
        let pace = match top.get("pace") {
            Some(value) => value.choice(Unit::Time)?,
            None => AmountDistribution::Between(150_000, 500_000),
        };
        if !faults.is_empty() {
            faults::check_pace(&top, &duration, &pace)?;
        }

        let seeds = top.get("seeds").map(|value| value.amount(Unit::Count));
        let seeds = seeds.transpose()?;
        if seeds == Some(0) {
            return Err(top.require("seeds")?.error("seeds must be at least 1"));
        }

        let name = match top.get("name") {
            Some(name) => name.text()?,
            None if table.is_empty() => return Err(top.error("the scenario is empty")),
            None => stem(&source.name),
        };

        Ok(Self {
            about: match top.get("about") {
                Some(about) => about.text()?,
                None => name.clone(),
            },
            name,
            stem: stem(&source.name),
            file: source.name.clone(),
            seeds,
            duration,
            lab,
            load: parse_load(source, &top, node_count)?,
            steps,
            faults,
            pace,
            finale: final_table::parse_final(&top, node_count)?,
            expect: expect::parse_expectations(top.get("expect"))?,
            check: expect::parse_checks(top.get("check"))?,
        })
    }

    /// Returns true if a step, a random fault or a link profile requires emulated links.
    #[must_use]
    pub fn needs_links(&self) -> bool {
        let needs_links = |text: &WrittenAction, options: &StepOptions| matches!(text.parse(options, u8::MAX), Ok(Action::Fault(fault)) if fault.needs.links);
        let any_step = self.steps.iter().any(|step| {
            let options = step.representative_options();
            step.as_.iter().any(|mode| mode == "host")
                || step.do_.iter().any(|text| needs_links(text, &options))
        });
        let any_fault = self.faults.iter().any(|fault| {
            let mut samples = fault
                .do_
                .iter()
                .map(|text| action::action_with_placeholder(&fault.kind, text));
            fault.kind == "link" || samples.any(|text| needs_links(&text, &StepOptions::default()))
        });
        any_step || any_fault || !self.lab.profile.is_empty()
    }
}

/// Returns the file name without its directory and extension.
fn stem(name: &str) -> String {
    let path = Path::new(name);
    path.file_stem().map_or_else(
        || "scenario".to_owned(),
        |stem| stem.to_string_lossy().into_owned(),
    )
}

fn parse_load(
    source: &SourceFile,
    top: &Section<'_>,
    node_count: u8,
) -> Result<LoadModel, LabError> {
    let mut model = LoadModel {
        clients: AmountDistribution::fixed(4),
        via: vec![ClientKind::default()],
        rate: AmountDistribution::fixed(400),
        mix: DEFAULT_MIX.to_owned(),
        session_timeout: AmountDistribution::fixed(4_000_000),
        canaries: None,
    };
    let Some(value) = top.get("load") else {
        return Ok(model);
    };

    let load = value.section("load", &LOAD_KEYS)?;
    model.canaries = canaries::parse(&load, node_count)?;
    if let Some(clients) = load.get("clients") {
        model.clients = bounded_choice(&clients, Unit::Count, 1, 1000)?;
    }
    if let Some(via) = load.get("via") {
        let words = via.each_one_of(&ClientKind::names())?;
        model.via = words
            .iter()
            .map(|word| ClientKind::parse(word))
            .collect::<Result<_, _>>()?;
    }
    if let Some(rate) = load.get("rate") {
        model.rate = bounded_choice(&rate, Unit::Count, 1, 1_000_000)?;
    }
    if let Some(timeout) = load.get("session_timeout") {
        model.session_timeout = bounded_choice(&timeout, Unit::Time, 10_000, 600_000_000)?;
    }
    if let Some(mix) = load.get("mix") {
        model.mix = parse_mix(source, &mix)?;
    }
    Ok(model)
}

/// Parses an operation mix, written as `"set=4,get"` or `{ set = 4, get = 1 }`.
fn parse_mix(source: &SourceFile, mix: &Value<'_>) -> Result<String, LabError> {
    let known = OpMix::op_names();
    let text = if let Ok(text) = mix.text() {
        text
    } else {
        let parts = mix.section("mix", &known)?;
        let mut words = Vec::new();
        for part in parts.entries() {
            words.push(format!("{}={}", part.key(), part.amount(Unit::Count)?));
        }
        words.join(",")
    };
    OpMix::parse(&text).map_err(|failure| LabError {
        cause: source.error_at_line(mix.line(), &failure.cause).cause,
        ..failure
    })?;
    Ok(text)
}

fn parse_steps(
    source: &SourceFile,
    top: &Section<'_>,
    mut node_count: u8,
    apps: &[String],
) -> Result<Vec<UnresolvedStep>, LabError> {
    let Some(value) = top.get("step") else {
        return Ok(Vec::new());
    };

    let mut steps = Vec::new();
    let mut ids = HashSet::new();
    for (index, item) in value.items().iter().enumerate() {
        let section = item.section("a step", &STEP_KEYS)?;
        let step = parse_step(&section, index, node_count, apps)?;
        if !ids.insert(step.id.clone()) {
            return Err(section.error(format!("duplicate step id {:?}", step.id)));
        }
        node_count = node_count.saturating_add(step.do_.iter().any(WrittenAction::is_add).into());
        steps.push(step);
    }

    step_keys::check_heals(source, &steps)?;
    for step in &steps {
        if let Some(AfterTrigger::Step { id, .. }) = &step.after
            && (!ids.contains(id) || *id == step.id)
        {
            let known: Vec<&str> = steps
                .iter()
                .map(|other| other.id.as_str())
                .filter(|other| *other != step.id)
                .chain(condition::AWAITABLE_EVENTS)
                .collect();
            return Err(source.unknown(step.line, "step or event in after", id, &known));
        }
    }
    step_keys::reject_cycles(source, &steps)?;
    Ok(steps)
}

/// The candidate actions of a step, with their source value and the step's `when` trigger.
struct StepActions<'a> {
    value: Value<'a>,
    texts: Vec<WrittenAction>,
    /// Whether the actions run programs instead of injecting faults.
    are_programs: bool,
    /// The values for `repeat` and `every` that are a part of the action.
    repetition: Option<(u64, u64)>,
    when: Option<Value<'a>>,
}

fn parse_actions<'a>(section: &Section<'a>, apps: &[String]) -> Result<StepActions<'a>, LabError> {
    let mut when = section.get("when");
    if let Some((value, words)) = parse_exec(section)? {
        return Ok(StepActions {
            value,
            texts: words,
            are_programs: true,
            repetition: None,
            when,
        });
    }

    let value = section.require("do")?;
    let mut words = Vec::new();
    let mut repetition = None;
    for (item, text) in value.items().iter().zip(value.texts()?) {
        let (written, repeated) = step_keys::normalize_action(section, item, &text, apps)?;
        words.push(written);
        repetition = repetition.or(repeated);
    }
    let has_repeat = section.get("repeat").or(section.get("every")).is_some();
    if repetition.is_some() && (has_repeat || words.len() > 1) {
        return Err(value.error(
            "\"times\" cannot be combined with the keys \"repeat\" and \"every\", or with a list",
        ));
    }

    let mut add = |word: &str| {
        for text in &mut words {
            text.append(word);
        }
    };
    for (key, word) in [("lose_unsynced", "lose-unsynced"), ("torn", "torn")] {
        if section
            .get(key)
            .map_or(Ok(false), |value| value.boolean())?
        {
            add(word);
        }
    }
    for key in ["from", "to", "nth", "count", "zxid"] {
        if let Some(value) = section.get(key) {
            add(&format!("{key} {}", value.scalar()?));
        }
    }

    // `when = { zxid_count = 3 }` selects the third matching message.
    if let Some(value) = when
        && let Some(nth) = condition::parse_nth_message(&value)?
    {
        add(&format!("nth {nth}"));
        when = None;
    }

    Ok(StepActions {
        value,
        texts: words,
        are_programs: false,
        repetition,
        when,
    })
}

/// Parses and validates one step.
fn parse_step(
    section: &Section<'_>,
    index: usize,
    node_count: u8,
    apps: &[String],
) -> Result<UnresolvedStep, LabError> {
    let time = |key| {
        section
            .get(key)
            .map(|value| value.choice(Unit::Time))
            .transpose()
    };
    let texts = |key| {
        section
            .get(key)
            .map_or(Ok(Vec::new()), |value| value.texts())
    };

    let id = match section.get("id") {
        Some(id) => id.text()?,
        None => format!("s{}", index + 1),
    };
    let actions = parse_actions(section, apps)?;
    let (times, every_us) = actions.repetition.unwrap_or((1, 500_000));

    let step = UnresolvedStep {
        id,
        line: section.line(),
        apps: apps.to_vec(),
        do_: actions.texts,
        as_: texts("as")?,
        style: texts("style")?,
        for_: time("for")?,
        restart_after: time("restart_after")?,
        within: time("within")?,
        at: time("at")?,
        after: section
            .get("after")
            .map(|value| condition::parse_after(&value))
            .transpose()?,
        when: actions
            .when
            .map(|value| condition::parse_when(&value, node_count))
            .transpose()?,
        repeat: match section.get("repeat") {
            Some(repeat) => bounded_choice(&repeat, Unit::Count, 1, REPEAT_MAX)?,
            None => AmountDistribution::fixed(times),
        },
        every: time("every")?.unwrap_or_else(|| AmountDistribution::fixed(every_us)),
        optional: section
            .get("optional")
            .map_or(Ok(false), |value| value.boolean())?,
    };

    let written = (!actions.are_programs).then_some(&actions.value);
    step_keys::check_step(section, &step, written, node_count)?;
    Ok(step)
}

/// Returns the `exec` value of a step and its commands as plan actions, or `None` for a fault step.
fn parse_exec<'a>(
    section: &Section<'a>,
) -> Result<Option<(Value<'a>, Vec<WrittenAction>)>, LabError> {
    let Some(exec) = section.get("exec") else {
        return match section.get("within") {
            Some(within) => Err(within
                .error("\"within\" applies only to a step with \"exec\"")
                .hint("use \"for\" to limit the duration of a fault")),
            None => Ok(None),
        };
    };

    const EXEC_KEYS: [&str; 9] = [
        "id", "exec", "within", "at", "after", "when", "repeat", "every", "optional",
    ];
    let mut entries = section.entries().into_iter();
    if let Some(unexpected) = entries.find(|entry| !EXEC_KEYS.contains(&entry.key())) {
        let key = unexpected.key();
        return Err(unexpected.error(format!("a step with \"exec\" does not accept {key:?}")));
    }
    if let Some(when) = section.get("when")
        && condition::parse_nth_message(&when)?.is_some()
    {
        return Err(when.error("\"zxid_count\" applies only to drop and hold steps"));
    }

    let texts = exec.texts()?;
    if texts.iter().any(|text| text.trim().is_empty()) {
        return Err(exec.error("\"exec\" has no command"));
    }
    let commands = texts
        .iter()
        .map(|text| private::read_command(text, exec.file()));
    let words = commands
        .map(|command| WrittenAction::of_command(&command))
        .collect();
    Ok(Some((exec, words)))
}
