//! Writes the options of a running lab and its actions so far as a scenario.
//!
//! Invariant: an option or an action that the scenario does not repeat is named in a note.

#[cfg(test)]
mod application_tests;
mod outcomes;
mod paths;
mod targets;

use std::collections::{BTreeSet, HashMap, HashSet};

use zklab_base::event::{FaultDetails, FaultKind, LabEvent, LabEventKind};
use zklab_ensemble::fault::amount::Unit;
use zklab_ensemble::fault::client::ClientRequest;
use zklab_ensemble::fault::description::server_argument;
use zklab_ensemble::fault::heal::HealRequest;
use zklab_ensemble::fault::message::matched_fault_id;
use zklab_ensemble::fault::request::FaultRequest;
use zklab_ensemble::fault::step::{self, ParsedStep, StepOptions};
use zklab_ensemble::node::Settings;
use zklab_ensemble::supervisor::command_log::{AppPresence, CommandsReport, LoggedAction};
use zklab_ensemble::supervisor::description::LabDescription;
use zklab_ensemble::supervisor::lab_dir::DataLocation;
use zklab_ensemble::supervisor::protocol::UpRequest;

use self::outcomes::LabOutcomes;
use self::targets::TargetWriter;
use crate::spec::action::WrittenAction;
use crate::spec::toml_text::quoted;
use crate::spec::{LEADER_GAP_KEY, lab};

/// Longest time for which a scenario waits after the lab's last change of state.
const IDLE_MAX_US: u64 = 3_000_000;
/// Waits are rounded up to a multiple of this time.
const WAIT_UNIT_US: u64 = 100_000;

/// Scenario that repeats what was done to a lab.
#[derive(Clone, Debug)]
pub struct RecordedScenario {
    /// The scenario, as TOML.
    pub text: String,
    /// Number of steps other than waits.
    pub actions: usize,
    /// Descriptions of what the scenario does not repeat, or may repeat differently.
    pub notes: Vec<String>,
}

/// Converts a lab's actions, its events and the sessions of its applications to a scenario.
#[must_use]
pub fn record(
    report: &CommandsReport,
    events: &[LabEvent],
    presence: &[AppPresence],
) -> RecordedScenario {
    let outcomes = LabOutcomes::of(report, events);
    let mut targets = TargetWriter::new(report, &outcomes);
    let mut writer = StepWriter::new(report, events, presence, &outcomes);
    for (index, action) in report.actions.iter().enumerate() {
        let next = report.actions.get(index + 1);
        writer.add(
            action,
            targets.rewrite(index),
            next.map_or(report.now_us, |next| next.begin_us),
        );
    }
    writer.wait_until(report.now_us);

    let mut notes = omitted_options(&report.up);
    notes.extend_from_slice(&outcomes.notes);
    if report.up.profile.is_some() {
        notes.push(
            "the steps select nodes by role; use names where the sites of the profile matter"
                .to_owned(),
        );
    }
    notes.append(&mut writer.notes);
    if report.omitted > 0 {
        let count = report.omitted;
        notes.push(format!(
            "not carried over: the last {count} actions, because the lab's log was full"
        ));
    }
    let mut seen = HashSet::new();
    notes.retain(|note| seen.insert(note.clone()));

    let mut lines = Vec::from_iter(notes.iter().map(|note| comment(note)));
    lines.extend([
        format!(
            "name = {}",
            quoted(&format!("recorded in lab {}", report.up.name))
        ),
        lab::to_toml(&describe_lab(report)),
        comment("This workload replaces the lab's clients, such as `zklab cli` and `zklab load`."),
        "load = { clients = 4, rate = 400 }".to_owned(),
    ]);
    if writer.lines.iter().any(|line| line.contains('@')) {
        lines.push(comment(
            "A label after @ selects the same target in each step, whatever its name is in a run.",
        ));
    }
    lines.push("step = [".to_owned());
    lines.append(&mut writer.lines);
    lines.push("]".to_owned());
    lines.push(comment(
        "Consistency is always checked. `expect` can also limit no_writes_max and sessions_lost.",
    ));
    lines.extend(outcomes.expect_table(writer.faults.len()));

    RecordedScenario {
        text: lines.join("\n") + "\n",
        actions: writer.actions,
        notes,
    }
}

fn comment(text: &str) -> String {
    format!("# {}", text.replace(char::is_control, "?"))
}

/// Returns the description of a running lab, without what a second lab cannot share with it.
fn describe_lab(report: &CommandsReport) -> LabDescription {
    let up = &report.up;
    let mut lab = up.lab.clone();
    lab.data = match up.data {
        DataLocation::Tmpfs => "auto".to_owned(),
        DataLocation::Disk | DataLocation::Dir(_) => "disk".to_owned(),
    };
    lab.profile = up.profile.as_ref().map(|profile| profile.name.clone());
    lab.setup.publish = None;
    lab.setup.leader = None;
    lab.setup.settings = settings_of(report);

    // The command that is printed with the scenario has `--server`.
    lab.setup.server = None;
    let versions = up.version_of.iter();
    lab.setup.version_of = versions
        .map(|(node, server)| (*node, server_argument(server)))
        .collect();
    lab.setup.upgrade_to = up.upgrade_to.as_ref().map(server_argument);
    lab
}

/// Returns the lab's settings, including a default that a run with applications would change.
fn settings_of(report: &CommandsReport) -> Settings {
    let up = &report.up;
    let mut settings = up.lab.setup.settings.clone();
    let is_set = settings.config.iter().any(|(key, _)| key == LEADER_GAP_KEY);
    if !is_set
        && !up.lab.setup.apps.is_empty()
        && up.server.has_feed()
        && let Some(config) = &report.initial_config
    {
        let gap_ms = config.leader_gap_us / 1000;
        settings
            .config
            .push((LEADER_GAP_KEY.to_owned(), gap_ms.to_string()));
    }
    settings
}

/// Returns a note for each option of `up` that the scenario does not repeat.
fn omitted_options(up: &UpRequest) -> Vec<String> {
    const IS_TAKEN: &str = "which this lab uses";
    let options = [
        match &up.data {
            DataLocation::Dir(dir) => Some(format!("--data {}, {IS_TAKEN}", dir.display())),
            DataLocation::Tmpfs | DataLocation::Disk => None,
        },
        up.lab
            .setup
            .publish
            .map(|port| format!("--publish {port}, {IS_TAKEN}")),
        (up.one_by_one).then(|| "--one-by-one, which a scenario cannot set".to_owned()),
    ];
    let options = options.into_iter().flatten();
    Vec::from_iter(options.map(|option| format!("not carried over: {option}")))
}

/// Fault that a step of the scenario repeats.
struct RepeatedFault<'a> {
    details: &'a FaultDetails,
    /// The fault's id in a run, which numbers only the faults of the steps.
    run_id: String,
}

/// An application that has opened its session, or has queued for a lock.
struct JoinedApp<'a> {
    app: &'a str,
    lock: Option<&'a str>,
    since_us: u64,
}

/// Converter of actions to steps.
struct StepWriter<'a> {
    events: &'a [LabEvent],
    presence: &'a [AppPresence],
    outcomes: &'a LabOutcomes,
    /// Number of elections for which the steps have waited.
    awaited_elections: usize,
    /// The last owner for which the steps have waited, by path.
    awaited_owners: HashMap<&'a str, &'a str>,
    /// For each application, the lab's time at which the steps last found it present.
    awaited_apps_us: HashMap<&'a str, u64>,
    options: StepOptions,
    /// When each fault ended, by its id in the lab.
    ends_us: HashMap<&'a str, u64>,
    faults: Vec<RepeatedFault<'a>>,
    /// The lab's time up to which the steps reach.
    written_us: Option<u64>,
    /// When the last timer so far healed its fault, or an application joined. No time before that
    /// is idle.
    busy_until_us: u64,
    lines: Vec<String>,
    actions: usize,
    notes: Vec<String>,
}

impl<'a> StepWriter<'a> {
    fn new(
        report: &CommandsReport,
        events: &'a [LabEvent],
        presence: &'a [AppPresence],
        outcomes: &'a LabOutcomes,
    ) -> Self {
        let ends = events.iter().filter_map(|event| match &event.kind {
            LabEventKind::FaultOff(fault) => Some((fault.id.as_str(), event.t_us)),
            _ => None,
        });
        let apps = report
            .up
            .lab
            .setup
            .apps
            .iter()
            .map(|app| app.name.clone())
            .collect();
        Self {
            events,
            presence,
            outcomes,
            awaited_apps_us: HashMap::new(),
            awaited_elections: 0,
            awaited_owners: HashMap::new(),
            options: StepOptions {
                apps,
                ..StepOptions::default()
            },
            ends_us: ends.collect(),
            faults: Vec::new(),
            written_us: None,
            busy_until_us: 0,
            lines: Vec::new(),
            actions: 0,
            notes: Vec::new(),
        }
    }

    /// Adds the steps for an action. The next action started at `next_us`.
    fn add(&mut self, action: &'a LoggedAction, text: String, next_us: u64) {
        let parsed = match self.parse(action, &text) {
            Ok(parsed) => parsed,
            Err(why) => {
                return self
                    .notes
                    .push(format!("not carried over: `{text}`: {why}"));
            }
        };

        self.note_differences(action, &text, &parsed);
        self.wait_until(action.begin_us);
        // An action that overlapped the next one, in another terminal, must not delay it.
        let end_us = action.end_us.filter(|end_us| *end_us <= next_us);
        self.written_us = Some(end_us.unwrap_or(action.begin_us));

        let untimed = self.without_unused_duration(action, &text, &parsed);
        let is_unmatched = self.is_unmatched(action);
        let waits = action.request.properties().waits
            && end_us.is_some()
            && !is_unmatched
            && untimed.is_none();
        let wait = if waits { " wait" } else { "" };

        // A process that no fault has ended may be running in a run.
        let may_be_running =
            matches!(action.request, FaultRequest::Start(_)) && action.healed_ids.is_empty();
        let optional = if is_unmatched || may_be_running {
            ", optional = true"
        } else {
            ""
        };

        let steps = self
            .healing_steps(action)
            .unwrap_or(vec![untimed.unwrap_or(text)]);
        let ids = self.add_faults(action, &parsed);
        let ids = if ids.is_empty() {
            String::new()
        } else {
            format!(" # {}", ids.join(" "))
        };
        for step in steps {
            let step = quoted(&format!("{step}{wait}"));
            self.lines
                .push(format!("  {{ do = {step}{optional} }},{ids}"));
            self.actions += 1;
        }
    }

    /// Parses an action as a step, or returns why a run cannot repeat it.
    fn parse(&self, action: &LoggedAction, text: &str) -> Result<ParsedStep, String> {
        match &action.request {
            FaultRequest::Client(ClientRequest::Inject { fault, .. })
                if fault.session.is_some() =>
            {
                Err("a run has other session ids".to_owned())
            }
            FaultRequest::Kill(_)
            | FaultRequest::Stop(_)
            | FaultRequest::Pause(_)
            | FaultRequest::Partition(_)
                if action.injected.is_empty() =>
            {
                Err("it had no effect".to_owned())
            }
            _ => step::parse(text, &self.options, u8::MAX).map_err(|error| error.cause),
        }
    }

    /// Returns the action without its duration if its faults were healed earlier, because a run
    /// would last for the whole duration.
    fn without_unused_duration(
        &mut self,
        action: &LoggedAction,
        text: &str,
        parsed: &ParsedStep,
    ) -> Option<String> {
        let untimed = WrittenAction::from(text).without_duration()?;
        let expiry_us = action.begin_us.saturating_add(parsed.lasts_us);
        let mut ends_us = action
            .injected
            .iter()
            .map(|fault| self.ends_us.get(fault.id.as_str()));

        // A request fault also ends when it has fired.
        if matches!(action.request, FaultRequest::Client(_))
            || !ends_us.all(|end_us| end_us.is_some_and(|end_us| *end_us < expiry_us))
        {
            return None;
        }

        self.notes.push(format!(
            "not carried over: the duration of `{text}`, which a later step ends"
        ));
        Some(untimed.to_string())
    }

    /// Returns true for a `drop` or `hold` that intercepted no message.
    fn is_unmatched(&self, action: &LoggedAction) -> bool {
        let mut matched = self
            .events
            .iter()
            .filter_map(|event| matched_fault_id(&event.kind));
        matches!(action.request, FaultRequest::Withhold(_))
            && !matched.any(|id| action.injected.iter().any(|fault| fault.id == *id))
    }

    fn note_differences(&mut self, action: &LoggedAction, text: &str, parsed: &ParsedStep) {
        let names = parsed.request.target_names();
        let names_app = names.iter().any(|name| self.options.has_app(name));
        let note = match &action.request {
            FaultRequest::Client(_) if self.options.apps.is_empty() => {
                "needs matching requests from the workload or from an application in `lab.apps`"
            }
            FaultRequest::Partition(partition)
                if partition.words == ["bridge"] || partition.words == ["ring"] =>
            {
                "may cut other links in a run"
            }
            _ if names_app && self.options.apps.len() > 1 && !action.injected.is_empty() => {
                "keeps the application's name, and may hit another role in a run; select it with --owner"
            }
            _ => return,
        };
        self.notes.push(format!("`{text}` {note}"));
    }

    /// Registers the faults of an action, and returns their ids in a run.
    fn add_faults(&mut self, action: &'a LoggedAction, parsed: &ParsedStep) -> Vec<String> {
        let mut ids = Vec::new();
        for details in &action.injected {
            let run_id = format!(
                "{}{}",
                details.what.id_prefix_letter(),
                self.faults.len() + 1
            );
            ids.push(run_id.clone());
            self.faults.push(RepeatedFault { details, run_id });
            let end_us = self.ends_us.get(details.id.as_str()).copied().unwrap_or(0);
            if parsed.lasts_us > 0 && end_us >= action.begin_us.saturating_add(parsed.lasts_us) {
                self.busy_until_us = self.busy_until_us.max(end_us);
            }
        }
        ids
    }

    fn active_at(&self, t_us: u64) -> impl Iterator<Item = &RepeatedFault<'a>> {
        let end_us =
            |fault: &RepeatedFault<'_>| self.ends_us.get(fault.details.id.as_str()).copied();
        self.faults
            .iter()
            .filter(move |fault| end_us(fault).is_none_or(|end_us| end_us > t_us))
    }

    /// Returns other steps for an action that ended faults by an id, or by a running node whose
    /// label an election may have moved since.
    fn healing_steps(&self, action: &LoggedAction) -> Option<Vec<String>> {
        let is_healed = |fault: &&RepeatedFault<'_>| action.healed_ids.contains(&fault.details.id);
        let healed = Vec::from_iter(self.faults.iter().filter(is_healed));
        let (for_all, is_covered): (_, fn(FaultKind) -> bool) = match &action.request {
            FaultRequest::Heal(HealRequest { what: Some(id), .. })
                if id.ends_with(|c: char| c.is_ascii_digit()) =>
            {
                ("heal", |_| true)
            }
            _ if healed.is_empty() => return None,
            FaultRequest::Clock(clock) if clock.reset => {
                ("clock all reset", |kind| kind == FaultKind::Clock)
            }
            FaultRequest::LinkReset(_) => ("heal net", FaultKind::is_of_network),
            _ => return None,
        };

        let mut others = self
            .active_at(action.begin_us)
            .filter(|fault| !is_healed(fault));
        if others.any(|fault| is_covered(fault.details.what)) {
            // A reset may also have healed some links of the other faults.
            if matches!(action.request, FaultRequest::LinkReset(_)) {
                return None;
            }
            return Some(Vec::from_iter(
                healed.iter().map(|fault| format!("heal {}", fault.run_id)),
            ));
        }
        Some(vec![for_all.to_owned()])
    }

    /// Adds the steps that wait for the lab's time `until_us`, and for the applications that joined
    /// before it. A slower run would otherwise inject a fault while a standby is still starting.
    fn wait_until(&mut self, until_us: u64) {
        let joined = self.joined_apps(until_us);
        if let Some(joined_us) = joined.iter().map(|joined| joined.since_us).max() {
            let is_first = self.written_us.is_none();
            let joined_us = joined_us.max(self.written_us.unwrap_or(0));
            self.busy_until_us = self.busy_until_us.max(joined_us);
            self.wait_for_outcomes(joined_us);
            self.wait_for_apps(&joined, until_us);

            // The time before the first action is idle, whatever happened in it.
            let idle_until_us = if is_first {
                until_us.saturating_sub(IDLE_MAX_US)
            } else {
                0
            };
            self.written_us = Some(joined_us.max(idle_until_us));
        }
        self.wait_for_outcomes(until_us);
    }

    /// Returns the applications that were present at a time, and had joined since the last wait.
    fn joined_apps(&self, at_us: u64) -> Vec<JoinedApp<'a>> {
        let present = self.presence.iter().filter(|period| period.contains(at_us));
        let apps = BTreeSet::from_iter(present.clone().map(|period| period.app.as_str()));

        let mut joined = Vec::new();
        for app in apps {
            let find = |lock: Option<&'a str>| {
                let own = present.clone().filter(|period| {
                    period.app == app && lock.is_none_or(|lock| period.is_queued_for(lock))
                });
                let since_us = own.map(|period| period.from_us).min()?;
                Some(JoinedApp {
                    app,
                    lock,
                    since_us,
                })
            };
            let queued = Vec::from_iter(self.outcomes.paths().filter_map(|lock| find(Some(lock))));
            if queued.is_empty() {
                joined.extend(find(None));
            }
            joined.extend(queued);
        }

        joined.retain(|joined| self.awaited_apps_us.get(joined.app) < Some(&joined.since_us));
        joined
    }

    fn wait_for_apps(&mut self, joined: &[JoinedApp<'a>], until_us: u64) {
        let label = if self.outcomes.has_owners() { "@" } else { "" };
        for JoinedApp { app, lock, .. } in joined {
            let lock = lock.map(|lock| format!(" {lock}")).unwrap_or_default();
            let step = quoted(&format!("wait app {label}{app}{lock}"));
            self.lines.push(format!("  {{ do = {step} }},"));
            self.awaited_apps_us.insert(app, until_us);
        }
    }

    /// Adds the steps that wait for the lab's time `until_us`, and for its elections and takeovers
    /// until then. A slower run would otherwise heal a fault before it has had its effect.
    fn wait_for_outcomes(&mut self, until_us: u64) {
        let (length, remark) = self.time_until(until_us);
        let elections = self.outcomes.count_elections(until_us);
        if elections > self.awaited_elections {
            self.awaited_elections = elections;
            let epoch = elections + 1;
            self.lines.extend([
                format!("  {{ do = \"wait {length}\", id = \"w{elections}\" }},{remark}"),
                format!(
                    "  {{ do = \"wait\", after = \"w{elections}\", when = {{ epoch = {epoch} }} }},"
                ),
            ]);
        } else {
            self.lines
                .push(format!("  {{ do = \"wait {length}\" }},{remark}"));
        }

        for (path, app) in self.outcomes.owners_at(until_us) {
            if self.awaited_owners.insert(path, app) != Some(app) {
                let step = quoted(&format!("wait owner@{app} {path}"));
                self.lines.push(format!("  {{ do = {step} }},"));
            }
        }
    }

    /// Returns the time until `until_us` without most of the idle time, and a comment on that.
    fn time_until(&mut self, until_us: u64) -> (String, String) {
        let Some(from_us) = self.written_us else {
            // The workload writes some data before the first fault.
            return ("500ms".to_owned(), String::new());
        };

        let changes = self
            .events
            .iter()
            .filter(|event| event.t_us < until_us && is_change_of_state(event));
        let busy_us = changes
            .map(|event| event.t_us)
            .fold(from_us.max(self.busy_until_us), u64::max);
        let end_us = until_us.min(busy_us + IDLE_MAX_US);

        let length = |end_us: u64| {
            Unit::Time.render(
                end_us
                    .saturating_sub(from_us)
                    .next_multiple_of(WAIT_UNIT_US),
            )
        };
        let kept = length(end_us);
        let real = length(until_us);
        if kept != real && self.active_at(end_us).next().is_some() {
            self.notes.push("idle time during a fault was shortened; lengthen that `wait` if your case needs a timeout".to_owned());
        }

        let remark = if kept == real {
            String::new()
        } else {
            format!(" # shortened from {real}")
        };
        (kept, remark)
    }
}

fn is_change_of_state(event: &LabEvent) -> bool {
    matches!(
        event.kind,
        LabEventKind::NodeServing { .. }
            | LabEventKind::NodeNotServing { .. }
            | LabEventKind::NodeExited { .. }
            | LabEventKind::AppEnded { .. }
            | LabEventKind::OwnerChanged(_)
    )
}

#[cfg(test)]
mod tests {
    use zklab_base::event::EventSource;
    use zklab_base::id::NodeId;
    use zklab_ensemble::node::ServerKind;
    use zklab_ensemble::supervisor::command_log::RoleSnapshot;

    use super::*;
    use crate::spec::Scenario;

    /// Records a script. Each line has a time in seconds, an action or `-`, and its effects: `+ID`
    /// injects a fault, `-ID` heals one, `!` is a change of a server's state, and `^NODE` an
    /// election. At first, n5 leads.
    fn recorded(script: &[(u64, &str, &str)]) -> (String, Vec<String>) {
        let (mut actions, mut events) = (Vec::new(), Vec::new());
        let mut leader = NodeId(5);
        for (seconds, text, effects) in script {
            let t_us = seconds * 1_000_000;
            let ids = |sign| {
                effects
                    .split(' ')
                    .filter_map(move |word| word.strip_prefix(sign))
            };
            let details = |id: &str| FaultDetails {
                id: id.to_owned(),
                fault: (*text).to_owned(),
                what: if id.starts_with('k') {
                    FaultKind::Kill
                } else {
                    FaultKind::Partition
                },
                nodes: Vec::new(),
                links: Vec::new(),
                effective_us: t_us,
                outcome: None,
            };
            let changes = ids('!').map(|_| LabEventKind::NodeNotServing { why: String::new() });
            for kind in ids('-')
                .map(details)
                .map(LabEventKind::FaultOff)
                .chain(changes)
                .chain(ids('^').map(|_| LabEventKind::EpochBumped { from: 1, to: 2 }))
            {
                events.push(LabEvent {
                    v: 1,
                    seq: 0,
                    t_us,
                    lab: String::new(),
                    node: None,
                    src: EventSource::Lab,
                    kind,
                });
            }
            actions.extend((*text != "-").then(|| {
                LoggedAction {
                    request: step::parse(text, &StepOptions::default(), 5)
                        .unwrap()
                        .request,
                    begin_us: t_us,
                    end_us: Some(t_us),
                    roles: RoleSnapshot {
                        leader: Some(leader),
                        voters: (1..=5).map(NodeId).collect(),
                        serving: (1..=5).map(NodeId).collect(),
                        ..RoleSnapshot::default()
                    },
                    selections: [("any-follower".to_owned(), vec![NodeId(1)])].into(),
                    injected: ids('+').map(details).collect(),
                    healed_ids: ids('-').map(str::to_owned).collect(),
                    owner_pattern: None,
                }
            }));
            leader = ids('^').next().map_or(leader, |name| name.parse().unwrap());
        }
        let mut lab = lab::LabModel::new(5, 2_000_000).into_description();
        lab.net = zklab_net::links::NetKind::Loopback;
        lab.data = "tmpfs".to_owned();
        let up = UpRequest::new("a".to_owned(), lab, ServerKind::Zkd("zkd".into()));
        let now_us = script.last().unwrap().0 * 1_000_000;
        let result = record(
            &CommandsReport {
                up,
                initial_config: None,
                actions,
                omitted: 0,
                now_us,
            },
            &events,
            &[],
        );
        let steps = Scenario::parse("a.toml", &result.text)
            .unwrap()
            .steps
            .into_iter()
            .skip(1);
        let steps = steps
            .flat_map(|step| step.do_)
            .map(|action| action.to_string())
            .filter(|text| text != "wait 0s");
        (Vec::from_iter(steps).join("; "), result.notes)
    }

    #[test]
    fn only_the_time_after_the_last_change_is_shortened() {
        for change in 0..12 {
            for idle in 1..6 {
                let script = [
                    (0, "isolate n1", "+f1"),
                    (change, "-", "!"),
                    (change + idle, "heal", "-f1"),
                ];
                let expected = format!("isolate follower@A; wait {}s; heal", change + idle.min(3));
                assert_eq!(recorded(&script).0, expected);
            }
        }
    }

    #[test]
    fn timed_fault_ends_between_the_same_actions() {
        let first = (0, "isolate n1 for 20s", "+f1");
        let expired = [
            first,
            (10, "kill n2", "+k2"),
            (20, "-", "-f1"),
            (90, "start n2", "-k2"),
        ];
        assert_eq!(
            recorded(&expired).0,
            "isolate follower@A for 20s; wait 10s; kill follower@B; wait 13s; start @B"
        );
        assert_eq!(
            recorded(&[first, (19, "heal", "-f1")]).0,
            "isolate follower@A; wait 3s; heal"
        );
    }

    #[test]
    fn healing_does_not_depend_on_the_lab_s_leader_or_ids() {
        let script = [
            (0, "kill leader", "+k7 ^n4"),
            (0, "kill n4", "+k8 ^n3"),
            (0, "isolate leader", "+f9"),
            (1, "start n5", "-k7"),
            (2, "heal f9", "-f9"),
            (3, "start n4", "-k8"),
        ];
        let steps = recorded(&script).0.replace("wait 1s; ", "");
        assert_eq!(
            steps,
            "kill leader@A; kill leader@B; isolate leader; wait; start @A; heal f3; start @B"
        );
    }

    #[test]
    fn targets_become_roles_and_get_labels_where_steps_share_them() {
        for (first, second, expected) in [
            ("kill n5", "heal", "kill leader; heal"),
            (
                "throttle n5 1mbit",
                "kill n5",
                "throttle leader 1mbit; kill leader",
            ),
            ("kill any-follower", "heal", "kill any-follower; heal"),
            ("kill any-follower", "start n1", "kill follower@A; start @A"),
            (
                "cut n5:n2",
                "kill n3 n2",
                "cut leader:follower@A; kill follower@B follower@A",
            ),
            (
                "partition n5 n1",
                "heal",
                "partition leader@A follower@B; heal",
            ),
            (
                "hold ACK from n2",
                "kill n2",
                "hold ACK from follower@A; kill follower@A",
            ),
        ] {
            assert_eq!(
                recorded(&[(0, first, "+f1"), (0, second, "+f2")]).0,
                expected
            );
        }
    }

    #[test]
    fn omissions_and_differences_are_named() {
        for (text, effects, is_kept, note) in [
            ("expire session 0x1f", "+q1", false, "session ids"),
            ("kill all", "", false, "no effect"),
            ("partition ring", "+f1", true, "other links"),
            ("drop-response create", "+q1", true, "matching requests"),
        ] {
            let (steps, notes) = recorded(&[(0, text, effects)]);
            assert_eq!(steps == text, is_kept, "{steps}");
            assert!(
                notes[0].contains(text) && notes[0].contains(note),
                "{notes:?}"
            );
        }
        assert!(recorded(&[(0, "kill n1", "+k1")]).1.is_empty());
    }
}
