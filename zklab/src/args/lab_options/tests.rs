//! Tests that a lab is the same from the command line, from a file and from a run directory.

use std::fs;
use std::path::{Path, PathBuf};

use zkd_proto::prng::Prng;
use zklab_ensemble::fault::options::word_to_path;
use zklab_ensemble::supervisor::import::ImportSource;
use zklab_ensemble::supervisor::protocol::HexSeed;
use zklab_scenario::spec::discover;
use zklab_scenario::{Plan, RunDir, ServerSelection, up_request};

use super::*;
use crate::bench::args::BenchArgs;
use crate::cli::help::command_with_grouped_help;
use crate::lab::args::UpArgs;
use crate::run::args::RunArgs;
use crate::run::args::chaos::{ChaosArgs, ReplayArgs, ShrinkArgs};
use crate::test::args::TestArgs;

/// The commands that start labs, each with its required arguments.
const COMMANDS: [&str; 7] = [
    "up",
    "run clean",
    "chaos",
    "test",
    "bench",
    "replay a",
    "shrink a",
];
const PROFILE: &str = "sites = 1\nwithin = { delay = \"7ms\" }\n";
/// Values that need quoting in TOML.
const TEXTS: [&str; 5] = ["1", "a b", "it's \"so\"", "x=y, z = {}", "ä\\#z"];

/// Draws the values of an option. A new option with a value must be added here.
fn draw_values(option: &Arg, dir: &Path, prng: &mut Prng) -> Vec<String> {
    if !option.get_action().takes_values() {
        return Vec::new();
    }

    let id = option.get_id().as_str();
    let path = |name: &str| dir.join(name).display().to_string();
    let names: &[&str] = match id {
        "version-of" => &["n1", "n2", "n3"],
        "app" => &["web", "db", "a-b"],
        "set" | "env" => &["snapCount", "a.b", "Z"],
        _ => &[],
    };
    if !names.is_empty() {
        let values = if id == "version-of" {
            &["zkd", "apache:3.9.4"][..]
        } else {
            &TEXTS
        };
        let first = usize::try_from(prng.below(3)).unwrap();
        let count = usize::try_from(prng.between(1, 3)).unwrap();
        let names = names.iter().cycle().skip(first).take(count);
        return names
            .map(|name| format!("{name}={}", prng.pick(values)))
            .collect();
    }

    vec![match id {
        "nodes" => prng.between(6, 25).to_string(),
        "observers" => prng.between(1, 25).to_string(),
        "publish" => prng.between(1, 65535).to_string(),
        "tick" | "restart-apps" => format!("{}ms", prng.between(201, 60_000)),
        "server" => (*prng.pick(&["apache", "mixed", "apache:3.8.4", "/opt/zkd"])).to_owned(),
        "net" => (*prng.pick(&["tun", "packet", "proxy", "loopback"])).to_owned(),
        "data" => prng
            .pick(&["tmpfs".to_owned(), "disk".to_owned(), path("kept")])
            .clone(),
        "profile" => prng.pick(&["wan3".to_owned(), path("links.toml")]).clone(),
        "upgrade-to" => "/bin/sh".to_owned(),
        "from" => path("snapshots"),
        "from-logs" => path("logs"),
        "jaas" => path("client.jaas"),
        "auth" => format!("digest:ops:{}", prng.pick(&TEXTS)),
        "jvm" => format!("-Dx={}", prng.pick(&TEXTS)),
        _ => panic!("the test generates no value for the option {id}"),
    }]
}

/// One lab, written as arguments and as entries of a `lab` table.
#[derive(Debug, Default)]
struct WrittenLab {
    arguments: Vec<String>,
    entries: Vec<String>,
}

impl WrittenLab {
    fn add(&mut self, option: &Arg, values: &[String]) {
        let flag = format!("--{}", option.get_long().unwrap());
        if values.is_empty() {
            self.arguments.push(flag.clone());
        }
        self.arguments
            .extend(values.iter().map(|value| format!("{flag}={value}")));

        let id = option.get_id().as_str();
        let key = id.replace('-', "_");
        let is_repeatable = matches!(option.get_action(), clap::ArgAction::Append);
        self.entries.push(match (id, values) {
            ("no-relay", _) => "relay = false".to_owned(),
            ("app", _) => format!("apps = {}", toml::Value::from(values.to_vec())),
            (_, []) => format!("{key} = true"),
            _ if is_repeatable => format!("{key} = {}", toml::Value::from(values.to_vec())),
            (_, [value, ..]) => format!("{key} = {}", toml::Value::from(value.as_str())),
        });
    }

    fn draw(dir: &Path, prng: &mut Prng) -> Self {
        let mut lab = Self::default();
        for option in LabFlags::definitions() {
            let id = option.get_id().as_str();
            let has = |flag: &str| lab.arguments.iter().any(|word| word.starts_with(flag));
            let is_used = match id {
                "from-logs" => has("--from"),
                "no-relay" => !has("--relay") && prng.one_in(2),
                _ => prng.one_in(2),
            };
            if is_used {
                lab.add(&option, &draw_values(&option, dir, prng));
            }
        }
        lab
    }
}

fn parse_as<A: Args + FromArgMatches>(words: &[OsString]) -> A {
    let matches = A::augment_args(Command::new("zklab")).try_get_matches_from(words);
    A::from_arg_matches(&matches.unwrap()).unwrap()
}

fn parse_lab_args(command: &str, arguments: &[impl AsRef<OsStr>]) -> LabArgs {
    let mut words = Vec::from_iter(command.split(' ').map(OsString::from));
    words.extend(arguments.iter().map(OsString::from));
    words.extend((command == "test").then(|| "true".into()));
    match command {
        "up" => parse_as::<UpArgs>(&words).lab,
        "run clean" => parse_as::<RunArgs>(&words).lab,
        "chaos" => parse_as::<ChaosArgs>(&words).lab,
        "test" => parse_as::<TestArgs>(&words).lab,
        "bench" => parse_as::<BenchArgs>(&words).lab,
        "replay a" => parse_as::<ReplayArgs>(&words).lab,
        _ => parse_as::<ShrinkArgs>(&words).lab,
    }
}

fn plan_of(file: &Path, arguments: &[impl AsRef<OsStr>]) -> Plan {
    let args = parse_lab_args("run clean", arguments);
    let scenario = discover::scenario_with(file, &|lab| args.apply(lab)).unwrap();
    Plan::from_scenario(&scenario, HexSeed(1)).unwrap()
}

fn plan_of_file(file: &Path) -> Plan {
    plan_of(file, &[""; 0])
}

fn write(dir: &Path, name: &str, text: &str) -> PathBuf {
    let file = dir.join(name);
    fs::create_dir_all(file.parent().unwrap()).unwrap();
    fs::write(&file, text).unwrap();
    file
}

/// Creates the files that the generated options name, and returns a scenario without a lab.
fn create_project(dir: &Path) -> PathBuf {
    write(dir, "links.toml", PROFILE);
    write(dir, "client.jaas", "Client {};");
    write(dir, "snapshots/version-2/snapshot.0", "snapshot");
    write(dir, "logs/version-2/log.1", "log");
    write(dir, "empty.toml", "name = 'x'")
}

/// Returns the lab with the contents of its files in place of their paths.
fn with_contents(mut lab: LabDescription) -> LabDescription {
    if let Some(file) = lab.profile.as_mut().filter(|name| name.contains('/')) {
        *file = fs::read_to_string(&file).unwrap();
    }
    if let Some(file) = &mut lab.setup.settings.jaas {
        *file = fs::read_to_string(&file).unwrap().into();
    }
    let read_value = |_: &_, value: &str| {
        let file = value.strip_prefix("secret-file:").map(word_to_path);
        Ok(file.map(|file| fs::read_to_string(file).unwrap()))
    };
    lab.setup.settings.replace_values(read_value).unwrap();
    for app in &mut lab.setup.apps {
        app.is_private = false;
    }
    if let Some(from) = &mut lab.setup.from {
        let read = |dir: &Path, name| fs::read_to_string(dir.join("version-2").join(name)).ok();
        let log = read(from.logs.as_ref().unwrap_or(&from.dir), "log.1");
        *from = ImportSource {
            dir: read(&from.dir, "snapshot.0").unwrap().into(),
            logs: log.map(PathBuf::from),
        };
    }
    lab
}

/// Saves a plan, moves its run directory, deletes the project, and reads the plan again.
fn save_and_move(plan: &Plan, project: &Path) -> (Plan, tempfile::TempDir) {
    RunDir::create(&project.join("run"))
        .unwrap()
        .save_plan(plan)
        .unwrap();
    let other = tempfile::tempdir().unwrap();
    fs::rename(project.join("run"), other.path().join("run (1)")).unwrap();
    fs::remove_dir_all(project).unwrap();
    (
        plan_of_file(&other.path().join("run (1)/scenario.toml")),
        other,
    )
}

#[test]
fn generated_lab_is_the_same_from_the_command_line_a_file_and_a_moved_run() {
    for seed in 0..60 {
        let dir = tempfile::tempdir().unwrap();
        let empty = create_project(dir.path());
        let written = WrittenLab::draw(dir.path(), &mut Prng::new(seed));
        let plan = plan_of(&empty, &written.arguments);

        // In the file, the paths are relative to it.
        let table = format!("lab = {{ {} }}", written.entries.join(", "));
        let prefix = |name| format!("{}/{name}", dir.path().display());
        let table = ["links", "snapshots", "logs"]
            .iter()
            .fold(table, |table, name| table.replace(&prefix(name), name));
        let from_file = plan_of_file(&write(dir.path(), "x.toml", &table));
        let expected = with_contents(plan.lab.clone());
        assert_eq!(with_contents(from_file.lab), expected, "seed {seed}");

        let repeated = parse_lab_args("run clean", &written.arguments).arguments(&[]);
        let concealed = plan.without_secrets();
        assert_eq!(plan_of(&empty, &repeated), concealed, "seed {seed}");

        let (moved, _dir) = save_and_move(&plan, dir.path());
        assert_eq!(with_contents(moved.lab), expected, "seed {seed}");
    }
}

#[test]
fn every_option_reaches_the_request_and_the_saved_scenario_of_every_command() {
    let dir = tempfile::tempdir().unwrap();
    let empty = create_project(dir.path());
    let mut prng = Prng::new(115);
    for option in LabFlags::definitions() {
        let id = option.get_id().as_str();
        let mut written = WrittenLab::default();
        written.add(&option, &draw_values(&option, dir.path(), &mut prng));
        let mut before = Vec::new();
        if id == "from-logs" {
            before.push(format!("--from={}/snapshots", dir.path().display()));
        }
        let after = [&before[..], &written.arguments].concat();

        let file = match id {
            "no-relay" => write(dir.path(), "relay.toml", "lab.relay = true"),
            _ => empty.clone(),
        };
        let [old, new] = [&before, &after].map(|arguments| plan_of(&file, arguments));
        assert_ne!(old.to_toml(), new.to_toml(), "{id} is not saved");

        let [old, new] = [old, new].map(|plan| {
            let mut servers = ServerSelection::kinds_of(&plan.lab.setup);
            servers.server = zklab_ensemble::node::ServerKind::Zkd(servers.word.clone().into());
            let mut lab = plan.lab.clone();
            // The default location is one of the two that the option can name.
            lab.data = lab.data.replace("auto", "/default");
            let mut request = up_request(String::new(), lab, &servers).unwrap();
            request.asked_us = 0;
            format!("{request:?}")
        });
        assert_ne!(old, new, "{id} does not reach the request");

        let expected = parse_lab_args("up", &after).arguments(&[]);
        for command in COMMANDS {
            assert_eq!(
                parse_lab_args(command, &after).arguments(&[]),
                expected,
                "{command}"
            );
        }
    }
}

#[test]
fn every_command_has_the_same_options_under_one_heading() {
    let root = command_with_grouped_help();
    let ids = |options: &mut dyn Iterator<Item = &Arg>| {
        std::collections::BTreeSet::from_iter(options.map(|option| option.get_id().to_string()))
    };
    for command in COMMANDS {
        let command = root
            .find_subcommand(command.split(' ').next().unwrap())
            .unwrap();
        let mut listed = command
            .get_arguments()
            .filter(|arg| arg.get_help_heading() == Some(HEADING));
        assert_eq!(
            ids(&mut listed),
            ids(&mut LabFlags::definitions().iter()),
            "{command}"
        );
    }
}

#[test]
fn options_override_the_file_before_its_steps_are_validated() {
    let dir = tempfile::tempdir().unwrap();
    let text = "lab = { nodes = 3, set = { a = 1, b = 2 }, apps = { web = 'old' } }\n\
                step = [{ do = 'kill n5' }, { do = 'kill db' }]";
    let file = write(dir.path(), "x.toml", text);
    let plan = plan_of(&file, &["-n5", "--set=a=3", "--app=web=new", "--app=db=x"]);

    let table = r#"set = ["b=2", "a=3"], apps = ["web=new", "db=x"]"#;
    assert!(plan.to_toml().contains(table), "{}", plan.to_toml());
}

#[test]
fn files_of_steps_are_found_beside_the_scenario_and_saved() {
    let dir = tempfile::tempdir().unwrap();
    create_project(dir.path());
    write(dir.path(), "rates", "0 10mbit\n");
    let text = "step = [{ do = 'link n1 --profile links.toml' }, { do = 'link n2 trace rates' }]";
    let plan = plan_of_file(&write(dir.path(), "x.toml", text));

    let (moved, _dir) = save_and_move(&plan, dir.path());
    let read = |index: usize| {
        let recorded = moved.steps[index]
            .written
            .complete_recorded(&plan.steps[index].written)
            .to_string();
        fs::read_to_string(word_to_path(recorded.rsplit(' ').next().unwrap())).unwrap()
    };
    assert_eq!([read(0), read(1)], [PROFILE, "0 10mbit\n"]);
}
