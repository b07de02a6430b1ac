//! `zkd top`: shows the busiest clients, sessions and paths of a server or an ensemble.
//!
//! `collect` queries the servers, `render` formats the result, and `live` repeats both in a
//! terminal.

mod collect;
mod live;
mod render;

use std::io::{self, IsTerminal};
use std::time::Duration;

use clap::Args;
use clap::builder::{PossibleValuesParser, TypedValueParser};
use zkd::error::ExitStatus;
use zkd_state::metrics::activity::SortKey;

use self::collect::Collector;
use super::admin_client::{AdminArgs, AdminClient, Endpoint};
use super::status::parse_duration;
use super::{CommandError, print};

/// Default number of rows per table, unless the terminal's height decides.
const ROWS_DEFAULT: usize = 10;

const AFTER_HELP: &str = "\
On the server's host, run the command as root or as the server's user; it needs no configuration.
Servers on other hosts need admin.enableServer=true. Rates cover the last 2 to 4 s.

Keys of the live view: r requests, w writes, b bytes, a watches, e events, c connects, l latency,
q quit.

Exit codes:
  0  every server responded, or the live view was closed
  1  a server rejected the command, or only some servers responded
  2  invalid arguments or configuration
  4  no server responded

Examples:
  zkd top                               the server of ./zoo.cfg, or else 127.0.0.1:2181
  zkd top /conf/zoo.cfg --ensemble      all members together
  zkd top http://zk1:8080 --sort bytes --once
  zkd top --json | jq '.sessions.rows[0]'";

/// Arguments of `top`.
#[derive(Debug, Args)]
#[command(after_help = AFTER_HELP, mut_arg("jaas", |arg| arg.hide(true)))]
pub(crate) struct TopArgs {
    /// The client address or zoo.cfg of a server on this host, or the URL of an admin server. The
    /// load of several members is summed. The default is that of `zkd status`.
    #[arg(value_name = "ADDRESS|FILE|URL")]
    servers: Vec<String>,

    /// Also query all other members of the server's ensemble.
    #[arg(short, long)]
    ensemble: bool,

    /// The measure by which rows are chosen and ordered.
    #[arg(short, long, value_name = "MEASURE", default_value = "requests", value_parser = sort_parser())]
    sort: SortKey,

    /// Rows per table. Default: 10, or as many as fit in the live view.
    #[arg(short = 'n', long, value_name = "ROWS", value_parser = clap::value_parser!(u16).range(1..=1000))]
    limit: Option<u16>,

    /// Print one report and exit. This is the default without a terminal.
    #[arg(long)]
    once: bool,

    /// Print one report as a JSON object and exit.
    #[arg(long)]
    json: bool,

    /// Time between updates of the live view.
    #[arg(long, value_name = "TIME", default_value = "1s", value_parser = parse_duration)]
    interval: Duration,

    #[command(flatten)]
    admin: AdminArgs,
}

fn sort_parser() -> impl TypedValueParser<Value = SortKey> {
    let names = PossibleValuesParser::new(SortKey::NAMES.map(|(_, name)| name));
    names.map(|name| SortKey::from_name(&name).unwrap_or_default())
}

pub(crate) fn run(args: &TopArgs) -> ExitStatus {
    top(args).unwrap_or_else(|error| error.report())
}

fn top(args: &TopArgs) -> Result<ExitStatus, CommandError> {
    let named = args.servers.iter().map(|arg| Endpoint::find(Some(arg)));
    let mut endpoints = named.collect::<Result<Vec<_>, _>>()?;
    if endpoints.is_empty() {
        endpoints.push(Endpoint::find(None)?);
    }

    let is_live = !args.once
        && !args.json
        && io::stdin().is_terminal()
        && io::stdout().is_terminal()
        && std::env::var_os("TERM").is_none_or(|term| term != "dumb");
    let default_limit = if is_live {
        live::ROWS_MAX
    } else {
        ROWS_DEFAULT
    };
    let limit = args.limit.map_or(default_limit, usize::from);

    let mut collector = Collector::new(
        AdminClient::new(&args.admin)?,
        endpoints,
        args.ensemble,
        limit,
    );
    let view = collector.collect(args.sort);
    let status = view.exit_status();
    if args.json {
        return Ok(print(&format!("{}\n", view.json()), status));
    }

    let problems = CommandError::new(status, view.problems().join("\n"));
    if !view.has_data() {
        return Err(problems);
    }
    if is_live {
        return live::run(collector, view, args.interval);
    }

    let width = terminal_size::terminal_size_of(io::stdout()).map(|(width, _)| width.0.into());
    let lines = render::lines(&view, width.unwrap_or(usize::MAX), None);
    let text: String = lines
        .iter()
        .map(|line| format!("{}\n", line.text))
        .collect();
    let status = print(&text, status);
    problems.report();
    Ok(status)
}
