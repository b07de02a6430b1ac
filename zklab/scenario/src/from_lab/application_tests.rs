//! Tests the steps that a saved lab has for its applications.

use serde_json::json;
use zklab_ensemble::node::ServerKind;

use super::*;
use crate::spec::Scenario;

/// Saves a lab with the applications `a` and `b`, and returns the steps and the notes. Each line of
/// the script starts with a time in seconds, followed by one of:
///
/// - `APP owns PATH`
/// - `APP connects` or `APP queues ZNODE`, which last until the application is killed
/// - `kill APP [PATTERN]` or `start APP`
/// - `save`
fn saved(script: &str) -> (String, Vec<String>) {
    let mut lab = lab::LabModel::new(3, 2_000_000).into_description();
    lab.net = zklab_net::links::NetKind::Loopback;
    lab.data = "tmpfs".to_owned();
    let mut up = UpRequest::new("a".to_owned(), lab, ServerKind::Zkd("zkd".into()));
    let app = |name| {
        serde_json::from_value(json!({ "name": name, "command": "true", "dir": "/" })).unwrap()
    };
    up.lab.setup.apps = vec![app("a"), app("b")];
    let options = StepOptions {
        apps: vec!["a".to_owned(), "b".to_owned()],
        ..StepOptions::default()
    };

    let mut actions = Vec::new();
    let mut events = Vec::new();
    let mut presence: Vec<AppPresence> = Vec::new();
    let mut t_us = 0;
    for line in script.split("; ") {
        let words = Vec::from_iter(line.split(' '));
        t_us = words[0].parse::<u64>().unwrap() * 1_000_000;
        match words[1..] {
            [app, "owns", path] => events.push(owner_event(t_us, app, path)),
            [app, "connects" | "queues", ..] => presence.push(AppPresence {
                app: app.to_owned(),
                znode: words.get(3).map(ToString::to_string),
                from_us: t_us,
                until_us: None,
            }),
            [verb, app, ..] => {
                let request = step::parse(&format!("{verb} {app}"), &options, 3);
                actions.push(action(
                    t_us,
                    request.unwrap().request,
                    words.get(3).copied(),
                ));
                for period in presence.iter_mut().filter(|period| period.app == app) {
                    period.until_us.get_or_insert(t_us + 1);
                }
            }
            _ => {}
        }
    }

    let report = CommandsReport {
        up,
        initial_config: None,
        actions,
        omitted: 0,
        now_us: t_us,
    };
    let result = record(&report, &events, &presence);
    let steps = Scenario::parse("a.toml", &result.text).unwrap().steps;
    let steps = steps
        .into_iter()
        .flat_map(|step| step.do_)
        .map(|action| action.to_string());
    (Vec::from_iter(steps).join("; "), result.notes)
}

fn owner_event(t_us: u64, app: &str, path: &str) -> LabEvent {
    let event = json!({
        "v": 1, "seq": 0, "t_us": t_us, "lab": "", "src": "lab", "kind": "owner.changed",
        "path": path, "cause": "created", "at": "",
        "owner": { "session": app, "app": app, "znode": path, "has_exited": false },
    });
    serde_json::from_value(event).unwrap()
}

fn action(t_us: u64, request: FaultRequest, pattern: Option<&str>) -> LoggedAction {
    let kill = FaultDetails {
        id: format!("k{t_us}"),
        fault: String::new(),
        what: FaultKind::Kill,
        nodes: Vec::new(),
        links: Vec::new(),
        effective_us: t_us,
        outcome: None,
    };
    LoggedAction {
        injected: Vec::from_iter((!request.properties().is_undo).then_some(kill)),
        request,
        begin_us: t_us,
        end_us: Some(t_us),
        roles: zklab_ensemble::supervisor::command_log::RoleSnapshot::default(),
        selections: [].into(),
        healed_ids: Vec::new(),
        owner_pattern: pattern.map(str::to_owned),
    }
}

#[test]
fn steps_name_only_the_user_s_path_or_the_only_possible_one() {
    const RANDOM: &str = "/jobs/0123456789abcdef/leader";
    for (paths, option, expected) in [
        (&[RANDOM, "/latch", "/x"][..], " /latch", Some("/latch")),
        (&["/address", "/latch"], " /latch/", Some("/latch")),
        (
            &["/address", RANDOM],
            " /jobs/*/leader",
            Some("/jobs/*/leader"),
        ),
        (&[RANDOM, "/latch"], "", Some("/latch")),
        (&["/address", "/latch"], "", None),
        (&[RANDOM], "", None),
    ] {
        let owns = |seconds: u64, app: &str| {
            let lines = paths
                .iter()
                .map(|path| format!("{seconds} {app} owns {path}"));
            Vec::from_iter(lines).join("; ")
        };
        let first = owns(1, "a");
        let second = owns(3, "b");
        let (steps, notes) = saved(&format!("{first}; 2 kill a{option}; {second}; 4 save"));

        let wanted = match expected {
            Some(path) => format!(
                "wait 500ms; wait owner@a {path}; kill owner {path}; wait 2s; wait owner@b {path}"
            ),
            None => "wait 500ms; kill a; wait 2s".to_owned(),
        };
        assert_eq!(steps, wanted);
        let has_advice = notes.iter().any(|note| note.contains("--owner"));
        assert_eq!(has_advice, option.is_empty(), "{notes:?}");
    }
}

#[test]
fn restarted_application_is_awaited_only_if_it_was_back() {
    for start_up in 1..30 {
        let back = 10 + start_up;
        let (steps, _) = saved(&format!(
            "1 kill a; 10 start a; {back} a connects; 25 kill b; 25 save"
        ));

        let (_, rest) = steps.split_once("start a; ").unwrap();
        let wanted = match 25_u64.checked_sub(back) {
            Some(left) => format!(
                "wait {start_up}s; wait app a; wait {}s; kill b",
                left.min(3)
            ),
            None => "wait 3s; kill b".to_owned(),
        };
        assert!(rest.starts_with(&wanted), "{steps}");
    }
}

#[test]
fn standby_is_awaited_in_the_queue_of_the_user_s_lock() {
    let (steps, _) = saved(
        "1 a queues /l/1; 1 a owns /l; 2 b connects; 2 b queues /other/1; 9 b queues /l/2; \
         60 kill a /l; 61 b owns /l; 62 start a; 63 a connects; 70 a queues /l/3; 71 save",
    );
    assert_eq!(
        steps,
        "wait 500ms; wait owner@a /l; wait app @a /l; wait app @b /l; wait 3s; kill owner /l; \
         wait 2s; wait owner@b /l; start @a; wait 8s; wait app @a /l; wait 1s"
    );
}
