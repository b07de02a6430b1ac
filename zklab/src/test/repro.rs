//! Derives the command lines that reproduce a run from the command line of `zklab test`.

use std::ffi::OsString;

use zklab_ensemble::node::secrets::{HIDDEN, conceal_arguments};
use zklab_ensemble::supervisor::protocol::HexSeed;
use zklab_scenario::shell_join;

/// The options that choose the cases of a sweep, and whether each takes a value.
const SWEEP_OPTIONS: [(&str, bool); 12] = [
    ("--sweep", false),
    ("--fail-fast", false),
    ("--json", false),
    ("--budget", true),
    ("--jobs", true),
    ("-j", true),
    ("--faults", true),
    ("--waive", true),
    ("--only", true),
    ("--ignore", true),
    ("--depth", true),
    ("--inject", true),
];

/// Returns the command line with `--seed` set. The last `command_len` arguments are the user's
/// command.
pub(super) fn with_seed(args: Vec<OsString>, command_len: usize, seed: HexSeed) -> String {
    let (options, command) = split(args, command_len, &[("--seed", true)]);
    format!("{options} --seed {seed} {command}")
}

/// Returns the command line for one case of a sweep, before and after its `--inject` options.
pub(super) fn around_injections(args: Vec<OsString>, command_len: usize) -> (String, String) {
    split(args, command_len, &SWEEP_OPTIONS)
}

/// Returns the command line that runs the command of a sweep once, without faults.
pub(super) fn without_faults(args: Vec<OsString>, command_len: usize) -> String {
    let removed = [&SWEEP_OPTIONS[..], &[("--allow-errors", false)]].concat();
    let (options, command) = split(args, command_len, &removed);
    format!("{options} --calm {command}")
}

/// Returns zklab's own arguments without the `removed` options, and `--` with the user's program.
/// Both may be published.
fn split(
    mut args: Vec<OsString>,
    command_len: usize,
    removed: &[(&str, bool)],
) -> (String, String) {
    let command = args.split_off(args.len() - command_len);
    let mut kept = vec![OsString::from("zklab")];
    let mut rest = args.into_iter().skip(1);
    while let Some(argument) = rest.next() {
        let text = argument.to_string_lossy();
        let option = removed.iter().find(|(name, _)| {
            let is_short = name.len() == 2;
            let value = text.strip_prefix(name);
            value.is_some_and(|value| value.is_empty() || value.starts_with('=') || is_short)
        });
        match option {
            Some((name, true)) if text == *name => drop(rest.next()),
            None if text != "--" => kept.push(argument),
            _ => {}
        }
    }

    let program = shell_join(&command[..1]);
    let arguments = if command.len() > 1 {
        format!(" {HIDDEN}")
    } else {
        String::new()
    };
    (
        shell_join(&conceal_arguments(&kept)),
        format!("-- {program}{arguments}"),
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    fn args(line: &str) -> Vec<OsString> {
        line.split(' ').map(OsString::from).collect()
    }

    #[test]
    fn only_zklabs_own_options_are_replaced() {
        let line = args("/bin/zklab test --seed=1 -n 5 pytest --seed 2");
        assert_eq!(
            with_seed(line, 3, HexSeed(0xab_cdef)),
            "zklab test -n 5 --seed abcdef -- pytest …"
        );
        let line = args("zklab test --sweep -j4 --only /a --budget=1m --set a=b -- make -j 2");
        let (before, after) = around_injections(line, 3);
        assert_eq!([before, after], ["zklab test --set 'a=…'", "-- make …"]);
        let line = args("zklab test --sweep --allow-errors=75 --verify ./check -- ./app");
        assert_eq!(
            without_faults(line, 1),
            "zklab test --verify ./check --calm -- ./app"
        );
    }
}
