//! The options that describe a lab, which every command that starts one accepts.

use std::ffi::{OsStr, OsString};
use std::ops::Deref;
use std::path::PathBuf;
use std::time::Duration;

use clap::parser::ValueSource;
use clap::{Arg, ArgMatches, Args, Command, FromArgMatches, value_parser};
use zklab_base::error::LabError;
use zklab_base::id::NodeId;
use zklab_ensemble::cluster::apps::AppRequest;
use zklab_ensemble::disk::InterceptMode;
use zklab_ensemble::fault::amount::AmountDistribution;
use zklab_ensemble::fault::options::JvmOptionsParser;
use zklab_ensemble::node::secrets::conceal_arguments;
use zklab_ensemble::node::settings::{parse_setting, parse_variable};
use zklab_ensemble::supervisor::config_import::{ImportedConfig, LabImport};
use zklab_net::links::NetKind;
use zklab_scenario::spec::LabModel;

use super::value::{duration, parse_node_server};

/// Heading of the options in the help.
const HEADING: &str = "Lab options";

/// The values of the lab options.
#[derive(Debug, Args)]
#[command(about = None, long_about = None)]
pub(crate) struct LabOptions {
    /// Number of voting servers
    #[arg(short, long, value_name = "N", value_parser = value_parser!(u8).range(1..=250))]
    pub(crate) nodes: Option<u8>,
    /// Number of observers, in addition to the voting servers
    #[arg(short, long, value_name = "M", value_parser = value_parser!(u8).range(0..=249))]
    pub(crate) observers: Option<u8>,
    /// Server to run: a zkd binary, `apache`, `apache:VERSION`, `apache:DIR`, or `mixed` for Apache
    /// on every second node (default: the zkd next to zklab, or on the PATH)
    #[arg(long, value_name = "SERVER")]
    pub(crate) server: Option<String>,
    /// Run a different server on one node: n3=apache (repeatable)
    #[arg(long, value_name = "NODE=SERVER", value_parser = parse_node_server)]
    #[arg(hide_short_help = true)]
    version_of: Vec<(NodeId, String)>,
    /// The server of the scenario `upgrade`, and of `restart --server upgrade` (default: zkd)
    #[arg(long, value_name = "SERVER", hide_short_help = true)]
    upgrade_to: Option<String>,
    /// The servers' tickTime
    #[arg(long, value_parser = duration, value_name = "DURATION", hide_short_help = true)]
    pub(crate) tick: Option<Duration>,
    /// Network type. With `tun` or `packet` (which does not need /dev/net/tun), each node has its
    /// own network namespace. With `proxy`, which needs no privilege, the lab carries the nodes'
    /// connections. With `loopback`, nodes connect directly and network faults are unavailable.
    /// `auto` picks the scenario's setting, or else the first of these that works
    #[arg(long, value_name = "NET", hide_short_help = true)]
    pub(crate) net: Option<NetKind>,
    /// Serve on consecutive ports of 127.0.0.1, starting at this one (default: the first free ports
    /// from 2181)
    #[arg(long, value_name = "PORT", value_parser = value_parser!(u16).range(1..))]
    #[arg(hide_short_help = true)]
    publish: Option<u16>,
    /// Link profile: lan, wan3, lossy, or a TOML file
    #[arg(long, value_name = "PROFILE")]
    profile: Option<String>,
    /// Do not decode traffic between servers; this disables `drop` and `hold`, and election timings
    /// come only from the servers
    #[arg(long, hide_short_help = true)]
    no_wire: bool,
    /// Data location: `tmpfs`, `disk`, or a directory, which is kept (default: tmpfs, or disk if
    /// /dev/shm is small)
    #[arg(long, value_name = "LOCATION")]
    pub(crate) data: Option<String>,
    /// Run your application in the lab: a shell command that gets ZK_HOSTS, its own address in
    /// ZKLAB_ADDR, and its own links to the servers and the other applications (repeatable)
    #[arg(long, value_name = "NAME=COMMAND", value_parser = AppRequest::parse)]
    app: Vec<AppRequest>,
    /// Restart an application this long after it exits on its own, as systemd or Kubernetes would
    #[arg(long, value_parser = duration, value_name = "DELAY", hide_short_help = true)]
    restart_apps: Option<Duration>,
    /// Start with the relay for request faults and `trace`, at addresses of its own that your
    /// programs get in ZK_HOSTS (default: with `test`, or when a fault needs it)
    #[arg(long, hide_short_help = true)]
    relay: bool,
    /// Connect your programs directly to the servers, unless a fault needs the relay. Their traffic
    /// is then not recorded
    #[arg(long, conflicts_with = "relay", hide_short_help = true)]
    pub(crate) no_relay: bool,
    /// Copy an ensemble. A zoo.cfg gives its settings, its size and its data. A dataDir gives only
    /// data, and can follow in a second --from. The originals are only read
    #[arg(long, value_name = "ZOO_CFG|DIR")]
    from: Vec<PathBuf>,
    /// What `from` and `from_logs` name, or why it cannot be read.
    #[arg(skip)]
    import: Option<Result<LabImport, LabError>>,
    /// With --from: the server's dataLogDir, if it is separate
    #[arg(long, value_name = "DIR", requires = "from", hide_short_help = true)]
    from_logs: Option<PathBuf>,
    /// Use TLS between the servers and on a second client port, with certificates from the lab's
    /// own CA; `zklab env` names the addresses and the files
    #[arg(long, hide_short_help = true)]
    tls: bool,
    /// Add a setting to every server's zoo.cfg: --set jute.maxbuffer=4194304 (repeatable)
    #[arg(long, value_name = "KEY=VALUE", value_parser = parse_setting)]
    pub(crate) set: Vec<(String, String)>,
    /// Set an environment variable for every server (repeatable)
    #[arg(long, value_name = "NAME=VALUE", value_parser = parse_variable)]
    #[arg(hide_short_help = true)]
    env: Vec<(String, String)>,
    /// Options to append to SERVER_JVMFLAGS, which both servers read: --jvm -Xmx1g (repeatable)
    #[arg(long, value_name = "OPTIONS", allow_hyphen_values = true)]
    #[arg(value_parser = JvmOptionsParser, hide_short_help = true)]
    jvm: Vec<String>,
    /// Give the lab's own clients this identity too, such as your own super user:
    /// digest:USER:PASSWORD (repeatable)
    #[arg(long, value_name = "SCHEME:CREDENTIALS", hide_short_help = true)]
    auth: Vec<String>,
    /// Log the lab's own clients in with SASL, as the user in the Client section of this JAAS file
    /// (default: a user of the servers' JAAS file, if they require SASL)
    #[arg(long, value_name = "FILE", hide_short_help = true)]
    jaas: Option<PathBuf>,
    /// Intercept fsync calls from the start. Otherwise a command's first disk fault or power loss
    /// restarts the servers
    #[arg(long, hide_short_help = true)]
    disk_faults: bool,
    /// Also intercept writes, which enables `disk --full`; adds a few microseconds to each write
    #[arg(long, hide_short_help = true)]
    disk_writes: bool,
}

impl LabOptions {
    /// Overrides a scenario's lab, or a command's default lab. An entry of a repeatable option
    /// replaces only the entry with the same name.
    pub(crate) fn apply(&self, lab: &mut LabModel) {
        let Self {
            nodes,
            observers,
            server,
            version_of,
            upgrade_to,
            tick,
            net,
            publish,
            profile,
            no_wire,
            data,
            app,
            restart_apps,
            relay,
            no_relay,
            from: _,
            from_logs: _,
            import,
            tls,
            set,
            env,
            jvm,
            auth,
            jaas,
            disk_faults,
            disk_writes,
        } = self;
        if let Some(count) = nodes {
            lab.nodes = AmountDistribution::fixed((*count).into());
        }
        if let Some(count) = observers {
            lab.observers = AmountDistribution::fixed((*count).into());
        }
        if let Some(tick) = tick {
            lab.tick = AmountDistribution::fixed(whole_ms_in_us(*tick).max(1000));
        }
        if let Some(data) = data {
            lab.data = vec![data.clone()];
        }
        if let Some(profile) = profile {
            lab.profile = vec![profile.clone()];
        }

        let setup = &mut lab.setup;
        setup.server = server.clone().or(setup.server.take());
        setup.upgrade_to = upgrade_to.clone().or(setup.upgrade_to.take());
        override_entries(&mut setup.version_of, version_of, |(node, _)| node);
        override_entries(&mut setup.settings.config, set, |(key, _)| key);
        override_entries(&mut setup.settings.env, env, |(name, _)| name);
        override_entries(&mut setup.settings.jvm, jvm, |options| options);
        override_entries(&mut setup.settings.auth, auth, |identity| identity);
        let mut apps = app.clone();
        for app in &mut apps {
            app.is_private = true;
        }
        override_entries(&mut setup.apps, &apps, |app| &app.name);

        setup.restart_apps_us = restart_apps.map(whole_ms_in_us).or(setup.restart_apps_us);
        setup.forces_relay = (setup.forces_relay || *relay) && !no_relay;
        setup.publish = publish.or(setup.publish);
        setup.no_wire |= no_wire;
        if let Some(file) = jaas {
            setup.settings.jaas = Some(std::path::absolute(file).unwrap_or_else(|_| file.clone()));
        }
        if *tls {
            setup.settings.enable_tls();
        }
        if let Some(Ok(import)) = import {
            setup.from = import.data.clone().or(setup.from.take());
            if let Some(config) = &import.config {
                config.add_settings_to(&mut setup.settings);
            }
        }
        setup.settings.keep_original_super_user();
        if *disk_writes {
            setup.disks = InterceptMode::Writes;
        } else if *disk_faults {
            setup.disks = setup.disks.max(InterceptMode::Syncs);
        }

        let needs_links = self.needs_links(setup.forces_relay);
        match net.filter(|net| *net != NetKind::Auto) {
            Some(net) => lab.net = net.to_string(),
            None if needs_links && lab.net == "loopback" => lab.net = "auto".to_owned(),
            None => {}
        }
    }

    /// Returns the `zoo.cfg` that `--from` names, if any. A command must call this before it applies
    /// the options.
    pub(crate) fn imported_config(&self) -> Result<Option<&ImportedConfig>, LabError> {
        let import = self.import.as_ref().map(Result::as_ref).transpose();
        Ok(import
            .map_err(Clone::clone)?
            .and_then(|import| import.config.as_ref()))
    }

    /// Reads what `--from` names. Its shape replaces the options for which `is_given` is false.
    fn read_import(&mut self, is_given: impl Fn(&str) -> bool) {
        self.import = Some(LabImport::open(&self.from, self.from_logs.as_deref()));
        let Ok(Some(&ImportedConfig { shape, .. })) = self.imported_config() else {
            return;
        };

        if !is_given("--nodes") {
            self.nodes = Some(shape.voters);
        }
        if !is_given("--observers") {
            self.observers = Some(shape.observers);
        }
        if !is_given("--tick") {
            self.tick = Some(Duration::from_millis(shape.tick_ms));
        }
    }

    /// Returns the number of voters, for a command that gives `--nodes` a default.
    pub(crate) fn voters(&self) -> u8 {
        self.nodes.expect("the command has a default for --nodes")
    }

    /// Returns the data location, for a command that gives `--data` a default.
    pub(crate) fn data_location(&self) -> &str {
        self.data
            .as_deref()
            .expect("the command has a default for --data")
    }

    pub(crate) fn net_or_auto(&self) -> NetKind {
        self.net.unwrap_or(NetKind::Auto)
    }

    /// Returns true if an option needs more than a loopback network.
    pub(crate) fn needs_links(&self, has_relay: bool) -> bool {
        self.profile.is_some() || !self.app.is_empty() || self.publish.is_some() && !has_relay
    }
}

/// Appends `overrides`, and removes the earlier entries with the same names.
fn override_entries<T: Clone, N: PartialEq>(
    entries: &mut Vec<T>,
    overrides: &[T],
    name: fn(&T) -> &N,
) {
    entries.retain(|entry| overrides.iter().all(|other| name(other) != name(entry)));
    entries.extend_from_slice(overrides);
}

/// Rounds a duration down to whole milliseconds, and returns that in microseconds.
fn whole_ms_in_us(duration: Duration) -> u64 {
    u64::try_from(duration.as_millis() * 1000).unwrap_or(u64::MAX)
}

/// The lab options of a command, and how they were given.
#[derive(Debug)]
pub(crate) struct LabArgs {
    options: LabOptions,
    /// Each use of an option on the command line: its flag, and its value as it was typed.
    given: Vec<(String, Option<OsString>)>,
}

impl LabArgs {
    /// Returns the flags that were given, except those in `ignored`.
    pub(crate) fn flags(&self, ignored: &[&str]) -> Vec<&str> {
        let mut flags = Vec::from_iter(self.given.iter().map(|(flag, _)| flag.as_str()));
        // `--net auto` selects nothing.
        let is_auto = |flag: &str| flag == "--net" && self.net == Some(NetKind::Auto);
        flags.retain(|flag| !ignored.contains(flag) && !is_auto(flag));
        flags
    }

    /// Returns the values of `--server`, which `zklab run` accepts more than once.
    pub(crate) fn servers(&self) -> Vec<String> {
        let uses = self.given.iter().filter(|(flag, _)| flag == "--server");
        let values = uses.filter_map(|(_, value)| value.as_ref());
        Vec::from_iter(values.map(|value| value.to_string_lossy().into_owned()))
    }

    /// Returns the arguments that repeat the given options, except those in `ignored`. They are for
    /// printing, and lack the values of secrets.
    pub(crate) fn arguments(&self, ignored: &[&str]) -> Vec<OsString> {
        let mut arguments = Vec::new();
        for (flag, value) in self
            .given
            .iter()
            .filter(|(flag, _)| !ignored.contains(&&**flag))
        {
            match value {
                // A separate value that starts with a hyphen would be read as an option.
                Some(value) if value.as_encoded_bytes().starts_with(b"-") => {
                    arguments.push([flag.as_ref(), value.as_os_str()].join(OsStr::new("=")));
                }
                _ => arguments.extend([flag.into()].into_iter().chain(value.clone())),
            }
        }
        conceal_arguments(&arguments)
    }
}

impl Deref for LabArgs {
    type Target = LabOptions;

    fn deref(&self) -> &LabOptions {
        &self.options
    }
}

impl FromArgMatches for LabArgs {
    fn from_arg_matches(matches: &ArgMatches) -> Result<Self, clap::Error> {
        let mut given = Vec::new();
        for option in LabOptions::augment_args(Command::new("lab")).get_arguments() {
            let id = option.get_id().as_str();
            if matches.value_source(id) != Some(ValueSource::CommandLine) {
                continue;
            }

            let flag = format!("--{}", option.get_long().unwrap_or(id));
            let has_value = option.get_action().takes_values();
            for value in matches.get_raw(id).into_iter().flatten() {
                given.push((flag.clone(), has_value.then(|| value.to_owned())));
            }
        }

        let mut options = LabOptions::from_arg_matches(matches)?;
        options.read_import(|flag| given.iter().any(|(other, _)| other == flag));
        Ok(Self { options, given })
    }

    fn update_from_arg_matches(&mut self, matches: &ArgMatches) -> Result<(), clap::Error> {
        Self::from_arg_matches(matches).map(|updated| *self = updated)
    }
}

impl Args for LabArgs {
    fn augment_args(command: Command) -> Command {
        LabOptions::augment_args(command.next_help_heading(HEADING)).next_help_heading(None)
    }

    fn augment_args_for_update(command: Command) -> Command {
        Self::augment_args(command)
    }
}

/// Adapts a lab option to a command that saves its lab as a scenario, which has narrower limits.
/// Returns any other option unchanged.
pub(super) fn for_scenarios(option: Arg) -> Arg {
    match option.get_id().as_str() {
        "nodes" => option.value_parser(value_parser!(u8).range(1..=25)),
        "observers" => option.value_parser(value_parser!(u8).range(0..=25)),
        "tick" => option.value_parser(parse_scenario_tick),
        "net" => option.default_value("auto"),
        _ => option,
    }
}

fn parse_scenario_tick(text: &str) -> Result<Duration, String> {
    let tick = duration(text)?;
    let is_valid = (1..=60_000).contains(&tick.as_millis()) && tick.subsec_nanos() % 1_000_000 == 0;
    is_valid
        .then_some(tick)
        .ok_or_else(|| "expected whole milliseconds, from 1ms to 60s".to_owned())
}

/// Returns a function that appends a command's own remark to the help of an option.
pub(super) fn remark(text: &'static str) -> impl Fn(Arg) -> Arg {
    move |option| {
        let help = option
            .get_help()
            .map(ToString::to_string)
            .unwrap_or_default();
        option.help(format!("{help}{text}"))
    }
}

/// Returns a function that replaces the default that the help of an option names.
pub(super) fn default_text(text: &'static str) -> impl Fn(Arg) -> Arg {
    move |option| {
        let help = option
            .get_help()
            .map(ToString::to_string)
            .unwrap_or_default();
        let meaning = help.split(" (default: ").next().unwrap_or_default();
        option
            .help(format!("{meaning} (default: {text})"))
            .hide_default_value(true)
    }
}

#[cfg(test)]
mod tests;
