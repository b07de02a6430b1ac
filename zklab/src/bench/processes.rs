//! Spreads idle sessions over several worker processes if they exceed the open-file limit of one.
//!
//! A worker reads its share of the plan as one line of JSON and prints `ready` when its sessions
//! are open. After receiving `go`, it measures and prints `begin` and `end`. After receiving
//! `close`, it closes its sessions and prints its result.

use std::io::{BufRead as _, BufReader, Write as _, stdin, stdout};
use std::process::{self, Child, ChildStdin, ChildStdout, Command, Stdio};
use std::sync::mpsc::channel;
use std::thread;

use nix::sys::resource::{Resource, getrlimit};
use zklab_base::error::{ErrorContext as _, Exit, LabError};
use zklab_bench::{BenchPlan, Measurement, Milestone, PerProcessResult};

use super::{RESERVED_FDS, raise_fd_limit};

/// Internal subcommand that runs a worker process.
pub(crate) const WORKER_COMMAND: &str = "__bench-part";

/// Measures idle sessions, using as many processes as the open-file limit requires.
pub(super) fn measure_idle_sessions(
    plan: &BenchPlan,
    on_milestone: &mut dyn FnMut(Milestone, &[u32]),
) -> Result<Measurement, LabError> {
    let Err(too_many) = raise_fd_limit(plan.clients as u64) else {
        let own = [process::id()];
        return zklab_bench::measure_idle_sessions(plan, &|| true, &mut |milestone| {
            on_milestone(milestone, &own)
        });
    };

    let (_, hard) = getrlimit(Resource::RLIMIT_NOFILE)
        .doing(|| "cannot read the open-file limit".to_owned())?;
    let capacity = usize::try_from(hard.saturating_sub(RESERVED_FDS)).unwrap_or(usize::MAX);
    if capacity == 0 {
        return Err(too_many);
    }

    let count = plan.clients.div_ceil(capacity);
    let mut workers = Vec::new();
    for number in 0..count {
        workers.push(WorkerProcess::start(&worker_plan(plan, number, count))?);
    }
    let pids: Vec<u32> = workers.iter().map(|worker| worker.child.id()).collect();

    expect_from_all(&mut workers, "ready")?;
    on_milestone(Milestone::Ready, &pids);
    send_to_all(&mut workers, "go");
    expect_from_all(&mut workers, "begin")?;
    on_milestone(Milestone::Begin, &pids);
    expect_from_all(&mut workers, "end")?;
    on_milestone(Milestone::End, &pids);

    send_to_all(&mut workers, "close");
    let results: Result<Vec<PerProcessResult>, LabError> =
        workers.into_iter().map(WorkerProcess::finish).collect();
    Ok(PerProcessResult::merge(plan, &results?))
}

/// Returns the plan for worker `number` of `count`: its share of the clients, starting at a
/// different server.
fn worker_plan(plan: &BenchPlan, number: usize, count: usize) -> BenchPlan {
    let mut servers = plan.servers.clone();
    servers.rotate_left(number % plan.servers.len());
    BenchPlan {
        servers,
        clients: plan.clients / count + usize::from(number < plan.clients % count),
        ..plan.clone()
    }
}

fn expect_from_all(workers: &mut [WorkerProcess], message: &str) -> Result<(), LabError> {
    workers.iter_mut().try_for_each(|part| part.expect(message))
}

fn send_to_all(workers: &mut [WorkerProcess], message: &str) {
    for part in workers {
        // If the worker has exited, the next read reports it.
        let _ = writeln!(part.stdin, "{message}");
    }
}

/// Handle of a worker process, which is killed on drop.
struct WorkerProcess {
    child: Child,
    stdin: ChildStdin,
    stdout: BufReader<ChildStdout>,
}

impl WorkerProcess {
    fn start(plan: &BenchPlan) -> Result<Self, LabError> {
        let cannot = || "cannot start another load generator".to_owned();
        let program = std::env::current_exe().doing(cannot)?;
        let mut child = Command::new(program)
            .arg(WORKER_COMMAND)
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .spawn()
            .doing(cannot)?;
        let ends = child.stdin.take().zip(child.stdout.take());
        let (mut orders, news) = ends.ok_or_else(|| LabError::environment(cannot()))?;
        let line = serde_json::to_string(plan).doing(cannot)?;
        writeln!(orders, "{line}").doing(cannot)?;
        Ok(Self {
            child,
            stdin: orders,
            stdout: BufReader::new(news),
        })
    }

    fn read_line(&mut self) -> Result<String, LabError> {
        let mut line = String::new();
        let count = self.stdout.read_line(&mut line).unwrap_or(0);
        if count == 0 {
            return Err(LabError::environment(
                "a load generator process exited unexpectedly",
            ));
        }
        Ok(line.trim_end().to_owned())
    }

    fn expect(&mut self, message: &str) -> Result<(), LabError> {
        let line = self.read_line()?;
        if line == message {
            return Ok(());
        }
        let failure = serde_json::from_str(&line);
        Err(failure.unwrap_or_else(|_| {
            LabError::new(
                Exit::Missed,
                format!("unexpected output from a load generator process: {line:?}"),
            )
        }))
    }

    fn finish(mut self) -> Result<PerProcessResult, LabError> {
        let line = self.read_line()?;
        serde_json::from_str(&line).map_err(|error| {
            let failure = serde_json::from_str(&line);
            failure.unwrap_or_else(|_| {
                LabError::environment(format!(
                    "invalid result from a load generator process: {error}"
                ))
            })
        })
    }
}

impl Drop for WorkerProcess {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

/// Main function of a worker process.
pub(crate) fn run_worker() -> Result<(), LabError> {
    let cannot = || "cannot parse the benchmark plan".to_owned();
    let (sender, commands) = channel();
    thread::spawn(move || {
        for line in stdin().lines().map_while(Result::ok) {
            // Sending fails only after the worker has finished.
            let _ = sender.send(line);
        }
        // The parent process has exited, so the result is no longer needed.
        process::exit(1);
    });

    let plan: BenchPlan =
        serde_json::from_str(&commands.recv().unwrap_or_default()).doing(cannot)?;
    let print = |text: &str| {
        let mut stdout = stdout().lock();
        let _ = writeln!(stdout, "{text}").and_then(|()| stdout.flush());
    };

    let measured = raise_fd_limit(plan.clients as u64).and_then(|()| {
        let has_command = || commands.try_recv().is_ok();
        zklab_bench::measure_idle_sessions_part(&plan, &has_command, &mut |milestone| {
            print(match milestone {
                Milestone::Ready => "ready",
                Milestone::Begin => "begin",
                Milestone::End => "end",
            });
            if matches!(milestone, Milestone::End) {
                // Closing this many sessions would disturb the workers that are still measuring.
                let _ = commands.recv();
            }
        })
    });

    let line = match &measured {
        Ok(part) => serde_json::to_string(part),
        Err(failure) => serde_json::to_string(failure),
    };
    print(&line.unwrap_or_default());
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use zklab_bench::Workload;

    use super::*;

    #[test]
    fn worker_plans_cover_all_clients() {
        let plan = BenchPlan {
            servers: vec![
                "127.0.0.1:1".parse().unwrap(),
                "127.0.0.1:2".parse().unwrap(),
            ],
            clients: 50,
            depth: 1,
            work: Workload::Write,
            size: 0,
            keys: 1,
            warm_up: Duration::ZERO,
            length: Duration::ZERO,
            rate: None,
            session_timeout: Duration::ZERO,
            seed: 1,
        };
        let parts: Vec<BenchPlan> = (0..3).map(|number| worker_plan(&plan, number, 3)).collect();
        let clients: Vec<usize> = parts.iter().map(|part| part.clients).collect();
        assert_eq!(clients, [17, 17, 16]);
        assert_eq!(parts[1].servers[0], plan.servers[1]);
    }
}
