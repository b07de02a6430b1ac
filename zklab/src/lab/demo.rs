//! `zklab demo`: a short tour. Every step prints and runs an ordinary `zklab` command.

use std::process::{Command, ExitStatus};

use zklab_base::error::{ErrorContext as _, Exit, LabError};

use crate::context::Context;

/// Arguments and explanation of each step.
const STEPS: [(&str, &str); 7] = [
    (
        "up --nodes 5",
        "Five servers elect a leader. The leader starts epoch 1, and a majority acknowledges the \
         first write.",
    ),
    (
        "cli create /greeting hello",
        "A client creates a znode. The zxid consists of the epoch and a transaction counter.",
    ),
    (
        "kill-leader",
        "The leader is killed while clients write. The other servers detect this, elect a new \
         leader and start the next epoch.",
    ),
    (
        "cli get /greeting",
        "The write that was acknowledged before the failover is still there.",
    ),
    ("start all", "The killed server restarts and catches up."),
    ("digest", "All five servers have the same data tree."),
    ("down", "The lab and its data are removed."),
];

pub(crate) fn run(context: &Context) -> Result<Exit, LabError> {
    let lab = format!("demo-{}", std::process::id());
    context.out.line(&format!(
        "This demo uses a temporary lab, {lab}. Lines that start with $ are commands that you can \
         run yourself."
    ));

    for (args, about) in STEPS {
        context
            .out
            .line(&format!("\n{about}\n$ zklab -L {lab} {args}"));
        let status = run_zklab_step(&lab, args)?;
        if !status.success() {
            // Ignore errors: the lab may not exist, and the failed step has already printed its
            // own.
            let _ = Command::new(this_program()?)
                .args(["-q", "-L", &lab, "down"])
                .output();
            let code = status.code().unwrap_or(130);
            return Ok(Exit::from_code(code).unwrap_or(Exit::Interrupted));
        }
    }

    context.out.line(
        "\nNext: run `zklab up`, then `zklab watch` in another terminal. `zklab --help` lists all \
         commands.",
    );
    Ok(Exit::Ok)
}

/// Runs one step as a separate `zklab` process.
fn run_zklab_step(lab: &str, args: &str) -> Result<ExitStatus, LabError> {
    // With an owner, the lab stops however the demo ends.
    let owner = format!("--owner={}", std::process::id());
    Command::new(this_program()?)
        .args(["-L", lab])
        .args(args.split_whitespace())
        .args(args.starts_with("up ").then_some(owner))
        .status()
        .doing(|| format!("cannot run zklab {args}"))
}

fn this_program() -> Result<std::path::PathBuf, LabError> {
    std::env::current_exe().doing(|| "cannot find the zklab executable".to_owned())
}
