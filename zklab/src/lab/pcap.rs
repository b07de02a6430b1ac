//! `zklab pcap`: captures packets to a file.

use std::fs::File;
use std::io::{self, ErrorKind, Write};
use std::path::Path;
use std::thread;

use nix::sys::signal::{SigSet, Signal};
use zklab_base::error::{ErrorContext as _, Exit, LabError};
use zklab_ensemble::cluster::select::{expand_all_numbers, reject_count_before_role};
use zklab_ensemble::supervisor::client::{Connection, InterimMessage};
use zklab_ensemble::supervisor::lab_dir::RuntimeDir;
use zklab_ensemble::supervisor::protocol::{PcapReport, PcapRequest, Request};

use super::args::pcap::PcapArgs;
use super::output::pcap;
use crate::args::value::millis;
use crate::context::{Context, hangup};

pub(crate) fn run(context: &Context, args: PcapArgs) -> Result<Exit, LabError> {
    let is_stdout = args.output == Path::new("-");
    if is_stdout && context.out.json {
        return Err(
            LabError::usage("cannot write both the packets and --json to stdout")
                .hint("write the packets to a file with -o FILE"),
        );
    }
    reject_count_before_role(&args.nodes)?;
    let mut connection = Connection::open(&RuntimeDir::open()?, &context.lab)?;

    let cannot = || "cannot install the Ctrl-C handler".to_owned();
    let mut signals = SigSet::empty();
    signals.add(Signal::SIGINT);
    signals.add(Signal::SIGTERM);
    signals.thread_block().doing(cannot)?;
    hangup::exit_when_terminal_closes()?;
    let end = connection.write_half_closer()?;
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
        nodes: expand_all_numbers(&args.nodes),
        for_ms: args.for_.map(millis),
        count: args.count,
    });
    let mut target = CaptureOutput {
        path: &args.output,
        // The file is created on the first write, so a rejected request does not overwrite it.
        writer: is_stdout.then(|| Box::new(io::stdout()) as Box<dyn Write>),
        error: None,
    };
    let report: Option<PcapReport> = connection.call(&request, |message| match message {
        InterimMessage::Bytes(bytes) => target.write_or_store_error(&bytes),
        InterimMessage::News(_) | InterimMessage::Event(_) => true,
    })?;

    if let Some(error) = target.error {
        // The reader of stdout has closed the pipe, which is not an error.
        if is_stdout && error.kind() == ErrorKind::BrokenPipe {
            return Ok(Exit::Ok);
        }
        return Err(error).doing(|| format!("cannot write {}", args.output.display()));
    }
    let Some(report) = report else {
        return Ok(Exit::Interrupted);
    };

    pcap::captured(&context.out, &report, &args.output);
    Ok(report.exit)
}

/// Destination of the capture: stdout, or a file that is created on the first write.
struct CaptureOutput<'a> {
    path: &'a Path,
    writer: Option<Box<dyn Write>>,
    error: Option<io::Error>,
}

impl CaptureOutput<'_> {
    /// Writes and flushes `bytes`. Returns false on failure and stores the error.
    fn write_or_store_error(&mut self, bytes: &[u8]) -> bool {
        self.error = self.try_write(bytes).err();
        self.error.is_none()
    }

    fn try_write(&mut self, bytes: &[u8]) -> io::Result<()> {
        let to = match &mut self.writer {
            Some(to) => to,
            None => self.writer.insert(Box::new(File::create(self.path)?)),
        };
        to.write_all(bytes)?;
        to.flush()
    }
}
