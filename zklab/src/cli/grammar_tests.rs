//! Tests that commands, steps, descriptions, examples and hints use one grammar.

use std::collections::BTreeSet;
use std::ffi::OsString;
use std::path::Path;

use clap::Command;
use regex::Regex;
use zkd_proto::prng::Prng;
use zklab_ensemble::cluster::select::ROLES;
use zklab_ensemble::fault::partition::PARTITION_VERBS;
use zklab_ensemble::fault::step::{self, StepOptions};
use zklab_ensemble::fault::syntax::{fault_verbs, to_command};

use super::help::command_with_grouped_help;
use super::parse::{Invocation, ParseError, parse};
use crate::args::guide::{EXAMPLES, OPTION_EXAMPLES, OPTION_SYNONYMS};

/// Actions, each with options that can be combined freely. Capital letters stand for values.
#[rustfmt::skip]
const FORMS: [(&str, &str); 34] = [
    ("kill N", "lose-unsynced, as host, restart-after T"),
    ("kill N --lose-unsynced", "torn, for T"),
    ("kill N N", "signal ABRT, for T"),
    ("stop N", "for T"),
    ("pause N", "for T"),
    ("start N", ""),
    ("resume N", ""),
    ("restart N", "rolling, hard"),
    ("isolate N", "style jam, clients include, for T"),
    ("partition n1,n2 n3", "style reset, clients exclude, for T"),
    ("partition leader", "style slow, for T"),
    ("cut 'n1>n2'", "style jam, for T"),
    ("one-way 'leader>n2'", "for T"),
    ("flap L", "period T, style jam, clients exclude, for T"),
    ("firewall N", "for T"),
    ("throttle L R", "for T"),
    ("link L --delay T", "profile wan3, jitter T, loss P, dup P, reorder P, corrupt P, rate R, queue C, for T"),
    ("link set L --loss 1%", "burst C, for T"),
    ("link reset L", ""),
    ("heal", "core N"),
    ("hold ACK", "from N, to N, nth C, count C, zxid 0x100000003, for T"),
    ("disk N --fail-fsync eio", "slow-fsync T, every C, full, for T"),
    ("disk N --bitflip log", ""),
    ("disk N --zero-block older-log", ""),
    ("disk N --truncate any", ""),
    ("disk N --remove current-epoch", ""),
    ("disk N --older-copy floor", ""),
    ("disk N --unreadable sync-marker", ""),
    ("disk N --wipe", ""),
    ("disk N --write-back", ""),
    ("clock N --freeze", "jump -90s, for T"),
    ("clock N --rate 1.25", "jump T, for T"),
    ("add", "observer"),
    ("drop-response create /a", "successful, mode ephemeral, app clients, nth C, times C, outage T, for T"),
];

fn parse_line(line: &str) -> Result<Invocation, ParseError> {
    let words = ["zklab"].into_iter().chain(line.split_whitespace());
    let args = Vec::from_iter(words.map(|word| OsString::from(word.trim_matches('\''))));
    parse(&args, |lab, name| (lab, name) == ("apps", "hard"))
}

#[track_caller]
fn command_of(line: &str) -> String {
    format!(
        "{:?}",
        parse_line(line)
            .unwrap_or_else(|error| panic!("{line}: {error:?}"))
            .cli
    )
}

#[track_caller]
fn request_of(step: &str) -> zklab_ensemble::fault::request::FaultRequest {
    let parsed = step::parse(step, &StepOptions::default(), 5);
    parsed
        .unwrap_or_else(|error| panic!("{step}: {error:?}"))
        .request
}

fn error_of(line: &str) -> String {
    match parse_line(line) {
        Err(ParseError::Usage(text)) => text,
        other => panic!("{line}: {other:?}"),
    }
}

fn fill(form: &str, prng: &mut Prng) -> String {
    let words = form.split(' ').map(|word| {
        let number = prng.between(1, 999);
        match word {
            "N" => (*prng.pick(&["n1", "n2,n3", "leader", "follower[1]", "all"])).to_owned(),
            "L" => {
                (*prng.pick(&["n1", "n1:n2", "'leader>n3'", "clients", "clients:n1"])).to_owned()
            }
            "T" => format!("{number}{}", prng.pick(&["ms", "s"])),
            "R" => format!("{number}{}", prng.pick(&["bit", "kbit", ".5mbit"])),
            "P" => format!("0.{number}{}", prng.pick(&["", "%"])),
            "C" => number.to_string(),
            _ => word.to_owned(),
        }
    });
    Vec::from_iter(words).join(" ")
}

#[test]
fn generated_faults_have_one_meaning_in_every_spelling_and_in_their_description() {
    let mut prng = Prng::new(93);
    for (action, options) in FORMS.iter().cycle().take(FORMS.len() * 8) {
        let action = fill(action, &mut prng);
        let mut chosen = Vec::new();
        for option in options.split_terminator(", ") {
            if prng.below(3) > 0 {
                let at = usize::try_from(prng.between(0, chosen.len() as u64)).unwrap();
                chosen.insert(at, format!("--{}", fill(option, &mut prng)));
            }
        }
        let dashed = format!("{action} {}", chosen.join(" "));
        let plain = dashed.replace("--", "");
        let (verb, arguments) = action.split_once(' ').unwrap_or((&action, ""));
        let options_first = format!(
            "{verb} {} {arguments}",
            Vec::from_iter(chosen.iter().map(|one| one.replace(' ', "="))).join(" ")
        );
        let request = request_of(&dashed);
        let description = request.action().unwrap();
        for step in [&plain, &options_first, &description] {
            assert_eq!(
                format!("{:?}", request_of(step)),
                format!("{request:?}"),
                "{step}"
            );
        }
        for line in [&plain, &description] {
            assert_eq!(command_of(line), command_of(&dashed), "{line}");
        }
    }
}

fn built_root() -> Command {
    let mut root = command_with_grouped_help();
    root.build();
    root
}

#[test]
fn wait_reaches_the_request_or_is_rejected() {
    for step in [
        "kill n1 for 1s",
        "isolate n1 for 1s",
        "throttle n1 1mbit for 1s",
        "heal",
        "drop ACK",
        "expire all",
    ] {
        for (more, waits) in [("", false), (" wait", true), (" --wait", true)] {
            assert_eq!(
                request_of(&format!("{step}{more}")).properties().waits,
                waits,
                "{step}"
            );
        }
    }
    for step in [
        "kill n1 --wait",
        "drop ACK timeout 1s",
        "start n1 --wait",
        "kill --all",
        "pause n1 --for",
    ] {
        assert!(
            step::parse(step, &StepOptions::default(), 3).is_err(),
            "{step}"
        );
    }
}

#[test]
fn number_before_a_role_is_rejected_in_every_command_and_step() {
    let forms = [
        "kill {}",
        "stop {}",
        "pause {} --for 1s",
        "start {}",
        "resume {}",
        "restart {}",
        "isolate {}",
        "partition isolate {}",
        "firewall {}",
        "throttle {} 1mbit",
        "link {} --delay 5ms",
        "link set {} --delay 5ms",
        "link reset {}",
        "clock {} --jump 1h",
        "disk {} --full",
    ];
    let roles = ROLES.into_iter().chain(["follower[1]"]);
    // Each form with one role, and each role with at least one form.
    for (form, role) in forms.into_iter().zip(roles.cycle()) {
        let is_unique = matches!(role, "leader" | "follower[1]");
        let count = if is_unique { 1 } else { 2 };
        for targets in [format!("{count} {role}"), format!("n3 {count} {role}")] {
            let line = form.replace("{}", &targets);
            let Err(ParseError::Ambiguous(error)) = parse_line(&line) else {
                panic!("{line} is accepted");
            };
            let step = step::parse(&line, &StepOptions::default(), 5).unwrap_err();

            assert!(error.hint.unwrap().contains(&format!("`n{count} {role}`")));
            assert_eq!(step.cause, error.cause, "{line}");
        }

        for targets in [
            format!("n2 {role}"),
            format!("2,{role}"),
            "2 3".to_owned(),
            "2 leader".to_owned(),
        ] {
            let line = form.replace("{}", &targets);
            let parsed = parse_line(&line);
            assert!(!matches!(parsed, Err(ParseError::Ambiguous(_))), "{line}");
        }
    }
}

#[test]
fn nouns_are_not_commands() {
    for noun in ["majority", "minority", "halves", "bridge", "ring"] {
        assert!(error_of(noun).contains(&format!("zklab partition {noun}")));
    }
    assert!(error_of("leader").contains("zklab status"));
}

#[test]
fn names_of_labs_and_applications_are_not_options() {
    for global in ["-L wait", "-qL wait", "-Lwait", "--lab wait", "--lab=wait"] {
        let expected = command_of(&format!("{global} partition isolate n1 --for 1s"));
        assert_eq!(command_of(&format!("isolate {global} n1 for 1s")), expected);
    }
    assert!(command_of("-L apps restart web hard").contains("hard: false"));
    assert!(command_of("-L other restart web hard").contains("hard: true"));
}

#[test]
fn usage_errors_lead_to_a_working_command() {
    for (line, expected) in [
        ("latency n1 100ms", "zklab link set n1 --delay"),
        ("-q unpause n1", "zklab resume"),
        ("stauts", "zklab status"),
        ("pause-leader", "zklab pause"),
        ("pause n1 --duration 5s", "'--for'"),
        ("isolate n1 --duration 5s", "'--for'"),
        ("link n1 --latency 5ms", "'--delay'"),
        ("logs --tail 5", "'--lines'"),
        ("throttle n1 fast", "zklab throttle leader 64kbit"),
        ("get-leader", "zklab status"),
        ("getAcl /a", "zklab cli"),
        ("toxic add -t bandwidth n1", "zklab throttle"),
        ("network connect n1", "zklab heal"),
        ("wait --healthy", "found\n\nExamples"),
        ("step-down", "zklab restart leader"),
        ("wipe n1", "zklab disk n2 --wipe"),
        ("cut n1 n2 --one-way", "zklab one-way"),
        ("xyzzy", "zklab --help"),
    ] {
        let text = error_of(line);
        assert!(
            text.contains(expected) && !text.contains("-- -"),
            "{line}: {text}"
        );
    }
}

#[test]
fn missing_option_leads_to_its_replacement_and_to_no_similar_option() {
    for (command, options, example) in OPTION_EXAMPLES {
        assert!(parse_line(example).is_ok(), "{example}");

        for option in options.split(' ') {
            let dashes = if option.len() == 1 { "-" } else { "--" };
            let text = error_of(&format!("{command} {dashes}{option} x"));
            assert!(text.contains(example) && !text.contains("tip:"), "{text}");
        }
    }
}

#[test]
fn every_command_has_examples_that_parse() {
    let mut words = BTreeSet::new();
    for (names, examples) in EXAMPLES {
        for name in names.split(' ') {
            assert!(words.insert(name), "{name} is listed twice");
        }
        for example in *examples {
            assert!(
                !matches!(parse_line(example), Err(ParseError::Usage(_))),
                "{example}"
            );
            let verb = example.split(' ').next().unwrap();
            if fault_verbs().any(|known| known == verb) {
                request_of(example);
            }
        }
    }
    let root = command_with_grouped_help();
    for name in root
        .get_subcommands()
        .map(Command::get_name)
        .chain(PARTITION_VERBS)
    {
        assert!(words.contains(name), "{name} has no example");
    }
    let flags = all_flags(&built_root());
    assert!(
        OPTION_SYNONYMS
            .iter()
            .all(|(name, _)| flags.contains(*name))
    );
}

fn all_flags(command: &Command) -> BTreeSet<String> {
    let own = command
        .get_arguments()
        .filter_map(clap::Arg::get_long_and_visible_aliases)
        .flatten();
    own.map(str::to_owned)
        .chain(command.get_subcommands().flat_map(all_flags))
        .collect()
}

/// Returns the first command or flag of a line that does not exist. Values may be placeholders.
fn find_unknown_word(root: &Command, line: &str) -> Option<String> {
    let words = to_command(&Vec::from_iter(line.split_whitespace()), &|_| false);
    let words = words.unwrap();
    let (mut command, mut is_value) = (root, false);
    for word in words.into_iter().take_while(|word| word != "--") {
        let is_name = word.chars().all(|c| c.is_ascii_lowercase() || c == '-');
        if let Some(subcommand) = command.find_subcommand(&word) {
            command = subcommand;
        } else if !is_name || command.get_name() == "cli" {
        } else if let Some(flag) = word.strip_prefix("--") {
            if !all_flags(command).contains(flag) {
                return Some(word);
            }
        } else if command.is_subcommand_required_set() && !is_value && !word.starts_with('-') {
            return Some(word);
        }
        is_value = word.starts_with('-');
    }
    None
}

/// Appends the code of all source files, without comments, tests and line continuations.
fn read_sources(dir: &Path, text: &mut String) {
    for path in dir.read_dir().unwrap().map(|entry| entry.unwrap().path()) {
        let name = path.file_name().unwrap().to_string_lossy();
        if name.contains("tests") || name == "target" {
            continue;
        } else if path.is_dir() {
            read_sources(&path, text);
        } else if path.extension().is_some_and(|extension| extension == "rs") {
            let source = std::fs::read_to_string(&path).unwrap();
            let lines = source
                .lines()
                .map(str::trim_start)
                .take_while(|line| *line != "mod tests {");
            for line in lines.filter(|line| !line.starts_with("//")) {
                *text += &line
                    .strip_suffix('\\')
                    .map_or(format!("{line}\n"), str::to_owned);
            }
        }
    }
}

fn append_help(command: &Command, text: &mut String) {
    *text += &command.clone().term_width(0).render_long_help().to_string();
    command
        .get_subcommands()
        .filter(|one| one.get_name() != "help")
        .for_each(|one| append_help(one, text));
}

#[test]
fn hints_and_help_texts_name_only_existing_commands_and_flags() {
    let root = built_root();
    assert_eq!(
        find_unknown_word(&root, "pause {id} --duration 1s").unwrap(),
        "--duration"
    );
    assert_eq!(
        find_unknown_word(&root, "scenario make FILE").unwrap(),
        "make"
    );
    let mut text = String::new();
    read_sources(Path::new(env!("CARGO_MANIFEST_DIR")), &mut text);
    append_help(&root, &mut text);
    let lines = Vec::from_iter(text.lines().filter(|line| line.contains("zklab "))).join("\n");
    let pattern = Regex::new(r#"(?:`|\n  |xample: )zklab ((?: ?[^ `"\n\\;|&])+)"#).unwrap();
    let named = Vec::from_iter(
        pattern
            .captures_iter(&lines)
            .map(|found| found[1].to_owned()),
    );
    assert!(named.len() > 100, "{named:?}");
    let wrong = Vec::from_iter(
        named
            .iter()
            .filter_map(|line| Some((line, find_unknown_word(&root, line)?))),
    );
    assert!(wrong.is_empty(), "{wrong:?}");
}
