//! Describes and validates the labs that a benchmark starts.

use std::collections::BTreeSet;

use zklab_base::error::LabError;
use zklab_ensemble::disk::InterceptMode;
use zklab_ensemble::supervisor::description::LabDescription;
use zklab_ensemble::supervisor::lab_dir::DataLocation;
use zklab_ensemble::supervisor::protocol::UpRequest;
use zklab_net::links::NetKind;
use zklab_scenario::spec::LabModel;
use zklab_scenario::{ServerSelection, up_request};

use super::args::{BenchArgs, BenchMode};
use super::start::DEFAULT_SIZES;
use super::target::ServerSource;
use crate::context::Context;
use crate::lab::up::{TICK_US, find_servers};

/// Startup timeout of an ensemble.
const STARTUP_TIMEOUT_MS: u64 = 120_000;

/// One side of a benchmark that has its own lab.
#[derive(Clone, Debug)]
pub(super) struct BenchLab {
    pub(super) description: LabDescription,
    pub(super) servers: ServerSelection,
    /// Time that is added to every fsync once the lab has started.
    pub(super) slow_fsync_ms: Option<u64>,
}

impl BenchLab {
    /// Describes the lab of `--server`, or that of the server `against`, which all its nodes run.
    pub(super) fn new(args: &BenchArgs, against: Option<&str>) -> Result<Self, LabError> {
        let mut lab = LabModel::new(args.ensemble_size(), TICK_US);
        lab.net = args.lab.net.unwrap_or(NetKind::Loopback);
        // Use ZooKeeper's default. Other labs enable reconfiguration, which makes each server
        // rewrite its `zoo.cfg` on first start.
        lab.setup.settings.config = vec![("reconfigEnabled".to_owned(), "false".to_owned())];
        args.lab.apply(&mut lab);

        let mut description = lab.into_description();
        let setup = &mut description.setup;
        if let Some(server) = against {
            setup.server = Some(server.to_owned());
            setup.version_of.clear();
        }
        if args.slow_fsync.is_some() {
            setup.disks = setup.disks.max(InterceptMode::Syncs);
        }
        let threads = |count: u32| ("nio.numSelectorThreads".to_owned(), count.to_string());
        setup
            .settings
            .config
            .extend(args.connections_on.map(threads));

        let servers = find_servers(&description)?;
        Ok(Self {
            description,
            servers,
            slow_fsync_ms: args.slow_fsync,
        })
    }

    /// Returns the request for a lab of this many voters, as the side with the index `side`.
    pub(super) fn request(
        &self,
        name: String,
        nodes: u8,
        side: usize,
    ) -> Result<UpRequest, LabError> {
        let description = LabDescription {
            nodes,
            ..self.description.clone()
        };
        let mut request = up_request(name, description, &self.servers)?;
        request.timeout_ms = STARTUP_TIMEOUT_MS;
        request.lease = true;
        request.is_measured = true;

        if let DataLocation::Dir(dir) = &mut request.data
            && side > 0
        {
            dir.push("against");
        }
        Ok(request)
    }
}

/// Validates the labs before any is started, and prints their warnings.
pub(super) fn validate(
    context: &Context,
    args: &BenchArgs,
    origins: &[ServerSource],
) -> Result<(), LabError> {
    let labs = Vec::from_iter(origins.iter().enumerate().filter_map(
        |(side, origin)| match origin {
            ServerSource::Program(lab) => Some((side, lab)),
            ServerSource::External(_) => None,
        },
    ));

    let disk_flag = args.slow_fsync.map(|_| "--slow-fsync");
    for flag in args
        .lab
        .flags(&["--nodes", "--data"])
        .into_iter()
        .chain(disk_flag)
    {
        let reason = match flag {
            _ if labs.is_empty() => "it starts no lab",
            "--slow-fsync" if labs.len() < origins.len() => "one side is not in a lab",
            "--slow-fsync" if args.mode == BenchMode::Start => {
                "the disks are slowed after the start"
            }
            _ if args.floor && matches!(flag, "--net" | "--profile") => "--floor has no links",
            "--relay" => "its clients connect directly to the servers",
            "--observers" => "its results are per voting server",
            "--publish" if labs.len() > 1 => "only one of its two labs can have the port",
            "--version-of" if labs[0].0 > 0 => "the nodes of --against all run one server",
            _ => continue,
        };
        let cause = format!("{flag} does not apply to this benchmark, because {reason}");
        return Err(LabError::usage(cause).hint(format!("remove {flag}")));
    }

    let nodes = match (args.mode, args.lab.nodes) {
        (BenchMode::Start, None) => DEFAULT_SIZES[0],
        _ => args.ensemble_size(),
    };
    let mut warnings = BTreeSet::new();
    for (side, lab) in labs {
        warnings.extend(lab.request(String::new(), nodes, side)?.validate()?);
    }
    for warning in warnings {
        context.out.warn(&warning);
    }
    Ok(())
}
