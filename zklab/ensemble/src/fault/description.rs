//! The one description of a fault: the action that repeats it, followed by the nodes that it hit.
//!
//! Invariant: the action parses back to the same request, as a step and as a command. It omits
//! `wait` and `timeout`, which do not change the fault.

use std::fmt::Display;

use nix::sys::signal::Signal;

use super::amount::Unit;
use super::client::ClientRequest;
use super::clock::ClockRequest;
use super::damage::Damage;
use super::disk::DiskRequest;
use super::links::change::{LINK_SETTINGS, SettingKind, format_rate, parse_probability};
use super::message::DropOrHoldRequest;
use super::network::NetworkRequest;
use super::partition::PartitionRequest;
use super::process::FailureMode;
use super::syntax::{PARTITION_VERBS, path_to_word};
use super::{ClientScope, LinkChange, PartitionStyle, Request};
use crate::clock_skew::format_signed;
use crate::node::secrets::conceal_action;
use crate::node::{NamedServer, ServerKind, SettingChanges, VotingRole};

/// Builder of an action's text.
struct ActionText(String);

impl ActionText {
    fn new(verb: &str, arguments: &[String]) -> Self {
        (arguments.iter()).fold(Self(verb.to_owned()), |text, word| text.word(word))
    }

    /// Appends a word, with quotes if a shell would split it or read it as a redirection.
    fn word(self, word: &str) -> Self {
        let is_plain = |c: char| c.is_alphanumeric() || "-_./=:,@%+[]".contains(c);
        Self(match word.chars().all(is_plain) {
            true => format!("{} {word}", self.0),
            false => format!("{} '{}'", self.0, word.replace('\'', r"'\''")),
        })
    }

    fn flag(self, name: &str, is_set: bool) -> Self {
        if is_set { self.word(name) } else { self }
    }

    fn option(self, name: &str, value: Option<impl Display>) -> Self {
        match value {
            Some(value) => self.word(name).word(&value.to_string()),
            None => self,
        }
    }

    fn list(self, name: &str, values: &[String]) -> Self {
        self.option(name, (!values.is_empty()).then(|| values.join(",")))
    }

    fn setting_changes(mut self, changes: &SettingChanges) -> Self {
        for (key, value) in &changes.set {
            self = self.option("set", Some(path_to_word(&format!("{key}={value}"))));
        }
        (changes.unset.iter()).fold(self, |text, key| text.option("unset", Some(key)))
    }

    fn millis(self, name: &str, ms: Option<u64>) -> Self {
        self.option(
            name,
            ms.map(|ms| Unit::Time.render(ms.saturating_mul(1000))),
        )
    }
}

/// Returns the action that repeats a request, or `None` if the request only queries the lab.
#[must_use]
pub fn action_of(request: &Request) -> Option<String> {
    let text = match request {
        Request::Network(request) => network_action(request)?,
        Request::Withhold(request) => message_action(request),
        Request::Disk(request) => disk_action(request),
        Request::Clock(request) => clock_action(request),
        Request::Start { nodes } => ActionText::new("start", nodes),
        Request::Resume { nodes } => ActionText::new("resume", nodes),
        Request::Stop { nodes, for_ms, .. } => {
            ActionText::new("stop", nodes).millis("for", *for_ms)
        }
        Request::Pause { nodes, for_ms, .. } => {
            ActionText::new("pause", nodes).millis("for", *for_ms)
        }
        Request::Restart {
            nodes,
            rolling,
            hard,
            server,
            named_server,
            changes,
        } => ActionText::new("restart", nodes)
            .flag("rolling", *rolling)
            .flag("hard", *hard)
            .setting_changes(changes)
            .option("server", server.as_ref().map(server_argument))
            .option("server", named_server.map(NamedServer::word)),
        Request::Kill {
            nodes,
            signal,
            restart_after_ms,
            lose_unsynced,
            torn,
            death,
            wait: _,
        } => {
            let signal = Signal::try_from(*signal)
                .ok()
                .filter(|signal| *signal != Signal::SIGKILL);
            ActionText::new("kill", nodes)
                .flag("lose-unsynced", *lose_unsynced)
                .flag("torn", *torn)
                .option(
                    "signal",
                    signal.map(|signal| signal.as_str().trim_start_matches("SIG")),
                )
                .option("as", (*death == FailureMode::Host).then_some(death))
                .millis("restart-after", *restart_after_ms)
        }
        Request::Add(add) => ActionText::new("add", &[])
            .flag("observer", add.membership == VotingRole::Observer)
            .option("server", add.server.as_ref().map(server_argument)),
        Request::Rm { node } => ActionText::new("rm", &[]).word(node),
        Request::Client(ClientRequest::Inject { fault, .. }) => ActionText(fault.to_string()),
        Request::Client(_) => return None,
    };
    Some(text.0)
}

/// Returns the description of the fault that a request has injected on these nodes or applications.
#[must_use]
pub fn describe(request: &Request, hit: &[impl ToString]) -> String {
    with_targets(
        &conceal_action(&action_of(request).unwrap_or_default()),
        hit,
    )
}

/// Appends the targets of a fault to its action, unless they are the action's only arguments.
pub(super) fn with_targets(action: &str, hit: &[impl ToString]) -> String {
    let hit = Vec::from_iter(hit.iter().map(ToString::to_string));
    let names = Vec::from_iter(action.split([' ', ',', ':', '>', '\'']));
    let is_other_node = |name: &&str| {
        crate::cluster::select::is_node_selector(name) && !hit.iter().any(|one| one == name)
    };
    let are_named = hit.iter().all(|one| names.contains(&one.as_str()));
    if hit.is_empty() || are_named && !names.iter().any(is_other_node) {
        return action.to_owned();
    }
    format!("{action} ({})", hit.join(" "))
}

/// Returns the value of `--server` that selects this server.
#[must_use]
pub fn server_argument(server: &ServerKind) -> String {
    let class_path = match server {
        ServerKind::Zkd(path) => return path.display().to_string(),
        ServerKind::Apache(class_path) => class_path,
    };
    let entries = || class_path.split(':');
    let directory = entries()
        .find_map(|entry| (entry.strip_suffix("/lib/*")).or(entry.strip_suffix("/zookeeper.jar")));
    let version = || {
        entries()
            .next()?
            .rsplit_once("/zookeeper-")?
            .1
            .strip_suffix(".jar")
    };
    format!(
        "apache:{}",
        directory.or_else(version).unwrap_or(class_path)
    )
}

fn network_action(request: &NetworkRequest) -> Option<ActionText> {
    Some(match request {
        NetworkRequest::LinkSet {
            links,
            change,
            profile,
            trace,
            for_ms,
            wait: _,
        } => {
            let others = LinkChange {
                rate_bps: None,
                ..*change
            };
            let text = match (change.rate_bps, profile, trace) {
                (Some(rate), None, None) if others.is_empty() => {
                    ActionText::new("throttle", links).word(&format_rate(rate))
                }
                _ => {
                    let text = ActionText::new("link", links)
                        .option("profile", profile.as_ref().map(|profile| &profile.name))
                        .option("trace", trace.as_ref().map(|trace| &trace.file));
                    with_link_settings(text, change)
                }
            };
            text.millis("for", *for_ms)
        }
        NetworkRequest::LinkReset { links } => ActionText::new("link reset", links),
        NetworkRequest::LinkShow { .. } => return None,
        NetworkRequest::Partition(request) => partition_action(request),
        NetworkRequest::Heal { what, core, .. } => {
            ActionText::new("heal", what.as_slice()).list("core", core)
        }
    })
}

fn with_link_settings(mut text: ActionText, change: &LinkChange) -> ActionText {
    for setting in LINK_SETTINGS {
        let value = match &setting.kind {
            SettingKind::Time(field) => field.get(change).map(|us| Unit::Time.render(us)),
            SettingKind::Probability(field) => field.get(change).map(exact_percent),
            other => other.format(change),
        };
        text = text.option(setting.name, value);
    }
    text
}

/// Returns the shortest percentage that parses to the probability, or else the plain number.
fn exact_percent(probability: f64) -> String {
    let texts =
        (0..f64::DIGITS as usize).map(|digits| format!("{:.digits$}%", probability * 100.0));
    let mut exact = texts.filter(|text| parse_probability(text) == Ok(probability));
    exact.next().unwrap_or_else(|| probability.to_string())
}

fn partition_action(request: &PartitionRequest) -> ActionText {
    let text = match &request.words[..] {
        [kind, rest @ ..] if PARTITION_VERBS.contains(&kind.as_str()) => {
            ActionText::new(kind, rest)
        }
        words => ActionText::new("partition", words),
    };
    let clients = match request.clients {
        ClientScope::Between => None,
        ClientScope::Include => Some("include"),
        ClientScope::Exclude => Some("exclude"),
    };
    let style = match request.style {
        PartitionStyle::Drop => None,
        PartitionStyle::Jam => Some("jam"),
        PartitionStyle::Slow => Some("slow"),
        PartitionStyle::Reset => Some("reset"),
    };
    text.millis("period", request.period_ms)
        .option("clients", clients)
        .option("style", style)
        .millis("for", request.for_ms)
}

fn message_action(request: &DropOrHoldRequest) -> ActionText {
    let selection = &request.message;
    ActionText::new(if request.hold { "hold" } else { "drop" }, &[])
        .word(&selection.message)
        .list("from", &selection.from)
        .list("to", &selection.to)
        .option("nth", (selection.nth != 1).then_some(selection.nth))
        .option("count", (selection.count != 1).then_some(selection.count))
        .option("zxid", selection.zxid)
        .millis("for", request.for_ms)
}

fn disk_action(request: &DiskRequest) -> ActionText {
    let text = ActionText::new("disk", &request.nodes);
    let text = match request.requested_damage() {
        Some(Damage::File(damage)) => text.word(damage.kind.name()).word(damage.file.name()),
        Some(Damage::Wipe) => text.word("wipe"),
        None => text,
    };
    text.millis(
        "slow-fsync",
        Some(request.slow_fsync_ms).filter(|ms| *ms > 0),
    )
    .option("fail-fsync", (request.fail_every > 0).then_some("eio"))
    .option("every", Some(request.fail_every).filter(|count| *count > 1))
    .flag("full", request.full)
    .flag("write-back", request.write_back)
    .millis("for", request.for_ms)
}

fn clock_action(request: &ClockRequest) -> ActionText {
    let rate = request.rate.to_string();
    ActionText::new("clock", &request.nodes)
        .option(
            "jump",
            (request.jump_us != 0).then(|| format_signed(request.jump_us)),
        )
        .option("rate", (rate != "0" && rate != "1").then_some(&rate))
        .flag("freeze", rate == "0")
        .flag("reset", request.reset)
        .millis("for", request.for_ms)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn targets_follow_the_action_unless_it_names_exactly_them() {
        for (action, hit, suffix) in [
            ("kill n1", &["n1"][..], ""),
            ("kill n1 n2", &["n1"], " (n1)"),
            ("kill leader", &["n1"], " (n1)"),
            ("one-way 'n1>n2'", &["n1", "n2"], ""),
            ("partition halves", &["n1", "n2"], " (n1 n2)"),
            ("pause web for 1s", &["web"], ""),
            ("drop ACK", &[], ""),
        ] {
            assert_eq!(with_targets(action, hit), format!("{action}{suffix}"));
        }
    }

    #[test]
    fn class_paths_yield_the_argument_that_selected_them() {
        for (class_path, argument) in [
            ("/a/lib/*:/a/*:/a/conf", "apache:/a"),
            ("/j/zookeeper-jute.jar:/j/zookeeper.jar", "apache:/j"),
            (
                "/m/zookeeper-3.9.4.jar:/m/zookeeper-jute-3.9.4.jar",
                "apache:3.9.4",
            ),
        ] {
            assert_eq!(
                server_argument(&ServerKind::Apache(class_path.to_owned())),
                argument
            );
        }
    }
}
