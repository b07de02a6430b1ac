//! `zklab pcap`: captures packets to a file.

use std::fs::File;
use std::io::{self, ErrorKind, Write};
use std::path::Path;
use std::thread;

use nix::sys::signal::{SigSet, Signal};

use super::Context;
use super::up::millis;
use crate::cli::PcapArgs;
use crate::failure::{Context as _, Exit, Failure};
use crate::report::network;
use crate::supervisor::client::{Connection, Early};
use crate::supervisor::home::Root;
use crate::supervisor::protocol::{PcapReport, PcapRequest, Request};

pub(super) fn run(context: &Context, args: PcapArgs) -> Result<Exit, Failure> {
    let is_stdout = args.output == Path::new("-");
    if is_stdout && context.out.json {
        return Err(
            Failure::usage("cannot write both the packets and --json to stdout")
                .hint("write the packets to a file with -o FILE"),
        );
    }
    let mut connection = Connection::open(&Root::open()?, &context.lab)?;
    let cannot = || "cannot install the Ctrl-C handler".to_owned();
    let mut signals = SigSet::empty();
    signals.add(Signal::SIGINT);
    signals.add(Signal::SIGTERM);
    signals.thread_block().doing(cannot)?;
    let end = connection.ender()?;
    thread::Builder::new()
        .spawn(move || {
            // If waiting fails, the capture runs until its limit or until the lab stops.
            if signals.wait().is_ok() {
                end();
            }
            // A second signal exits at once, even if the reader of a pipe is blocking the output.
            if signals.wait().is_ok() {
                std::process::exit(Exit::Interrupted.code().into());
            }
        })
        .doing(cannot)?;
    let request = Request::Pcap(PcapRequest {
        nodes: args.nodes,
        for_ms: args.for_.map(millis),
        count: args.count,
    });
    let mut target = Target {
        path: &args.output,
        // The file is created on the first write, so a rejected request does not overwrite it.
        to: is_stdout.then(|| Box::new(io::stdout()) as Box<dyn Write>),
        failed: None,
    };
    let report: Option<PcapReport> = connection.call(&request, |early| match early {
        Early::Bytes(bytes) => target.write(&bytes),
        Early::News(_) | Early::Event(_) => true,
    })?;
    if let Some(error) = target.failed {
        // The reader of stdout has closed the pipe, which is not an error.
        if is_stdout && error.kind() == ErrorKind::BrokenPipe {
            return Ok(Exit::Ok);
        }
        return Err(error).doing(|| format!("cannot write {}", args.output.display()));
    }
    let Some(report) = report else {
        return Ok(Exit::Interrupted);
    };
    network::captured(&context.out, &report, &args.output);
    Ok(report.exit)
}

/// Destination of the capture: stdout, or a file that is created on the first write.
struct Target<'a> {
    path: &'a Path,
    to: Option<Box<dyn Write>>,
    failed: Option<io::Error>,
}

impl Target<'_> {
    /// Writes and flushes `bytes`. Returns false on failure and stores the error.
    fn write(&mut self, bytes: &[u8]) -> bool {
        self.failed = self.try_to(bytes).err();
        self.failed.is_none()
    }

    fn try_to(&mut self, bytes: &[u8]) -> io::Result<()> {
        let to = match &mut self.to {
            Some(to) => to,
            None => self.to.insert(Box::new(File::create(self.path)?)),
        };
        to.write_all(bytes)?;
        to.flush()
    }
}
