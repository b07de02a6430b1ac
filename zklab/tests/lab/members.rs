//! Tests adding and removing nodes in a running lab, with real processes and under load.

use std::path::{Path, PathBuf};

use serde_json::Value;

use crate::background_load::BackgroundLoad;
use crate::fixture::{LabFixture, wait_until};

fn ids(report: &Value, list: &str) -> Vec<String> {
    let nodes = report[list].as_array().unwrap().iter();
    let ids = nodes.map(|node| node["id"].as_str().unwrap().to_owned());
    ids.collect()
}

/// Asserts that the `zoo.cfg` of each of `nodes` lists exactly these nodes as servers.
#[track_caller]
fn assert_configured(data: &Path, nodes: &[u8]) {
    for node in nodes {
        let text = std::fs::read_to_string(data.join(format!("n{node}/zoo.cfg"))).unwrap();
        let servers: Vec<u8> = text
            .lines()
            .filter_map(|line| {
                line.strip_prefix("server.")?
                    .split('=')
                    .next()?
                    .parse()
                    .ok()
            })
            .collect();
        assert_eq!(servers, nodes, "n{node}: {text}");
    }
}

#[track_caller]
fn tear_down(lab: &LabFixture, data: &Path) {
    lab.expect(0, "down");
    assert!(!data.exists(), "{}", data.display());
}

/// Starts a lab with reconfiguration disabled, so that a membership change needs server restarts.
fn up_static(lab: &LabFixture, args: &str) -> (Value, PathBuf) {
    let up = lab.json(&format!("up --set reconfigEnabled=false {args}"));
    let data = PathBuf::from(up["data_dir"].as_str().unwrap());
    (up, data)
}

#[test]
fn adding_and_removing_observer_restarts_no_server() {
    let lab = LabFixture::new();
    let (before, data) = up_static(&lab, "--nodes 3");
    lab.expect(0, "cli create /before one");
    let added = lab.json("add --observer");
    assert_eq!(
        (&added["id"], &added["role"]),
        (&"n4".into(), &"observer".into())
    );
    assert!(ids(&added, "restarted").is_empty(), "{added}");
    assert_configured(&data, &[1, 2, 3, 4]);
    assert_eq!(lab.expect(0, "cli n4 get /before").trim(), "one");
    lab.expect(0, "cli n4 create /through-it two");
    let status = lab.await_equal_digests(4);
    assert_eq!((&status["voters"], &status["need"]), (&3.into(), &2.into()));
    for old in before["nodes"].as_array().unwrap() {
        let now = status["nodes"].as_array().unwrap().iter();
        let now = now.clone().find(|node| node["id"] == old["id"]).unwrap();
        assert_eq!(now["pid"], old["pid"], "no server may be restarted");
    }
    let second = lab.json("add --observer");
    assert_eq!(second["id"], "n5");
    let error = lab.expect(2, "rm observers");
    assert!(error.contains("more than one"), "{error}");
    let removed = lab.json("rm n4");
    assert_eq!(removed["role"], "observer");
    assert!(!data.join("n4").exists());
    assert_configured(&data, &[1, 2, 3, 5]);
    let error = lab.expect(2, "kill n4");
    assert!(error.contains("no node"), "{error}");
    assert_eq!(lab.json("rm observers")["id"], "n5");
    lab.await_equal_digests(3);
    let events = lab.expect(0, "--json events --kind node.added,node.removed");
    assert_eq!(events.lines().count(), 4, "{events}");
    tear_down(&lab, &data);
}

#[test]
fn voters_join_under_load_and_no_acknowledged_write_is_lost() {
    let lab = LabFixture::new();
    let history = lab.dir.path().join("history.ndjson");
    let (_, data) = up_static(&lab, "--nodes 3");
    let command = lab.command("load --clients 4 --rate 200 --seed 5 --session-timeout 4s");
    let load = BackgroundLoad::start(command, &history);
    for (id, voters) in [("n4", 4), ("n5", 5)] {
        let added = lab.json("add");
        assert_eq!(
            (&added["id"], &added["voters"]),
            (&id.into(), &voters.into())
        );
        let restarted = added["restarted"].as_array().unwrap();
        assert_eq!(restarted.len(), voters - 1, "{added}");
        let led = restarted.iter().map(|act| act["leader"] == true);
        let last = restarted.len() - 1;
        assert!(
            led.enumerate().all(|(n, led)| led == (n == last)),
            "{added}"
        );
    }
    load.finish();
    let verdict = lab.json(&format!("check {}", history.display()));
    assert_eq!(verdict["verdict"], "pass", "{verdict}");
    let status = lab.await_equal_digests(5);
    assert_eq!((&status["voters"], &status["need"]), (&5.into(), &3.into()));
    assert_configured(&data, &[1, 2, 3, 4, 5]);
    // The ensemble survives the loss of two original nodes only if the new voters count.
    lab.expect(0, "kill n1 n2");
    // If the leader was killed, new sessions are rejected until the election ends.
    lab.expect(0, "wait");
    lab.expect(0, "cli create /by-the-new-ones x");
    tear_down(&lab, &data);
}

#[test]
fn ensemble_shrinks_to_standalone_and_grows_again() {
    let lab = LabFixture::new();
    let (before, data) = up_static(&lab, "--nodes 4");
    lab.expect(0, "cli create /a 0");
    let removed = lab.json("rm leader");
    assert_eq!(
        (&removed["id"], &removed["role"]),
        (&before["leader"], &"leader".into())
    );
    assert_eq!(ids(&removed, "restarted").len(), 3, "{removed}");
    assert!(removed["writes_paused_ms"].as_f64().unwrap() > 0.0);
    lab.expect(0, "cli set /a 1");
    lab.await_equal_digests(3);
    lab.json("rm followers[0]");
    let status = lab.await_equal_digests(2);
    assert_eq!(status["need"], 2);
    lab.expect(0, "cli set /a 2");
    let last = lab.json("rm any-follower");
    let ids = ids(&last, "restarted");
    assert_eq!(ids.len(), 1, "{last}");
    let status = lab.json("status");
    assert_eq!(status["nodes"][0]["role"], "standalone", "{status}");
    assert_eq!(lab.expect(0, "cli get /a").trim(), "2");
    // The standalone server can grow into an ensemble again.
    lab.json("add");
    let status = lab.await_equal_digests(2);
    assert_eq!(status["voters"], 2);
    assert_eq!(lab.expect(0, "cli get /a").trim(), "2");
    tear_down(&lab, &data);
}

#[test]
fn changes_that_would_lose_quorum_are_rejected() {
    let lab = LabFixture::new();
    let (_, data) = up_static(&lab, "--nodes 1");
    let error = lab.expect(2, "rm n1");
    assert!(error.contains("only voter"), "{error}");
    lab.expect(2, "rm n7");
    let added = lab.json("add --observer");
    assert_eq!(added["role"], "observer", "{added}");
    let error = lab.expect(2, "rm n1");
    assert!(error.contains("only voter"), "{error}");
    lab.json("add");
    lab.json("add");
    lab.await_equal_digests(4);
    lab.expect(0, "kill n3");
    // If the leader was killed, new sessions are rejected until the election ends.
    lab.expect(0, "wait");
    let error = lab.expect(2, "rm n4");
    assert!(error.contains("would lose quorum"), "{error}");
    lab.expect(0, "cli create /still-serving x");
    let left = lab.json("rm n3");
    assert_eq!((&left["voters"], &left["need"]), (&2.into(), &2.into()));
    assert_configured(&data, &[1, 2, 4]);
    lab.expect(0, "kill n1");
    let error = lab.expect(3, "add --observer");
    assert!(error.contains("nothing was changed"), "{error}");
    assert!(!data.join("n5").exists());
    let error = lab.expect(5, "add --server /no/such/zkd");
    assert!(error.contains("/no/such/zkd"), "{error}");
    tear_down(&lab, &data);
}

#[test]
fn added_server_that_fails_to_start_is_removed() {
    let lab = LabFixture::new();
    let (_, data) = up_static(&lab, "--nodes 3");
    let failed = lab.expect(6, "add --observer --server /bin/false");
    assert!(failed.contains("n4 exited"), "{failed}");
    assert!(!data.join("n4").exists());
    assert_configured(&data, &[1, 2, 3]);
    lab.await_equal_digests(3);
    // The failed node's name is not reused.
    assert_eq!(lab.json("add --observer")["id"], "n5");
    tear_down(&lab, &data);
}

#[test]
fn membership_changes_use_reconfig_by_default() {
    let lab = LabFixture::new();
    let history = lab.dir.path().join("history.ndjson");
    let data = PathBuf::from(lab.json("up --nodes 3")["data_dir"].as_str().unwrap());
    assert_configured(&data, &[1, 2, 3]);
    let command = lab.command("load --clients 4 --rate 200");
    let load = BackgroundLoad::start(command, &history);
    for (change, role, nodes) in [
        ("add", "follower", 4),
        ("add --observer", "observer", 5),
        ("rm leader", "leader", 4),
        ("rm n5", "observer", 3),
    ] {
        let changed = lab.json(change);
        assert!(ids(&changed, "restarted").is_empty(), "{changed}");
        assert_eq!(changed["role"], role, "{changed}");
        let list = lab.expect(0, "cli leader get /zookeeper/config");
        assert_eq!(list.matches("server.").count(), nodes, "{list}");
        let ids: Vec<u8> = (1..=5)
            .filter(|id| list.contains(&format!("server.{id}=")))
            .collect();
        assert_configured(&data, &ids);
    }
    load.finish();
    lab.expect(0, &format!("check {}", history.display()));
    lab.expect(0, "restart all");
    lab.await_equal_digests(3);
    let impact = &lab.json("kill-leader --restart-after 1ms")["client_impact"];
    assert_eq!(impact["on_killed_server"], 1, "{impact}");
    // Shrinks to a single server, then grows again.
    for change in ["rm leader", "rm leader", "add", "add"] {
        lab.json(change);
    }
    lab.await_equal_digests(3);
    lab.expect(0, "down");
}

#[test]
fn account_has_the_removal_the_init_limit_and_the_warning_of_an_outage() {
    let lab = LabFixture::new();
    lab.json("up --nodes 3 --set initLimit=77 --tick 1s");
    lab.json("rm leader");
    lab.json("kill followers");

    let steps = || {
        let report = lab.json("report");
        let incidents = report["account"]["incidents"].as_array().unwrap().iter();
        let steps = incidents.flat_map(|incident| incident["steps"].as_array().unwrap());
        Vec::from_iter(steps.cloned())
    };
    let has_warning = |step: &Value| step["outages"][0]["warning"]["text"].is_string();
    wait_until("a warning", || steps().iter().any(has_warning));

    let removal = &steps()[0];
    let removed = removal["what"].as_str().unwrap().strip_prefix("remove ");
    let catch_ups = removal["catch_ups"].as_array().unwrap();
    assert!(removed.is_some(), "{removal}");
    assert!(
        catch_ups
            .iter()
            .all(|catch_up| catch_up["node"].as_str() != removed),
        "{removal}"
    );
    assert_eq!(removal["joins"][0]["init_limit_us"], 77_000_000);
}
