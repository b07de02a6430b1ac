//! The description of a lab, and its form in a scenario: the `lab` table.
//!
//! ```text
//! defaults ──▶ lab table ──▶ command line ──seed──▶ LabDescription ──▶ UpRequest
//!              └─────── LabModel ───────┘                  └──▶ lab table of the run directory
//! ```
//!
//! Invariant: every option is saved. The functions that convert a description take it apart without
//! `..`, so that a new field does not compile until each of them handles it.

use zklab_base::error::LabError;
use zklab_ensemble::fault::LinkProfile;
use zklab_ensemble::fault::amount::{AmountDistribution, Unit};
use zklab_net::links::NetKind;

use super::reader::{Section, Value};
use super::setup::{LabSetup, parse_import, quoted};
use super::{LabModel, bounded_choice, paths};

/// Keys of the `lab` table.
pub(super) const KEYS: [&str; 25] = [
    "nodes",
    "observers",
    "tick",
    "net",
    "data",
    "profile",
    "server",
    "version_of",
    "upgrade_to",
    "set",
    "env",
    "jvm",
    "auth",
    "jaas",
    "apps",
    "restart_apps",
    "relay",
    "leader",
    "from",
    "from_logs",
    "tls",
    "publish",
    "no_wire",
    "disk_faults",
    "disk_writes",
];
const NETS: [&str; 5] = ["auto", "tun", "packet", "proxy", "loopback"];
/// The values of `data` that do not name a directory.
const DATA_KINDS: [&str; 3] = ["auto", "tmpfs", "disk"];

/// All options of one lab, from which every command starts it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LabDescription {
    /// Number of voters.
    pub nodes: u8,
    /// Number of observers.
    pub observers: u8,
    /// `tickTime`, in microseconds.
    pub tick_us: u64,
    /// The kind of network.
    pub net: NetKind,
    /// Location of the data: `auto`, `tmpfs`, `disk` or a directory.
    pub data: String,
    /// Name or path of the link profile.
    pub profile: Option<String>,
    /// The options that a seed does not choose.
    pub setup: LabSetup,
}

impl LabDescription {
    /// Returns the lab of a command without a scenario: these defaults, changed by `overrides`.
    pub fn with_defaults(nodes: u8, tick_us: u64, overrides: impl Fn(&mut LabModel)) -> Self {
        let mut model = LabModel::new(nodes, tick_us);
        overrides(&mut model);

        let count = |amount: AmountDistribution| u8::try_from(amount.largest()).unwrap_or(u8::MAX);
        let LabModel {
            nodes,
            observers,
            tick,
            net,
            data,
            profile,
            setup,
        } = model;
        Self {
            nodes: count(nodes),
            observers: count(observers),
            tick_us: tick.largest(),
            net: net.parse().unwrap_or(NetKind::Auto),
            data: data.into_iter().next().unwrap_or_default(),
            profile: profile.into_iter().next(),
            setup,
        }
    }

    /// Rejects the options that only one lab can have, for a command that starts several.
    ///
    /// # Errors
    /// Fails if the labs would share their data or, with `is_parallel`, their ports.
    pub fn check_several_labs(&self, is_parallel: bool) -> Result<(), LabError> {
        if is_directory(&self.data) {
            let error = LabError::usage("--data with a directory cannot be used for several labs");
            return Err(error.hint("use --data disk, or --from DIR to start each lab from a copy"));
        }
        if is_parallel && self.setup.publish.is_some() {
            let error = LabError::usage("--publish cannot be used for several labs at once");
            return Err(error.hint("only one lab can have the port; remove --publish"));
        }
        Ok(())
    }

    /// Returns true if the data is in a directory of the user.
    #[must_use]
    pub fn has_data_directory(&self) -> bool {
        is_directory(&self.data)
    }

    /// Renders the description as the `lab` table of a scenario.
    pub(crate) fn to_toml(&self) -> String {
        let Self {
            nodes,
            observers,
            tick_us,
            net,
            data,
            profile,
            setup,
        } = self;
        let mut entries = vec![
            format!("nodes = {nodes}"),
            format!("observers = {observers}"),
            format!("tick = {}", quoted(&Unit::Time.render(*tick_us))),
            format!("net = \"{net}\""),
            format!("data = {}", quoted(data)),
        ];
        entries.extend(
            profile
                .iter()
                .map(|name| format!("profile = {}", quoted(name))),
        );
        entries.extend(setup.toml_entries());
        format!("lab = {{ {} }}", entries.join(", "))
    }
}

/// Returns true if a value of `data` names a directory.
pub(crate) fn is_directory(data: &str) -> bool {
    !DATA_KINDS.contains(&data)
}

impl LabModel {
    pub(super) fn new(nodes: u8, tick_us: u64) -> Self {
        Self {
            nodes: AmountDistribution::fixed(nodes.into()),
            observers: AmountDistribution::fixed(0),
            tick: AmountDistribution::fixed(tick_us),
            net: "auto".to_owned(),
            data: vec!["auto".to_owned()],
            profile: Vec::new(),
            setup: LabSetup::default(),
        }
    }

    /// Parses the `lab` table of a scenario.
    pub(super) fn parse(top: &Section<'_>) -> Result<Self, LabError> {
        let mut model = Self::new(5, 200_000);
        let Some(value) = top.get("lab") else {
            return Ok(model);
        };

        let lab = value.section("lab", &KEYS)?;
        let import = parse_import(&lab)?;
        if let Some(config) = &import.config {
            model.nodes = AmountDistribution::fixed(config.shape.voters.into());
            model.observers = AmountDistribution::fixed(config.shape.observers.into());
            model.tick = AmountDistribution::fixed(config.shape.tick_ms * 1000);
        }

        if let Some(nodes) = lab.get("nodes") {
            model.nodes = bounded_choice(&nodes, Unit::Count, 1, 25)?;
        }
        model.setup = LabSetup::parse(&lab, model.nodes.smallest(), import)?;
        if let Some(observers) = lab.get("observers") {
            model.observers = bounded_choice(&observers, Unit::Count, 0, 25)?;
        }
        if let Some(tick) = lab.get("tick") {
            model.tick = bounded_choice(&tick, Unit::Time, 1_000, 60_000_000)?;
        }
        if let Some(net) = lab.get("net") {
            model.net = net.one_of(&NETS)?;
        }
        if let Some(data) = lab.get("data") {
            model.data = parse_candidates(&data, parse_data)?;
        }
        if let Some(profile) = lab.get("profile") {
            model.profile = parse_candidates(&profile, parse_profile)?;
        }
        Ok(model)
    }
}

/// Parses a string, or each string of a list that is not empty.
fn parse_candidates(
    value: &Value<'_>,
    parse: fn(&Value<'_>) -> Result<String, LabError>,
) -> Result<Vec<String>, LabError> {
    value.texts()?;
    value.items().iter().map(parse).collect()
}

/// Parses a data location. A directory needs a slash, so that a misspelled word stays an error.
fn parse_data(value: &Value<'_>) -> Result<String, LabError> {
    let text = value.text()?;
    if text.contains('/') {
        return Ok(paths::locate(value.file(), &text));
    }
    let hint = "one of auto, tmpfs, disk, or a directory such as ./data";
    value.one_of(&DATA_KINDS).map_err(|error| error.hint(hint))
}

fn parse_profile(value: &Value<'_>) -> Result<String, LabError> {
    let profile = paths::locate_profile(value.file(), &value.text()?);
    LinkProfile::open(&profile).map_err(|failure| LabError {
        hint: failure.hint,
        ..value.error(failure.cause)
    })?;
    Ok(profile)
}
