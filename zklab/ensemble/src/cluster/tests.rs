//! Tests the order of a server process's events.

use std::os::unix::fs::PermissionsExt;

use zklab_net::links::Loopback;

use super::*;
use crate::node::VotingRole;

/// Fake server that reports serving just before it dies, and leaves a child that later tries to
/// write to its event feed.
const SERVER: &str = r#"#!/usr/bin/env bash
fd=${4#fd:}
line='{"v":1,"t_us":1,"sid":1,"event":"serving","state":"following","epoch":4,"zxid":0}'
trap '' PIPE
# In a group of its own, so that it does not end with the server.
set -m
(
    until test -e "$0.go"; do sleep 0.01; done
    if eval "echo '$line' >&$fd"; then echo heard; else echo closed; fi >"$0.tmp" 2>/dev/null
    mv "$0.tmp" "$0.done"
) &
eval "echo '$line' >&$fd"
kill -9 $$
"#;

#[tokio::test]
async fn feed_events_precede_exit_event() {
    let dir = tempfile::tempdir().unwrap();
    let program = dir.path().join("server");
    std::fs::write(&program, SERVER).unwrap();
    std::fs::set_permissions(&program, std::fs::Permissions::from_mode(0o755)).unwrap();
    let n1 = NodeId(1);
    let spec = LabSpec {
        login: Default::default(),
        name: "x".to_owned(),
        tick_ms: 200,
        has_imported_data: false,
        super_user: String::new(),
        data_dir: dir.path().to_owned(),
        keep_data: false,
        disks: InterceptMode::No,
        no_links: None,
        follows_clocks: false,
        site_count: 0,
        is_measured: true,
        polls_slowly: false,
        settings: Settings::default(),
        apps: Vec::new(),
    };
    let nodes = vec![NodeSpec {
        id: n1,
        membership: VotingRole::Voter,
        server: ServerKind::Zkd(program.clone()),
        dir: dir.path().join("n1"),
    }];
    let net = Box::new(Loopback::claim(&[n1]).unwrap());
    let lab = Ensemble::new(spec, nodes, net, now_us());
    lab.write_configuration().unwrap();
    lab.start(n1).unwrap();
    lab.wait_for_exit(n1, REAP_TIMEOUT).await.unwrap();
    std::fs::write(program.with_extension("go"), "").unwrap();
    let done = program.with_extension("done");
    let deadline = Instant::now() + REAP_TIMEOUT;
    while !done.exists() {
        assert!(
            Instant::now() < deadline,
            "the child did not finish in time"
        );
        tokio::task::yield_now().await;
    }
    assert_eq!(std::fs::read_to_string(done).unwrap(), "closed\n");
    let kinds: Vec<String> = lab
        .event_log
        .after(0)
        .iter()
        .map(|event| event.kind_name())
        .collect();
    assert_eq!(
        kinds,
        [
            "node.spawned",
            "node.serving",
            "epoch.bumped",
            "quorum.regained",
            "node.exited",
            "quorum.lost"
        ]
    );
    assert!(!lab.reported_state(n1).serving);

    assert!(
        !lab.is_settled(),
        "a node that is down is polled at the normal interval"
    );
    let serving = LabEventKind::NodeServing {
        role: Role::Standalone,
        epoch: 5,
        zxid: HexZxid(0),
    };
    lab.record(now_us(), n1, EventSource::Probe, serving);
    assert!(lab.is_settled());
}
