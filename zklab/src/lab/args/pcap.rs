//! Arguments of `pcap`.

use std::path::PathBuf;
use std::time::Duration;

use clap::Args;

use crate::args::value::duration;

/// Arguments of `zklab pcap`.
#[derive(Debug, Args)]
#[command(
    after_help = "The capture has one interface per directed link (n1>n2). Each packet has \
    the contents and the time of its delivery. A packet that a fault dropped or delayed has a \
    comment. On links without faults, a packet can be up to 64 KiB. Capturing never slows the \
    lab down: if the file cannot be written fast enough, packets are skipped, and their number \
    is reported at the end and in the file. Ctrl-C stops the capture and leaves a valid file.\n\n\
    Examples:\
    \n  zklab pcap -o lab.pcapng --for 10s\
    \n  zklab pcap leader -o leader.pcapng --count 1000\
    \n  zklab pcap n1 -o - | tcpdump -n -r -"
)]
pub struct PcapArgs {
    /// Capture only packets from and to these nodes: n1 n2 …, or roles such as leader
    #[arg(value_name = "NODE")]
    pub nodes: Vec<String>,
    /// Output file, or `-` for stdout
    #[arg(short, long, value_name = "FILE")]
    pub output: PathBuf,
    /// Stop after this time
    #[arg(long = "for", value_parser = duration, value_name = "DURATION")]
    pub for_: Option<Duration>,
    /// Stop after this many packets
    #[arg(long, value_name = "N")]
    #[arg(value_parser = clap::value_parser!(u64).range(1..))]
    pub count: Option<u64>,
}
