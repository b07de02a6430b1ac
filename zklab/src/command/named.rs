//! The lab that a run is to hit: the one that the command line names, else one that is made for it.

use std::fs::File;
use std::io::{BufRead, BufReader};

use serde_json::Value;

use super::{Context, ask, prune};
use crate::failure::Failure;
use crate::scenario::{Case, Guest};
use crate::supervisor::protocol::{Info, Request};

/// The lab of `-L`. One that only ZKLAB_LAB names is left alone, and that is said: whoever set it with `zklab env`, to
/// speak with that lab, may not think of it any more. `others`: options that are for new labs, and whether they are given.
pub(super) fn lab(context: &Context, others: &[(&str, bool)]) -> Result<Option<Guest>, Failure> {
    let name = &context.lab;
    if !context.is_named {
        if std::env::var_os("ZKLAB_LAB").is_some_and(|lab| !lab.is_empty()) {
            context.out.aside(&format!(
                "using a new lab; to use lab {name} (from ZKLAB_LAB), add -L {name}"
            ));
        }
        return Ok(None);
    }
    if let Some((option, _)) = others.iter().find(|(_, is_given)| *is_given) {
        let cause =
            format!("{option} applies only to a new lab, but -L {name} selects a running one");
        return Err(Failure::usage(cause).hint("remove one of the two options"));
    }
    Guest::of(name).map(Some)
}

/// A case is broken off: nothing of it goes on, and a lab that is not its own is left as it was found.
pub(super) fn leave(case: &Case) {
    case.leave();
    clean(case);
}

/// Removes the znodes of the load from a lab that goes on.
pub(super) fn clean(case: &Case) {
    let root = case
        .on
        .as_ref()
        .and_then(|guest| Some((guest, root(case)?)));
    let Some((guest, root)) = root else { return };
    let addresses = ask::<Info>(&guest.name, &Request::Info).and_then(|info| info.addresses());
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build();
    // A lab without a quorum keeps them.
    if let (Ok(addresses), Ok(runtime)) = (addresses, runtime) {
        runtime.block_on(prune::below(&addresses, &root));
    }
}

/// The znode below which the load of a case worked, as its history begins.
fn root(case: &Case) -> Option<String> {
    let history = File::open(case.folder.join("history.ndjson")).ok()?;
    let mut first = String::new();
    BufReader::new(history).read_line(&mut first).ok()?;
    let header: Value = serde_json::from_str(&first).ok()?;
    let root = header["root"].as_str()?;
    // Whatever a file says, nothing but a load's own znode is removed.
    root.starts_with("/load-").then(|| root.to_owned())
}
