//! The summary of an election: why the winner won, and the servers' transaction logs before and
//! after it. The bars show which parts the logs share, and are not to scale.

use zkd_proto::event::SyncMode;
use zklab_base::event::election::{CatchUp, ElectionRecord};

use crate::output::markup::Markup;
use crate::output::page::Table;
use crate::output::text::capitalize;

/// Width of the leader's log, and the range of the width of a part that differs, in percent.
const LEADER_WIDTH: f64 = 70.0;
const PART_WIDTHS: (f64, f64) = (16.0, 30.0);

/// Explains the terms and the bars.
pub(super) const LEGEND: &str = "Expand an election to play it. \
    Each leader has its own epoch, and each transaction a zxid. The \
    newest epoch wins, then the newest zxid, then the highest id. In the logs, which are not to \
    scale, blue is shared with the leader, green was received, and red was discarded. Correct \
    servers discard only transactions that no client was told had succeeded.";

/// A part of a log: its CSS class, width and label.
type LogPart = (&'static str, f64, String);

pub(super) fn write(page: &mut Markup, record: &ElectionRecord) {
    let start = format!("{}.", capitalize(&record.describe_start()));
    page.element("p", &[("class", &"reason")], start);
    page.element("p", &[("class", &"why")], format!("{}.", record.explain()));
    let course = format!("{}.", capitalize(&record.describe_course()));
    page.element("p", &[("class", &"reason")], course);

    let counts = record
        .catch_ups
        .iter()
        .flat_map(|catch_up| [catch_up.received, catch_up.discarded]);
    let largest = counts.flatten().max().unwrap_or(0).max(1);

    let titles = [
        "server",
        "in the election",
        "log before",
        "log after",
        "afterwards",
    ];
    let mut table = Table::begin(page, "cards logs", titles);
    for (id, values) in record.servers() {
        let whole = || vec![("shared", LEADER_WIDTH, String::new())];
        let (logs, afterwards) = match record.catch_up_of(id) {
            _ if id == record.leader => {
                ([whole(), whole()], format!("leads epoch {}", record.epoch))
            }
            Some(catch_up) => (log_parts(record, catch_up, largest), catch_up.describe()),
            None if record.absent.iter().any(|(absent, _)| *absent == id) => Default::default(),
            None => (
                Default::default(),
                "synchronization not observed".to_owned(),
            ),
        };

        table.row("").cell("mark", id).cell("values", values);
        for parts in logs {
            table.markup_cell("log", |page| {
                for (class, width, label) in &parts {
                    let style = format!("width: {width:.0}%");
                    page.element("span", &[("class", class), ("style", &style)], label);
                }
            });
        }
        table.cell("", afterwards);
    }
    table.end();
}

/// Returns the parts of a learner's log before and after its synchronization.
fn log_parts(record: &ElectionRecord, catch_up: &CatchUp, largest: u64) -> [Vec<LogPart>; 2] {
    let part = |class, sign: char, count: Option<u64>| {
        let share = count.unwrap_or(0) as f64 / largest as f64;
        let width = PART_WIDTHS.0 + (PART_WIDTHS.1 - PART_WIDTHS.0) * share;
        let label = count.map_or_else(|| "?".to_owned(), |count| format!("{sign}{count}"));
        (count != Some(0)).then_some((class, width, label))
    };

    let discarded = part("discarded", '−', catch_up.discarded);
    if catch_up.mode == SyncMode::Snap {
        let old = (
            "replaced",
            LEADER_WIDTH - PART_WIDTHS.0,
            "replaced".to_owned(),
        );
        let new = ("received", LEADER_WIDTH, "snapshot".to_owned());
        return [[old].into_iter().chain(discarded).collect(), vec![new]];
    }

    let received = part("received", '+', catch_up.received);
    // A learner that joins late also receives transactions from after the election.
    let elected_zxid = record.candidates.first().and_then(|winner| winner.zxid);
    let kept_zxid = catch_up.from_zxid.min(catch_up.to_zxid);
    let lacking = received
        .as_ref()
        .filter(|_| elected_zxid.is_none_or(|zxid| kept_zxid < zxid));
    let lacking = lacking.map_or(0.0, |(_, width, _)| *width);
    let shared = ("shared", LEADER_WIDTH - lacking, String::new());
    [discarded, received].map(|end| [shared.clone()].into_iter().chain(end).collect())
}
