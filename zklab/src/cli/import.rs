//! Reports what a command takes from the `zoo.cfg` that its `--from` names.

use zklab_base::error::{Exit, LabError};

use super::Command;
use crate::context::Context;

/// Prints what the lab keeps and replaces, and runs the command. An error about an imported setting
/// gets that setting's line.
pub(super) fn with_imported_config(
    context: &mut Context,
    command: Command,
    run: impl FnOnce(&mut Context, Command) -> Result<Exit, LabError>,
) -> Result<Exit, LabError> {
    let lab = match &command {
        Command::Up(args) => &args.lab,
        Command::Run(args) => &args.lab,
        Command::Replay(args) => &args.lab,
        Command::Shrink(args) => &args.lab,
        Command::Test(args) => &args.lab,
        Command::Chaos(args) => &args.lab,
        Command::Bench(args) => &args.lab,
        _ => return run(context, command),
    };
    let Some(config) = lab.imported_config()?.cloned() else {
        return run(context, command);
    };

    for (index, note) in config
        .notes
        .iter()
        .enumerate()
        .filter(|_| !context.out.quiet)
    {
        let indent = if index == 0 { "" } else { "  " };
        let line = context.out.wrap(&format!("{indent}{note}"), 4);
        context.out.stderr_line(&line);
    }
    run(context, command).map_err(|error| config.explain(error))
}
