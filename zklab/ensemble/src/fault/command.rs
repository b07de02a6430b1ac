//! The list of all fault commands. Command lines and the steps of scenarios are both parsed to it.

use clap::Subcommand;
use zklab_base::error::LabError;

use super::client::ClientFaultCommand;
use super::clock::ClockArgs;
use super::disk::DiskArgs;
use super::heal::HealArgs;
use super::link_settings::{
    LinkCommand, LinkResetRequest, LinkSetArgs, LinkShowRequest, ThrottleArgs,
};
use super::members::{AddArgs, RemoveRequest};
use super::message::MessageFaultArgs;
use super::owner::FindOwner;
use super::partition::PartitionArgs;
use super::process::{
    KillArgs, NodesArgs, PauseArgs, RestartArgs, ResumeRequest, StartRequest, StopArgs,
};
use super::request::FaultRequest;

/// Command that injects or heals a fault, or changes the set of nodes.
#[derive(Debug, Subcommand)]
pub enum FaultCommand {
    /// Kill nodes (SIGKILL)
    Kill(KillArgs),
    /// Stop nodes gracefully (SIGTERM)
    Stop(StopArgs),
    /// Start nodes that are down
    Start(NodesArgs),
    /// Restart nodes
    Restart(RestartArgs),
    /// Pause nodes (SIGSTOP)
    Pause(PauseArgs),
    /// Resume paused nodes (SIGCONT)
    Resume(NodesArgs),
    /// Partition the network; also: zklab isolate leader
    Partition(PartitionArgs),
    /// Limit the bandwidth of links: zklab throttle leader 64kbit
    Throttle(ThrottleArgs),
    /// Add delay, packet loss or a rate limit to links; show links
    Link {
        /// The subcommand to run.
        #[command(subcommand)]
        command: LinkCommand,
    },
    /// Drop a message between servers and block its connection
    Drop(MessageFaultArgs),
    /// Delay a message between servers until the fault is healed
    Hold(MessageFaultArgs),
    /// Inject disk faults: slow or failing fsync, full disk, damage
    Disk(DiskArgs),
    /// Skew the wall clocks of nodes
    Clock(ClockArgs),
    /// Remove active faults
    Heal(HealArgs),
    /// Add a node to a running lab
    Add(AddArgs),
    /// Remove a node from a running lab
    Rm(RemoveRequest),
    /// The commands for client faults.
    #[command(flatten)]
    Client(ClientFaultCommand),
}

impl FaultCommand {
    /// Converts the command to the request that it sends.
    ///
    /// # Errors
    /// Fails if the options select no fault, or name a file or an owner that does not exist.
    pub fn into_request(self, find_owner: FindOwner<'_>) -> Result<FaultRequest, LabError> {
        Ok(match self {
            Self::Kill(args) => FaultRequest::Kill(args.into_request(find_owner)?),
            Self::Stop(args) => FaultRequest::Stop(args.into_request(find_owner)?),
            Self::Restart(args) => FaultRequest::Restart(args.into_request(find_owner)?),
            Self::Pause(args) => FaultRequest::Pause(args.into_request(find_owner)?),
            Self::Partition(args) => FaultRequest::Partition(args.into_request(find_owner)?),
            Self::Start(args) => FaultRequest::Start(StartRequest {
                nodes: args.selectors(find_owner)?,
            }),
            Self::Resume(args) => FaultRequest::Resume(ResumeRequest {
                nodes: args.selectors(find_owner)?,
            }),
            Self::Throttle(args) => {
                FaultRequest::LinkSet(LinkSetArgs::from(args).into_request(find_owner)?)
            }
            Self::Link { command } => match command {
                LinkCommand::Set(args) => FaultRequest::LinkSet(args.into_request(find_owner)?),
                LinkCommand::Show { links } => FaultRequest::LinkShow(LinkShowRequest { links }),
                LinkCommand::Reset { links } => FaultRequest::LinkReset(LinkResetRequest { links }),
            },
            Self::Drop(args) => FaultRequest::Withhold(args.into_request(false)?),
            Self::Hold(args) => FaultRequest::Withhold(args.into_request(true)?),
            Self::Disk(args) => FaultRequest::Disk(args.into_request()?),
            Self::Clock(args) => FaultRequest::Clock(args.into_request()?),
            Self::Heal(args) => FaultRequest::Heal(args.into_request()),
            Self::Add(args) => FaultRequest::Add(args.into_request()?),
            Self::Rm(request) => FaultRequest::Rm(request),
            Self::Client(command) => {
                FaultRequest::Client(command.into_request().map_err(LabError::usage)?)
            }
        })
    }
}
