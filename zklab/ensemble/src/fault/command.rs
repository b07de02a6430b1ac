//! The list of all fault commands. Command lines and the steps of scenarios are both parsed to it.

use clap::Subcommand;
use zklab_base::error::LabError;

use super::client::ClientFaultCommand;
use super::clock::ClockArgs;
use super::disk::DiskArgs;
use super::heal::HealRequest;
use super::link_settings::{LinkCommand, LinkSetArgs, ThrottleArgs};
use super::members::{AddArgs, RemoveRequest};
use super::message::MessageFaultArgs;
use super::owner::{FindOwner, WithOwner};
use super::partition::PartitionArgs;
use super::process::{
    KillArgs, PauseRequest, RestartArgs, ResumeRequest, StartRequest, StopRequest,
};
use super::request::FaultRequest;

/// Command that injects or heals a fault, or changes the set of nodes.
#[derive(Debug, Subcommand)]
pub enum FaultCommand {
    /// Kill nodes (SIGKILL)
    Kill(WithOwner<KillArgs>),
    /// Stop nodes gracefully (SIGTERM)
    Stop(WithOwner<StopRequest>),
    /// Start nodes that are down
    Start(WithOwner<StartRequest>),
    /// Restart nodes
    Restart(WithOwner<RestartArgs>),
    /// Pause nodes (SIGSTOP)
    Pause(WithOwner<PauseRequest>),
    /// Resume paused nodes (SIGCONT)
    Resume(WithOwner<ResumeRequest>),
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
    Heal(HealRequest),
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
            Self::Kill(args) => {
                let args = args.resolve(find_owner, |args| &mut args.nodes)?;
                FaultRequest::Kill(args.into_request()?)
            }
            Self::Restart(args) => {
                let args = args.resolve(find_owner, |args| &mut args.nodes)?;
                FaultRequest::Restart(args.into_request()?)
            }
            Self::Stop(args) => {
                FaultRequest::Stop(args.resolve(find_owner, |request| &mut request.nodes)?)
            }
            Self::Start(args) => {
                FaultRequest::Start(args.resolve(find_owner, |request| &mut request.nodes)?)
            }
            Self::Pause(args) => {
                FaultRequest::Pause(args.resolve(find_owner, |request| &mut request.nodes)?)
            }
            Self::Resume(args) => {
                FaultRequest::Resume(args.resolve(find_owner, |request| &mut request.nodes)?)
            }
            Self::Partition(args) => FaultRequest::Partition(args.into_request(find_owner)?),
            Self::Throttle(args) => {
                FaultRequest::LinkSet(LinkSetArgs::from(args).into_request(find_owner)?)
            }
            Self::Link { command } => match command {
                LinkCommand::Set(args) => FaultRequest::LinkSet(args.into_request(find_owner)?),
                LinkCommand::Show(request) => FaultRequest::LinkShow(request),
                LinkCommand::Reset(request) => FaultRequest::LinkReset(request),
            },
            Self::Drop(args) => FaultRequest::Withhold(args.into_request(false)?),
            Self::Hold(args) => FaultRequest::Withhold(args.into_request(true)?),
            Self::Disk(args) => FaultRequest::Disk(args.into_request()?),
            Self::Clock(args) => FaultRequest::Clock(args.into_request()?),
            Self::Heal(mut request) => {
                request.what.take_if(|what| what == "all");
                FaultRequest::Heal(request)
            }
            Self::Add(args) => FaultRequest::Add(args.into_request()?),
            Self::Rm(request) => FaultRequest::Rm(request),
            Self::Client(command) => {
                FaultRequest::Client(command.into_request().map_err(LabError::usage)?)
            }
        })
    }
}
