//! Writes the steps that damage or wipe the files of a minority, and restart the servers in the worst order.

use zkd_proto::prng::Prng;
use zklab_ensemble::disk::damage::DamageKind;

use super::script::StepScript;

/// Number of writes by which the lagging servers fall behind.
const MISSED_WRITES: u64 = 50;
/// Time in which the damaged and the lagging servers can elect a leader, in microseconds.
const ELECTION_US: u64 = 1_000_000;

/// Adds steps in which one minority of the voters lags, and another one is damaged. Both then start
/// without the others, which alone are sure to have every acknowledged write.
pub(super) fn write_worst_start_order(script: &mut StepScript, voters: u8, prng: &mut Prng) {
    let mut names = Vec::from_iter((1..=voters).map(|number| format!("n{number}")));
    names.rotate_left(prng.below(voters.into()) as usize);
    let minority = usize::from((voters - 1) / 2);
    let damaged = &names[..minority];
    let lagging = names[minority..2 * minority].join(" ");

    script.run("heal");
    script.await_writes(MISSED_WRITES);
    script.run(&format!("kill {lagging}"));
    script.await_writes(MISSED_WRITES);
    let verb = prng.pick(&["kill", "stop"]);
    script.run(&format!("{verb} all"));

    for node in damaged {
        if prng.one_in(4) {
            script.run(&format!("disk {node} wipe"));
            continue;
        }
        let kind = prng.pick(&DamageKind::ALL).name();
        // The newest log has the writes that the lagging servers lack.
        let file = prng.pick(&["log", "any"]);
        script.run(&format!("disk {node} {kind} {file}"));
    }

    // This step finishes only when the servers serve, which correct ones may not do yet.
    script.spawn(&format!("start {} {lagging}", damaged.join(" ")));
    script.sleep(ELECTION_US);
    script.run("start all");
    script.await_writes(MISSED_WRITES);
}
