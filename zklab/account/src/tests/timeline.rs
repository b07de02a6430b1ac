//! Tests the lines of the timeline.

use super::outages::LEADER_LINKS;
use super::*;

impl RecordedLab {
    fn named_fault(&mut self, ms: u64, change: &str, text: &str, node: u8) {
        let fault = json!({"id": text, "fault": text, "what": "disk", "nodes": [NodeId(node)],
            "effective_us": 0});
        self.add(ms, node, "fault", change, fault);
    }

    fn short_lines(&self) -> Vec<String> {
        let lines = self.account().timeline().into_iter().skip(1);
        lines
            .filter(|line| !line.is_detail)
            .map(|line| line.text)
            .collect()
    }
}

#[test]
fn isolated_leader_has_one_line_for_each_moment() {
    let mut lab = RecordedLab::new(3, "zkd");
    let partition = json!({"id": "f1", "fault": "isolate leader (n3)", "what": "partition",
        "links": LEADER_LINKS, "effective_us": 0});
    lab.add(2000, 0, "fault", "fault.on", partition.clone());
    lab.cut(2000, &LEADER_LINKS.map(str::to_owned));
    (1..=3).for_each(|node| lab.leave(3390, node));
    lab.wait("java", 1, 2010..3399);
    lab.elect(3400, 2, &[2, 1]);
    lab.wait("java", 2, 2005..3405);
    lab.wait("java", 2, 3410..3470);
    // The wait on a lost connection is reported again when its session returns.
    lab.wait("java", 3, 2001..3390);
    lab.add(5000, 0, "fault", "fault.off", partition);
    lab.cut(5000, &[]);
    lab.serve(5600, 3, "follower", 2);
    lab.wait("java", 3, 2001..5601);

    let expected = [
        "isolate leader (n3)",
        "n2 leads epoch 2, after 1.4 s without a quorum",
        "healed: isolate leader",
        "n3 caught up 600 ms after the heal; its synchronization was not observed",
        "clients waited up to 3.6 s: java on n3",
    ];
    assert_eq!(lab.short_lines(), expected);
    let summary = [
        "1 election, epoch 1 → 2; no quorum for 1.4 s",
        "clients waited up to 3.6 s",
    ];
    assert_eq!(lab.account().summary(), summary);
}

#[test]
fn command_is_one_line_and_its_heal_names_it_unambiguously() {
    for (second_ms, first_lines) in [
        (1099, &["disk all full (n1 n2)"][..]),
        (1100, &["disk all full (n1)", "disk all full (n2)"]),
    ] {
        let mut lab = RecordedLab::new(3, "zkd");
        lab.named_fault(1000, "fault.on", "disk all full (n1)", 1);
        lab.named_fault(second_ms, "fault.on", "disk all full (n2)", 2);
        lab.named_fault(2000, "fault.on", "disk all slow-fsync 5ms (n3)", 3);
        lab.named_fault(3000, "fault.off", "disk all slow-fsync 5ms (n3)", 3);

        let active = first_lines.iter().map(|line| format!("{line}, not healed"));
        let rest = [
            "disk all slow-fsync 5ms (n3)",
            "healed: disk all slow-fsync",
        ];
        let expected = Vec::from_iter(active.chain(rest.map(str::to_owned)));
        assert_eq!(lab.lines()[..expected.len()], expected);
    }
}

#[test]
fn command_that_is_repeated_after_its_heal_is_another_command() {
    for (healed_ms, count) in [(1050, 2), (1051, 1)] {
        let mut lab = RecordedLab::new(3, "zkd");
        lab.named_fault(1000, "fault.on", "disk all full (n1)", 1);
        lab.named_fault(healed_ms, "fault.off", "disk all full (n1)", 1);
        lab.named_fault(1050, "fault.on", "disk all full (n2)", 2);
        assert_eq!(lab.account().commands().len(), count);
    }
}
