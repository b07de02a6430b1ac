//! Tests the lines of the timeline.

use super::outages::LEADER_LINKS;
use super::*;

impl RecordedLab {
    fn wait(&mut self, node: u8, during_ms: Range<u64>) {
        let wait = json!({"took_us": length_us(&during_ms) * 1000});
        self.add(during_ms.end, node, "client", "client.wait", wait);
    }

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
    lab.wait(1, 2010..3399);
    lab.elect(3400, 2, &[2, 1]);
    lab.wait(2, 2005..3405);
    lab.wait(2, 3410..3470);
    // The wait on a lost connection is reported again when its session returns.
    lab.wait(3, 2001..3390);
    lab.add(5000, 0, "fault", "fault.off", partition);
    lab.cut(5000, &[]);
    lab.serve(5600, 3, "follower", 2);
    lab.wait(3, 2001..5601);

    let expected = [
        "isolate leader (n3)",
        "n2 leads epoch 2, after 1.4 s without a quorum",
        "clients waited up to 1.4 s on n1 n2",
        "healed: isolate leader",
        "n3 caught up 600 ms after the heal; the means were not observed",
        "clients waited up to 3.6 s on n3",
    ];
    assert_eq!(lab.short_lines(), expected);
    let summary = "1 election; no quorum for 1.4 s; clients waited up to 3.6 s";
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
        assert_eq!(
            lab.account().faults_within(&(3_000_001..4_000_000)),
            first_lines
        );
    }
}

#[test]
fn longest_wait_of_each_server_between_two_steps_is_never_dropped() {
    let mut prng = Prng::new(6);
    for _ in 0..100 {
        let mut lab = RecordedLab::new(3, "zkd");
        lab.link_fault(3000, "fault.on", "delay", &["n1>n2"]);
        let mut longest_ms = std::collections::BTreeMap::new();
        for index in 0..12 {
            let (node, length_ms) = (prng.between(1, 3) as u8, prng.between(50, 400));
            let end_ms = 501 + index * 500;
            lab.wait(node, end_ms - length_ms..end_ms);
            let known = longest_ms.entry((end_ms > 3000, node)).or_default();
            *known = length_ms.max(*known);
        }

        let waits = lab.account().waits.into_iter();
        let found = waits.map(|wait| {
            (
                (wait.to_us > 3_000_000, wait.node.0),
                wait.length_us() / 1000,
            )
        });
        assert_eq!(std::collections::BTreeMap::from_iter(found), longest_ms);
        assert_eq!(lab.lines().len(), 3);
    }
}

#[test]
fn write_pause_is_printed_for_a_run_or_in_place_of_unmeasured_waits() {
    for (has_workload, is_unmeasured) in [(false, false), (true, false), (false, true)] {
        let mut lab = RecordedLab::new(3, "zkd");
        lab.write_pause(2000, 700);
        if is_unmeasured {
            lab.add(0, 0, "lab", "client.unmeasured", json!({"why": "no waits"}));
        }
        let mut builder = AccountBuilder::from_events(&lab.events);
        if has_workload {
            builder.add_workload_pause(0..1, false);
        }

        let account = builder.account(0..3_000_000);
        let is_printed = account.summary().ends_with("longest write pause 700 ms");
        assert_eq!(is_printed, has_workload || is_unmeasured);
        assert_eq!(account.longest_write_pause_us, Some(1_300_000..2_000_000));
        assert_eq!(account.notes.len(), usize::from(is_unmeasured));
    }
}
