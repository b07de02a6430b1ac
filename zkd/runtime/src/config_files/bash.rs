//! Sources scripts in one bash process, and reads back the state that each of them leaves.

use std::fs::File;
use std::io::{self, BufRead, BufReader, Read, Seek, Write};
use std::net::Shutdown;
use std::os::fd::OwnedFd;
use std::os::unix::net::UnixStream;
use std::os::unix::process::CommandExt;
use std::process::{Child, Command};
use std::time::Duration;

use nix::sys::memfd::{MFdFlags, memfd_create};
use nix::sys::signal::SigSet;
use regex::Regex;
use zkd_config::{ConfigError, ConfigWarning, Script, ShellVariables, SourceLocation, flags_error};

use super::trust::Account;

/// Time that a script may take.
const TIMEOUT: Duration = Duration::from_secs(60);

/// A diagnostic of bash about a line of a script.
const DIAGNOSTIC: &str = r"(?m)^(?<path>/.*?): line (?<line>\d+): (?<text>.*)$";
/// A diagnostic that shows a lost assignment, as opposed to a failed command such as `ulimit`.
const LOST_ASSIGNMENT: &str = "syntax error|unexpected EOF|bad substitution|not a valid identifier|\
    invalid option|^-|^[^:]*(=|JVMFLAGS)[^:]*:";
/// A line that sources another file.
const SOURCE_COMMAND: &str = r"(^|[\s;&|])(\.|source)\s";

/// Prints the resource limits, the working directory, the umask, the exported names, each variable
/// as `name=value` and an empty field, each followed by NUL.
const PRINT_STATE: &str = r#"set +euvx; (
    set +a; IFS=$'\n'
    builtin ulimit -Sa; builtin ulimit -Ha; builtin printf '\0%s\0' "${PWD:-?}"
    builtin umask; builtin printf '\0'; builtin compgen -e
    for _zkd_name in $(builtin compgen -v); do
        [[ $_zkd_name == _ ]] || builtin printf '\0%s=%s' "$_zkd_name" "${!_zkd_name}"
    done
    builtin printf '\0\0'
)"#;

/// Bash process that reads its commands from a socket.
pub(super) struct Bash {
    pub(super) account: Account,
    /// Commands to run before the next script.
    pub(super) pending: String,
    child: Child,
    socket: BufReader<UnixStream>,
    /// A file, because a background process of a script would keep a pipe open.
    stderr: File,
    /// The fields of [`PRINT_STATE`] before the first script.
    initial_state: Vec<String>,
}

impl Bash {
    /// Starts a shell of `account` with the variables of `shell`. `arguments` start with `$0`.
    pub(super) fn start(
        arguments: &[String],
        shell: &ShellVariables,
        account: Account,
    ) -> io::Result<Self> {
        let (socket, remote) = UnixStream::pair()?;
        socket.set_read_timeout(Some(TIMEOUT))?;
        let stderr = File::from(memfd_create("zkd-script", MFdFlags::MFD_CLOEXEC)?);
        let (exported, local): (Vec<_>, Vec<_>) =
            (shell.values.iter()).partition(|(name, _)| shell.exported.contains(*name));

        let child = new_command(account)
            .arg0(&arguments[0])
            .args(["--norc", "-s", "--"])
            .args(&arguments[1..])
            .env_clear()
            .envs(exported)
            .env("LC_ALL", "C")
            .stdin(OwnedFd::from(remote.try_clone()?))
            .stdout(OwnedFd::from(remote))
            .stderr(stderr.try_clone()?)
            .spawn()?;
        let mut bash = Self {
            account,
            pending: format!("umask $(printf %o $(($(umask) | {})))\n", shell.umask),
            child,
            socket: BufReader::new(socket),
            stderr,
            initial_state: Vec::new(),
        };
        bash.initial_state = bash.run("")?;

        // Bash's own variables, such as UID, keep their values.
        for (name, value) in local {
            bash.pending += &format!("[[ -v {name} ]] || {name}={}\n", quote(value));
        }
        Ok(bash)
    }

    /// Sources `script`, and stores the resulting state in `shell`.
    pub(super) fn source(&mut self, script: &Script, shell: &mut ShellVariables) -> io::Result<()> {
        let path = quote(&script.path);
        let command = format!("[ -r {path} ] || exit\n. {path} </dev/null >/dev/null");
        let state = self.run(&command)?;

        for (index, command) in ["ulimit", "cd"].into_iter().enumerate() {
            if state[index] != self.initial_state[index] {
                shell.process_commands.insert(command);
            }
        }
        shell.umask = u32::from_str_radix(state[2].trim(), 8).map_err(io::Error::other)?;
        shell.exported = state[3].lines().map(str::to_owned).collect();
        let assignments = state[4..].iter().filter_map(|text| text.split_once('='));
        shell.values = (assignments.map(|(name, value)| (name.into(), value.into()))).collect();
        Ok(())
    }

    /// Runs `command`, and returns the fields of [`PRINT_STATE`].
    fn run(&mut self, command: &str) -> io::Result<Vec<String>> {
        let pending = std::mem::take(&mut self.pending);
        // If bash has exited, its output ends early.
        let _ = writeln!(self.socket.get_ref(), "{pending}{command}\n{PRINT_STATE}");

        let mut fields = Vec::new();
        for field in self.socket.by_ref().split(0) {
            match field {
                Ok(field) if !field.is_empty() => {
                    fields.push(String::from_utf8_lossy(&field).into())
                }
                // A build of bash without `compgen` lists no variables.
                Ok(_) if fields.len() > 4 => return Ok(fields),
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => {
                    return self.child.kill().and(Err(io::ErrorKind::TimedOut.into()));
                }
                _ => break,
            }
        }
        let uid = self.account.uid;
        let cause = format!("a script makes bash exit, or uid {uid} cannot read it");
        Err(io::Error::other(cause))
    }

    /// Turns what bash has written to stderr since the last call into an error or a warning about
    /// `script`. These quote nothing, because a diagnostic may contain a password.
    pub(super) fn take_diagnostics(
        &mut self,
        script: &Script,
    ) -> Result<Option<ConfigWarning>, ConfigError> {
        let mut place = SourceLocation::without_line(&script.path);
        let stderr = take_text(&mut self.stderr)
            .map_err(|error| flags_error(place.clone(), &error.to_string()))?;
        if stderr.is_empty() {
            return Ok(None);
        }

        let [diagnostic, lost_assignment, source_command] =
            [DIAGNOSTIC, LOST_ASSIGNMENT, SOURCE_COMMAND]
                .map(|pattern| Regex::new(pattern).expect("the patterns are valid"));
        for found in diagnostic.captures_iter(&stderr) {
            let number: usize = found["line"].parse().unwrap_or_default();
            let line = script.text.lines().nth(number.wrapping_sub(1));
            place.name = found["path"].to_owned();
            place.line = Some(number);

            if place.name == script.path && line.is_some_and(|line| source_command.is_match(line)) {
                let reason = "bash failed to source a file on this line";
                return Err(flags_error(place, reason));
            }
            if lost_assignment.is_match(&found["text"]) {
                let reason = "bash rejects this line; check its quotes and spaces";
                return Err(flags_error(place, reason));
            }
        }

        let what = "a command of a script wrote to stderr; source it in bash to see the message";
        let what = what.to_owned();
        Ok(Some(ConfigWarning { place, what }))
    }
}

impl Drop for Bash {
    fn drop(&mut self) {
        // At the end of its input, bash runs the scripts' exit traps.
        let _ = self.socket.get_ref().shutdown(Shutdown::Write);
        let _ = self.child.wait();
    }
}

/// Quotes `text` as one word of the shell.
pub(super) fn quote(text: &str) -> String {
    format!("'{}'", text.replace('\'', r"'\''"))
}

/// Returns the text of `file`, and empties the file.
fn take_text(file: &mut File) -> io::Result<String> {
    let mut bytes = Vec::new();
    file.rewind().and_then(|()| file.read_to_end(&mut bytes))?;
    file.rewind().and_then(|()| file.set_len(0))?;
    Ok(String::from_utf8_lossy(&bytes).into())
}

/// Returns a command that runs bash as `account`, with no signal blocked. Another user's bash lacks
/// root's other groups, open files and terminal, into which a process could type commands.
#[expect(
    unsafe_code,
    reason = "`Command` cannot set a session or a signal mask"
)]
fn new_command(account: Account) -> Command {
    let open = std::fs::read_dir("/proc/self/fd").into_iter().flatten();
    let open = open.filter_map(|entry| entry.ok()?.file_name().to_str()?.parse().ok());
    let inherited: Vec<i32> = open.filter(|fd| *fd > 2).collect();

    let mut command = Command::new("bash");
    let is_other_user = account != Account::current();
    if is_other_user {
        command.uid(account.uid).gid(account.gid);
    }
    // SAFETY: the closure allocates nothing, and all its calls are async-signal-safe.
    unsafe {
        command.pre_exec(move || {
            if is_other_user {
                for fd in &inherited {
                    nix::libc::fcntl(*fd, nix::libc::F_SETFD, nix::libc::FD_CLOEXEC);
                }
                nix::unistd::setsid()?;
            }
            Ok(SigSet::empty().thread_set_mask()?)
        });
    }
    command
}
