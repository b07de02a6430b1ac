//! The ensembles under test: labs started for the benchmark, or servers that are already running.

use std::net::SocketAddr;
use std::path::PathBuf;
use std::process;

use zklab_base::error::{Exit, LabError};
use zklab_base::id::NodeId;
use zklab_ensemble::cluster::status::Status;
use zklab_ensemble::fault::action::ActionReport;
use zklab_ensemble::fault::disk::DiskRequest;
use zklab_ensemble::fault::process::{KillRequest, StartRequest};
use zklab_ensemble::fault::request::FaultRequest;
use zklab_ensemble::fault::signal::FailureMode;
use zklab_ensemble::supervisor::client::Connection;
use zklab_ensemble::supervisor::lab_dir::RuntimeDir;
use zklab_ensemble::supervisor::protocol::{DownReport, LabInfo, NodeInfo, Request, UpReport};

use super::args::{BenchArgs, BenchMode};
use super::labs::BenchLab;
use crate::context::{Context, call_supervisor};
use crate::output::progress::Progress;

/// Source of the servers to benchmark.
#[derive(Clone, Debug)]
pub(super) enum ServerSource {
    /// A new lab to start.
    Program(Box<BenchLab>),
    /// Addresses of servers that are already running.
    External(Vec<SocketAddr>),
}

impl ServerSource {
    /// Returns the sources that the command line specifies: one, two with `--against`, or none for
    /// `bench floor`.
    pub(super) fn from_args(args: &BenchArgs) -> Result<Vec<Self>, LabError> {
        if args.mode == BenchMode::Floor {
            if args.against.is_some() || args.lab.server.is_some() || !args.servers.is_empty() {
                return Err(
                    LabError::usage("`bench floor` does not take a server").hint(
                        "to compare a server with the baseline: zklab bench write --clients 1 \
                        --floor",
                    ),
                );
            }
            return Ok(Vec::new());
        }

        let mut all = vec![match args.servers.is_empty() {
            true => Self::Program(BenchLab::new(args, None)?.into()),
            false => Self::External(args.servers.clone()),
        }];
        if let Some(other) = &args.against {
            let addresses: Result<Vec<SocketAddr>, _> = other
                .split(',')
                .map(|address| address.trim().parse())
                .collect();
            all.push(match addresses {
                Ok(addresses) => Self::External(addresses),
                Err(_) => Self::Program(BenchLab::new(args, Some(other))?.into()),
            });
        }

        let is_external = |origin: &Self| matches!(origin, Self::External(_));
        if args.mode.needs_labs() && all.iter().any(is_external) {
            return Err(LabError::usage(
                "this benchmark starts and kills servers, so it cannot use servers that are \
                 already running",
            )
            .hint("--server and --against take a zkd binary, `apache`, or `apache:DIR`"));
        }
        Ok(all)
    }

    /// Returns the name to show in reports.
    pub(super) fn name(&self) -> String {
        match self {
            Self::Program(lab) => lab.servers.server.name().to_owned(),
            Self::External(addresses) => {
                let names: Vec<String> = addresses.iter().map(SocketAddr::to_string).collect();
                names.join(",")
            }
        }
    }
}

/// An ensemble under test.
pub(super) struct BenchTarget {
    pub(super) name: String,
    pub(super) servers: Vec<SocketAddr>,
    /// Process ids of the servers; empty for external servers.
    pub(super) pids: Vec<u32>,
    /// Whether the servers are known to be zkd, which has no JIT compiler to warm up.
    pub(super) is_zkd: bool,
    /// Time from the start command to the first acknowledged write; NaN for external servers.
    pub(super) first_write_ms: f64,
    /// Name and lease connection of the lab started for the benchmark. The lab stops when the
    /// connection closes, for whatever reason.
    lab_name_and_lease: Option<(String, Connection)>,
}

impl BenchTarget {
    /// Starts a lab, or refers to the external servers.
    pub(super) fn new(
        context: &Context,
        origin: &ServerSource,
        nodes: u8,
        number: usize,
    ) -> Result<Self, LabError> {
        match origin {
            ServerSource::External(servers) => Ok(Self {
                name: origin.name(),
                servers: servers.clone(),
                pids: Vec::new(),
                is_zkd: false,
                first_write_ms: f64::NAN,
                lab_name_and_lease: None,
            }),
            ServerSource::Program(lab) => {
                let doing = format!("starting {nodes} × {}", origin.name());
                let _progress = Progress::start(&context.out, &doing);
                start_lab(lab, nodes, number)
            }
        }
    }

    /// Returns the name of the lab. Fails for external servers.
    pub(super) fn lab(&self) -> Result<&str, LabError> {
        let lab = self
            .lab_name_and_lease
            .as_ref()
            .map(|(lab, _)| lab.as_str());
        lab.ok_or_else(|| LabError::usage("this benchmark must start its own servers"))
    }

    /// Returns the status of the lab.
    pub(super) fn status(&self) -> Result<Status, LabError> {
        call_supervisor(self.lab()?, &Request::Status)
    }

    /// Returns the client addresses, the leader first if it is known. A single client thus takes
    /// the same path in every compared ensemble.
    pub(super) fn addresses_leader_first(&self) -> Vec<SocketAddr> {
        let mut servers = self.servers.clone();
        if let Ok(Status { nodes, leader, .. }) = self.status() {
            let place = nodes.iter().position(|node| Some(node.id) == leader);
            servers.rotate_left(place.unwrap_or(0));
        }
        servers
    }

    /// Returns the addresses and file paths of the nodes.
    pub(super) fn nodes(&self) -> Result<Vec<NodeInfo>, LabError> {
        let info: LabInfo = call_supervisor(self.lab()?, &Request::Info)?;
        Ok(info.nodes)
    }

    /// Kills `nodes` with SIGKILL.
    pub(super) fn kill(&self, nodes: &[NodeId]) -> Result<(), LabError> {
        let _: ActionReport = call_supervisor(
            self.lab()?,
            &Request::Fault(FaultRequest::Kill(KillRequest {
                nodes: nodes.iter().map(NodeId::to_string).collect(),
                signal: 9,
                restart_after_ms: None,
                lose_unsynced: false,
                torn: false,
                failure_mode: FailureMode::Process,
                wait: false,
            })),
        )?;
        Ok(())
    }

    /// Starts nodes that are down and waits until they are serving.
    pub(super) fn start(&mut self, nodes: &[NodeId]) -> Result<(), LabError> {
        start(self.lab()?, nodes)?;
        self.refresh_pids()
    }

    /// Refreshes the process ids after a restart.
    pub(super) fn refresh_pids(&mut self) -> Result<(), LabError> {
        let status = self.status()?;
        self.pids = status.nodes.iter().filter_map(|node| node.pid).collect();
        Ok(())
    }

    /// Stops the lab, if one was started for the benchmark.
    pub(super) fn stop(self) -> Result<(), LabError> {
        let Some((lab, _lease)) = self.lab_name_and_lease else {
            return Ok(());
        };
        let mut connection = Connection::open(&RuntimeDir::open()?, &lab)?;
        let _: Option<DownReport> = connection.call(
            &Request::Down {
                keep_data: false,
                is_named_by_user: false,
            },
            |_| true,
        )?;
        connection.wait_for_supervisor_exit();
        Ok(())
    }
}

/// Starts nodes of `lab` that are down and waits until they are serving.
pub(super) fn start(lab: &str, nodes: &[NodeId]) -> Result<(), LabError> {
    let report: ActionReport = call_supervisor(
        lab,
        &Request::Fault(FaultRequest::Start(StartRequest {
            nodes: nodes.iter().map(NodeId::to_string).collect(),
        })),
    )?;
    match report.exit {
        Exit::Ok => Ok(()),
        exit => {
            let messages: Vec<String> = report.nodes.into_iter().map(|act| act.text).collect();
            Err(LabError::new(
                exit,
                format!("a killed server failed to restart: {}", messages.join(", ")),
            ))
        }
    }
}

/// Returns the node's `version-2` directory, which holds its transaction logs and snapshots.
pub(super) fn version_2_dir(node: &NodeInfo) -> PathBuf {
    let dir = node.config.parent().unwrap_or(&node.config);
    dir.join("data").join("version-2")
}

fn start_lab(planned: &BenchLab, nodes: u8, number: usize) -> Result<BenchTarget, LabError> {
    let lab = format!("bench-{}-{number}", process::id());
    let request = planned.request(lab.clone(), nodes, number)?;
    let mut lease = Connection::launch_for_benchmark(request.lab.net)?;
    let report: UpReport = lease
        .call(&Request::Up(Box::new(request)), |_| true)?
        .ok_or_else(|| LabError::new(Exit::Interrupted, "interrupted"))?;

    if let Some(slow_fsync_ms) = planned.slow_fsync_ms {
        let slow = DiskRequest {
            nodes: vec!["all".to_owned()],
            slow_fsync_ms,
            ..DiskRequest::default()
        };
        let _: serde_json::Value =
            call_supervisor(&lab, &Request::Fault(FaultRequest::Disk(slow)))?;
    }

    let info: LabInfo = call_supervisor(&lab, &Request::Info)?;
    let mut target = BenchTarget {
        name: report.server,
        servers: info.addresses()?,
        pids: Vec::new(),
        is_zkd: !planned.servers.has_apache(),
        first_write_ms: report.first_write_ms,
        lab_name_and_lease: Some((lab, lease)),
    };

    // Only the status has the version of a server without an event feed.
    target.name = target.status()?.server;
    target.refresh_pids()?;
    Ok(target)
}
