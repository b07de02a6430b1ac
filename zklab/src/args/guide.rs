//! Working examples of each command, and the words that other tools use for it. Usage errors show
//! them. The other tools' words are only suggestions, and are never accepted.

use clap::Command;
use clap::error::{ContextKind, ContextValue, ErrorKind};
use zklab_base::error::closest_match;
use zklab_ensemble::fault::partition::PARTITION_VERBS;
use zklab_ensemble::fault::syntax::options_of;

/// Words, and the examples for them. A row starts with the name of a command, or else it is one use
/// of a command.
#[rustfmt::skip]
pub(crate) const EXAMPLES: &[(&str, &[&str])] = &[
    ("demo tutorial quickstart", &["demo"]),
    ("up init new launch cluster ensemble deploy compose", &["up --nodes 3", "up --nodes 5 --observers 1"]),
    ("down destroy teardown shutdown clean cleanup prune", &["down", "down --all"]),
    ("ls list labs", &["ls", "cli ls /"]),
    ("status ps info inspect health nodes node members quorum faults show stats ruok srvr toxic-list", &["status", "status --wide"]),
    ("wait sleep ready", &["wait --all --timeout 30s", "wait 5s"]),
    ("watch top dashboard monitor ui tui", &["watch"]),
    ("env port ports hosts endpoints address", &["env"]),
    ("add scale grow join add-node", &["add", "add --observer"]),
    ("rm remove remove-node", &["rm n3", "cli delete /a"]),
    ("kill-leader failover elect election reelect", &["kill-leader", "kill-leader --times 5 --every 1s"]),
    ("step-down transfer", &["restart leader", "stop leader"]),
    ("kill crash kill-node kill-follower", &["kill n2", "kill any-follower --restart-after 5s"]),
    ("power power-loss power-cut power-off", &["kill leader --lose-unsynced", "kill all --lose-unsynced --restart-after 1s"]),
    ("stop terminate", &["stop n2", "down"]),
    ("start revive", &["start n2", "up --nodes 3"]),
    ("restart reboot bounce rolling-restart", &["restart n2", "restart all --rolling"]),
    ("upgrade migrate", &["run upgrade --from zoo.cfg", "restart all --rolling --server upgrade"]),
    ("config settings", &["cli config", "restart all --rolling --set snapCount=1000"]),
    ("mntr 4lw metrics", &["status --wide", "env --json"]),
    ("open", &["report runs/last --html"]),
    ("pause freeze suspend hang", &["pause n2", "pause leader --for 5s"]),
    ("resume unpause unfreeze thaw continue", &["resume n2", "resume all"]),
    ("partition split netsplit split-brain", &["partition n1,n2 n3", "isolate leader --for 5s"]),
    ("isolate blackhole unplug network-disconnect", &["isolate n2", "isolate leader --for 5s"]),
    ("cut block iptables", &["cut n1:n2", "cut leader:any-follower --for 5s"]),
    ("one-way", &["one-way 'n1>n2'"]),
    ("flap flaky", &["flap n2 --period 1s"]),
    ("firewall", &["firewall n2"]),
    ("leader", &["status", "isolate leader"]),
    ("throttle bandwidth rate limit", &["throttle leader 64kbit", "throttle n1:n2 1mbit --for 10s"]),
    ("link links net network netem tc qdisc toxic", &["link set n1:n2 --delay 100ms --loss 5%", "link reset n1"]),
    ("qdisc-show qdisc-ls network-ls network-inspect", &["status", "status --wide"]),
    ("latency lag slow jitter", &["link set n1 --delay 100ms --jitter 10ms", "link set n1:n2 --delay 50ms --for 10s"]),
    ("loss packet-loss lossy", &["link set n1 --loss 5%", "link set n1:n2 --loss 5% --for 10s"]),
    ("duplicate dup reorder", &["link set n1:n2 --dup 1% --reorder 5%"]),
    ("corrupt", &["link set n1 --corrupt 1%", "disk n1 --bitflip log"]),
    ("drop", &["drop PROPOSAL --from leader --to any-follower", "link set n1 --loss 5%"]),
    ("hold", &["hold COMMIT --to any-follower --for 5s"]),
    ("disk fsync slow-disk disk-full io", &["disk n2 --slow-fsync 50ms", "disk n2 --full --for 10s"]),
    ("wipe erase", &["disk n2 --wipe"]),
    ("damage bitflip truncate", &["disk n2 --truncate log", "disk n2 --bitflip any"]),
    ("clock skew clock-skew time", &["clock n2 --jump +1h", "clock leader --rate 1.5 --for 10s"]),
    ("heal reset restore recover repair clear undo reconnect unpartition unthrottle network-connect toxic-remove toxic-delete qdisc-del network-heal network-reset", &["heal", "heal net"]),
    ("drop-request", &["drop-request setData /config"]),
    ("drop-response", &["drop-response create '/locks/*'"]),
    ("delay", &["link set n1:all --delay 100ms --jitter 10ms", "delay response 2s getData /config"]),
    ("disconnect", &["disconnect --outage 2s", "isolate n2"]),
    ("reset_peer", &["isolate n2 --style reset --for 1s", "disconnect --outage 2s"]),
    ("expire expire-session kill-session", &["expire --all", "expire --owner /locks"]),
    ("pause-client", &["pause-client --owner /locks"]),
    ("route", &["route n2"]),
    ("rewind", &["rewind --for 5s"]),
    ("rules", &["rules"]),
    ("sessions clients cons", &["sessions"]),
    ("trace", &["trace", "trace create '/locks/*'"]),
    ("cli zkcli client connect get stat tree", &["cli n1 get -s /zookeeper/config", "cli help"]),
    ("create", &["cli create /a hello", "up --nodes 3"]),
    ("set put write", &["cli set /a hello"]),
    ("delete deleteall rmr", &["cli delete /a", "cli deleteall /a"]),
    ("logs log tail", &["logs n1 --lines 20", "logs --follow"]),
    ("events", &["events", "events --follow --kind election"]),
    ("digest diff compare", &["digest"]),
    ("pcap tcpdump capture", &["pcap n1 -o n1.pcapng --for 5s"]),
    ("exec ssh attach", &["exec n1 -- sh", "cli n1 ls /"]),
    ("shell", &["exec n1 -- sh", "cli"]),
    ("test", &["test -- pytest"]),
    ("run apply", &["run leader-kill-loop", "scenario ls"]),
    ("chaos monkey fuzz nemesis", &["chaos --for 1m"]),
    ("replay", &["replay runs/last"]),
    ("shrink minimize", &["shrink runs/last"]),
    ("scenario save record", &["scenario new mine.toml --from-lab", "scenario ls"]),
    ("export", &["export chaos-mesh isolated-leader", "scenario new mine.toml --from-lab"]),
    ("report html elections epochs summary converge account history timeline incidents explain why", &["report", "report runs --md"]),
    ("load workload stress traffic", &["load --for 10s", "load --clients 4 --rate 200"]),
    ("check verify", &["digest", "check history.ndjson"]),
    ("bench benchmark perf", &["bench --help"]),
    ("doctor", &["doctor"]),
    ("completions", &["completions bash"]),
    ("version", &["--version"]),
];

/// Options, and their names in other tools.
pub(crate) const OPTION_SYNONYMS: [(&str, &str); 8] = [
    ("for", "duration seconds"),
    ("nodes", "size replicas servers count"),
    ("times", "count repeat n"),
    ("lines", "tail"),
    ("signal", "s"),
    ("delay", "latency"),
    ("rate", "bandwidth"),
    ("json", "format output o"),
];

/// Commands, options that they lack, and an example that does what those options suggest.
#[rustfmt::skip]
pub(crate) const OPTION_EXAMPLES: [(&str, &str, &str); 4] = [
    ("restart", "tick", "restart all --rolling --set tickTime=3000"),
    ("up", "apache java", "up --server apache"),
    ("report", "o out output", "report --html report.html"),
    ("partition", "one-way oneway asymmetric", "one-way 'n1>n2'"),
];

fn row(word: &str) -> Option<&'static (&'static str, &'static [&'static str])> {
    let mut rows = EXAMPLES.iter();
    rows.find(|(words, _)| words.split(' ').any(|one| one == word))
}

/// Returns the word whose examples fit a command line that starts with no command.
fn find_topic(words: &[&str]) -> String {
    let phrase = words[..words.len().min(2)].join("-");
    match words {
        _ if row(&phrase).is_some() => phrase,
        [verb, rest @ ..]
            if row(verb).is_some() || !rest.iter().any(|word| word.starts_with('/')) =>
        {
            (*verb).to_owned()
        }
        // An argument is the path of a znode.
        _ => "cli".to_owned(),
    }
}

/// Returns examples for a command, for another tool's word, or for the most similar of those.
pub(super) fn examples_for(word: &str) -> Vec<String> {
    let word = word.to_lowercase();
    if row(&word).is_none() && options_of(&word).is_some() {
        // The other actions are the kinds of partition that are nouns.
        return vec![format!("partition {word}")];
    }
    let all = EXAMPLES.iter().flat_map(|(words, _)| words.split(' '));
    let nearest = || row(closest_match(&word, all)?);
    let by_part = || {
        // In `pause-leader` the command decides, and in `get-leader` the object.
        let mut parts = word.split(['-', '_']);
        let action = parts.clone().find(|part| options_of(part).is_some());
        action.and_then(row).or_else(|| parts.find_map(row))
    };
    let found = row(&word).or_else(nearest).or_else(by_part);
    let examples = found.map_or(&[][..], |(_, examples)| examples);
    examples.iter().map(|text| (*text).to_owned()).collect()
}

/// Formats the examples for the first word of a command line.
pub(crate) fn format_examples(word: &str) -> String {
    let mut examples = examples_for(word);
    if examples.is_empty() {
        examples = vec!["status".to_owned(), "--help".to_owned()];
    }
    format!("Examples:\n  zklab {}", examples.join("\n  zklab "))
}

/// Returns the text of a usage error, with examples. `words` is the command line without the
/// program and the global options.
pub(crate) fn explain(mut error: clap::Error, root: &Command, words: &[&str]) -> String {
    let verb = words.first().copied().unwrap_or_default();
    let is_kind = PARTITION_VERBS.contains(&verb);
    let command = root.find_subcommand(if is_kind { "partition" } else { verb });

    // These tips propose `-- --flag`, which would pass the flag as the name of a node.
    error.remove(ContextKind::Suggested);
    let synonym = command.and_then(|command| find_option(&error, command));
    if let Some(option) = synonym {
        error.insert(
            ContextKind::SuggestedArg,
            ContextValue::String(format!("--{option}")),
        );
    }
    let replacement = command.and_then(|command| find_example_for_option(&error, command));
    let suggested = error.get(ContextKind::SuggestedArg);
    if replacement.is_some() || suggested.is_some_and(|option| option.to_string() == "--help") {
        error.remove(ContextKind::SuggestedArg);
        error.remove(ContextKind::Usage);
    }

    let topic = command.map_or_else(|| find_topic(words), |_| verb.to_owned());
    if command.is_none() && !examples_for(&topic).is_empty() {
        error.remove(ContextKind::SuggestedSubcommand);
        error.remove(ContextKind::Usage);
    }

    let text = error.to_string();
    let mut examples = match replacement {
        Some(example) => format!("Examples:\n  zklab {example}"),
        None => format_examples(&topic),
    };
    // Other tools name the action later, as in `toxic add -t bandwidth` or `node pause n1`.
    let is_other_action = |word: &&&str| {
        let first = row(word).map(|(_, examples)| examples[0]);
        first.is_some_and(|text| {
            !examples.contains(text) && text.split(' ').next().and_then(options_of).is_some()
        })
    };
    let is_open = command.is_none_or(Command::has_subcommands) && topic == verb;
    let later = words
        .iter()
        .skip(1)
        .rfind(is_other_action)
        .filter(|_| is_open);
    if let Some((_, more)) = later.and_then(|word| row(word)) {
        examples += &format!("\n  zklab {}", more[0]);
    }
    examples += &command
        .map(|command| further_advice(root, command, words))
        .unwrap_or_default();

    match text.rsplit_once("\nFor more information") {
        Some((cause, rest)) => format!("{cause}\n{examples}\n\nFor more information{rest}"),
        None => format!("{text}\n{examples}\n"),
    }
}

/// Returns lines on the other mistakes of a command line, because clap reports only the first.
fn further_advice(root: &Command, command: &Command, words: &[&str]) -> String {
    let mut advice = String::new();
    let takes_nodes = command
        .get_positionals()
        .any(|arg| arg.get_id().as_str().starts_with("node"));
    if takes_nodes
        && words
            .iter()
            .any(|word| *word == "--all" || word.parse::<u8>().is_ok())
    {
        advice +=
            "\n\nName a node as n1, n2 and so on, or use a role: leader, any-follower or all.";
    }

    let has = |command: &Command, name| {
        command
            .get_arguments()
            .any(|arg| arg.get_long() == Some(name))
    };
    for name in words.iter().filter_map(|word| word.strip_prefix("--")) {
        let owners = Vec::from_iter(root.get_subcommands().filter(|other| has(other, name)));
        if let [owner] = owners[..]
            && !has(command, name)
            && !command.has_subcommands()
        {
            advice += &format!("\n\n--{name} is an option of `zklab {}`.", owner.get_name());
        }
    }
    advice
}

/// Returns the unknown option in an error, without its dashes.
fn unknown_option(error: &clap::Error) -> Option<String> {
    let invalid = error
        .get(ContextKind::InvalidArg)
        .filter(|_| error.kind() == ErrorKind::UnknownArgument)?
        .to_string();
    let name = invalid.strip_prefix('-')?.trim_start_matches('-');
    Some(name.to_owned())
}

/// Returns an example that does what the unknown option in an error suggests.
fn find_example_for_option(error: &clap::Error, command: &Command) -> Option<&'static str> {
    let invalid = unknown_option(error)?;
    let (_, _, example) = OPTION_EXAMPLES.iter().find(|(name, options, _)| {
        *name == command.get_name() && options.split(' ').any(|option| option == invalid)
    })?;
    Some(example)
}

/// Returns the command's name for the unknown option in an error.
fn find_option(error: &clap::Error, command: &Command) -> Option<&'static str> {
    let invalid = unknown_option(error)?;
    let commands = command.get_subcommands().chain([command]);
    let names = commands
        .flat_map(Command::get_arguments)
        .filter_map(clap::Arg::get_long_and_visible_aliases);
    let names = Vec::from_iter(names.flatten());
    let mut known = OPTION_SYNONYMS
        .into_iter()
        .filter(|(name, _)| names.contains(name));
    known.find_map(|(name, others)| others.split(' ').any(|one| one == invalid).then_some(name))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn advice_covers_node_names_and_options_of_other_commands() {
        let root = crate::cli::help::command_with_grouped_help();
        let advice =
            |words: &[&str]| further_advice(&root, root.find_subcommand(words[0]).unwrap(), words);
        assert!(advice(&["kill", "-s", "KILL", "2"]).contains("n1, n2"));
        assert!(advice(&["start", "--all"]).contains("or all"));
        assert!(advice(&["run", "--intensity"]).contains("`zklab chaos`"));
        assert_eq!(advice(&["kill", "-s", "KILL", "n2"]), "");
    }
}
