//! Sources scripts in bash, and reads back the state that they leave.

use std::fs::File;
use std::io::{self, Read, Seek};
use std::os::unix::process::CommandExt;
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use nix::sys::memfd::{MFdFlags, memfd_create};
use regex::Regex;

use super::trust::Account;
use crate::config::{
    ConfigError, ConfigWarning, Script, ShellVariables, SourceLocation, flags_error,
};

/// Time that the scripts may take.
const TIMEOUT: Duration = Duration::from_secs(60);
const POLL_INTERVAL: Duration = Duration::from_millis(2);

/// A diagnostic of bash about a line of a script.
const DIAGNOSTIC: &str = r"(?m)^(?<path>/.*?): line (?<line>\d+): (?<text>.*)$";
/// A diagnostic that shows a lost assignment, as opposed to a failed command such as `ulimit`.
const LOST_ASSIGNMENT: &str = "syntax error|unexpected EOF|bad substitution|not a valid identifier|\
    invalid option|^-|^[^:]*(=|JVMFLAGS)[^:]*:";
/// A line that sources another file.
const SOURCE_COMMAND: &str = r"(^|[\s;&|])(\.|source)\s";

/// Prints the resource limits and the working directory, each followed by NUL.
const PRINT_PROCESS_STATE: &str =
    r#"{ builtin ulimit -Sa; builtin ulimit -Ha; builtin printf '\0%s\0' "$PWD"; } >&9"#;
/// Prints the umask, the exported names and then each variable as `name=value`, separated by NUL.
const PRINT_VARIABLES: &str = r#"set +a; IFS=$'\n'
{
    builtin umask; builtin printf '\0'; builtin compgen -e
    for _zkd_name in $(builtin compgen -v); do
        builtin printf '\0%s=%s' "$_zkd_name" "${!_zkd_name}"
    done
} >&9"#;

/// Reason why bash has produced no variables.
pub(super) enum BashError {
    /// Bash is missing, or a script has ended it. Holds a clause with the cause.
    Incomplete(String),
    /// A script has a mistake that loses flags.
    Invalid(ConfigError),
}

/// Sources `scripts` in a shell of `account` that starts with `environment`, and returns its
/// state afterwards.
pub(super) fn source(
    scripts: &[Script],
    environment: &ShellVariables,
    account: Account,
) -> Result<(ShellVariables, Vec<ConfigWarning>), BashError> {
    // The results go to descriptor 9, so that the scripts' own output does not mix with them.
    let mut program = format!("exec 9>&1 >/dev/null\n{PRINT_PROCESS_STATE}\n");
    for script in scripts {
        program += &match script.path.as_str() {
            "" => format!("{}\n", script.text),
            path => format!("[ -r {0} ] || exit\n. {0} 9>&-\nset +eux\n", quote(path)),
        };
    }
    program += &format!("{PRINT_PROCESS_STATE}\n{PRINT_VARIABLES}");

    let (output, diagnostics) = run(&program, environment, account)
        .map_err(|error| BashError::Incomplete(format!("bash failed: {error}")))?;
    let warnings = classify_diagnostics(&diagnostics, scripts).map_err(BashError::Invalid)?;

    let Some(shell) = parse_state(&output) else {
        let uid = account.uid;
        let cause = format!("a script makes bash exit, or uid {uid} cannot read it");
        return Err(BashError::Incomplete(cause));
    };
    Ok((shell, warnings))
}

/// Parses the output of the shell. Returns `None` if it is incomplete.
fn parse_state(output: &str) -> Option<ShellVariables> {
    let fields = Vec::from_iter(output.split('\0'));
    let [
        old_limits,
        old_dir,
        limits,
        dir,
        umask,
        exported,
        ref assignments @ ..,
    ] = fields[..]
    else {
        return None;
    };
    // A build of bash without `compgen` lists no variables.
    assignments.first()?;

    let mut shell = ShellVariables {
        exported: exported.lines().map(str::to_owned).collect(),
        umask: u32::from_str_radix(umask.trim(), 8).ok()?,
        ..ShellVariables::default()
    };
    for (name, value) in assignments.iter().filter_map(|text| text.split_once('=')) {
        shell.values.insert(name.to_owned(), value.to_owned());
    }

    if limits != old_limits {
        shell.process_commands.insert("ulimit");
    }
    if dir != old_dir {
        shell.process_commands.insert("cd");
    }
    Some(shell)
}

/// Quotes `text` as one word of the shell.
pub(super) fn quote(text: &str) -> String {
    format!("'{}'", text.replace('\'', r"'\''"))
}

/// Returns the standard output and the standard error of `program`. Both go to files, because a
/// background process of a script would keep a pipe open.
fn run(
    program: &str,
    environment: &ShellVariables,
    account: Account,
) -> io::Result<(String, String)> {
    let create = || memfd_create("zkd-script", MFdFlags::MFD_CLOEXEC).map(File::from);
    let stdout = create()?;
    let stderr = create()?;
    let mut command = Command::new("bash");
    if account != Account::current() {
        drop_privileges(&mut command, account);
    }
    let mut child = command
        .args(["--norc", "-c", program, "zkServer.sh", "start"])
        .env_clear()
        .envs(&environment.values)
        .env("LC_ALL", "C")
        .stdin(Stdio::null())
        .stdout(stdout.try_clone()?)
        .stderr(stderr.try_clone()?)
        .spawn()?;

    let start = Instant::now();
    // Waiting fails if this process ignores SIGCHLD, and then only after the child has exited.
    while matches!(child.try_wait(), Ok(None)) {
        if start.elapsed() > TIMEOUT {
            child.kill()?;
            child.wait()?;
            return Err(io::ErrorKind::TimedOut.into());
        }
        std::thread::sleep(POLL_INTERVAL);
    }

    let read = |mut file: File| {
        let mut bytes = Vec::new();
        file.rewind().and_then(|()| file.read_to_end(&mut bytes))?;
        io::Result::Ok(String::from_utf8_lossy(&bytes).into_owned())
    };
    Ok((read(stdout)?, read(stderr)?))
}

/// Makes `command` run as `account`, without root's other groups, open files and terminal. A
/// process could type commands into its controlling terminal.
#[expect(unsafe_code, reason = "`Command` has no safe way to start a session")]
fn drop_privileges(command: &mut Command, account: Account) {
    let open = std::fs::read_dir("/proc/self/fd")
        .into_iter()
        .flatten()
        .flatten();
    let open = open.filter_map(|entry| entry.file_name().to_str()?.parse().ok());
    let inherited: Vec<i32> = open.filter(|fd| *fd > 2).collect();
    command.uid(account.uid).gid(account.gid);
    // SAFETY: the closure allocates nothing, and both calls are async-signal-safe.
    unsafe {
        command.pre_exec(move || {
            for fd in &inherited {
                nix::libc::fcntl(*fd, nix::libc::F_SETFD, nix::libc::FD_CLOEXEC);
            }
            Ok(nix::unistd::setsid().map(drop)?)
        });
    }
}

/// Turns bash's diagnostics into an error or warnings. These quote nothing, because a diagnostic
/// may contain a password.
fn classify_diagnostics(
    stderr: &str,
    scripts: &[Script],
) -> Result<Vec<ConfigWarning>, ConfigError> {
    let Some(last) = scripts
        .iter()
        .rfind(|script| !script.path.is_empty() && !stderr.is_empty())
    else {
        return Ok(Vec::new());
    };

    let [diagnostic, lost_assignment, source_command] =
        [DIAGNOSTIC, LOST_ASSIGNMENT, SOURCE_COMMAND]
            .map(|pattern| Regex::new(pattern).expect("the patterns are valid"));
    let mut place = SourceLocation::without_line(&last.path);
    for found in diagnostic.captures_iter(stderr) {
        let number: usize = found["line"].parse().unwrap_or_default();
        let script = scripts.iter().find(|script| script.path == found["path"]);
        let line = script.and_then(|script| script.text.lines().nth(number.checked_sub(1)?));
        place.name = found["path"].to_owned();
        place.line = Some(number);

        if line.is_some_and(|line| source_command.is_match(line)) {
            return Err(flags_error(
                place,
                "bash failed to source a file on this line",
            ));
        }
        if lost_assignment.is_match(&found["text"]) {
            return Err(flags_error(
                place,
                "bash rejects this line; check its quotes and spaces",
            ));
        }
    }

    let what =
        "a command of a script wrote to stderr; source it in bash to see the message".to_owned();
    Ok(vec![ConfigWarning { place, what }])
}
