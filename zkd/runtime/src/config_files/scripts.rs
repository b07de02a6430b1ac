//! Evaluates `environment`, `zookeeper-env.sh` and `java.env`, in which operators keep JVM flags.
//!
//! Invariants: the scripts run once for a start, because `zkServer.sh` passes the result on. Bash
//! runs them only as a user who can trust all of them (`trust`). Otherwise they may contain only
//! plain assignments. Counterpart: `zkEnv.sh`.

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};

use zkd_config::{
    ConfigError, ConfigWarning, DEBIAN_FLAGS_VARIABLE, EnvLookup, FLAG_VARIABLES, LaunchInput,
    Script, ServerLaunch, ShellVariables, SourceLocation, flags_error,
};

use super::bash::{Bash, quote};
use super::running_server::{is_same_file, process_umask};
use super::trust::account_for;

/// Variable in which `zkServer.sh` passes the launch, or the error, to zkd's commands as JSON.
pub(super) const RESULT_VARIABLE: &str = "ZKD_SCRIPT_RESULT";

/// The arguments of the scripts, starting with `$0`, if zkServer.sh is not in use.
pub(super) const START: [&str; 2] = ["zkServer.sh", "start"];
const SCRIPT_NAMES: [&str; 3] = ["environment", "zookeeper-env.sh", "java.env"];

/// Returns the launch of a server with the configuration `file`. The scripts beside that file
/// apply, unless `ZOOCFGDIR` names another directory.
pub(super) fn load_server_launch(
    file: Option<&Path>,
    variables: EnvLookup<'_>,
) -> Result<ServerLaunch, ConfigError> {
    let file = file.map(absolute).unwrap_or_default();
    let beside = file.parent().unwrap_or(&file);
    let mut launch = match variables(RESULT_VARIABLE).map(|text| serde_json::from_str(&text)) {
        Some(Ok(result)) => result,
        _ => Evaluation::run(beside, Some(&file), &START.map(String::from), variables)?.launch(),
    }?;
    launch.add_defaults(&variables("ZKD_DEFAULT_JVMFLAGS").unwrap_or_default());

    for name in SCRIPT_NAMES {
        let is_known = launch.scripts.iter().any(|path| path.ends_with(name));
        if let Some(path) = existing_path(beside, name).filter(|_| !is_known) {
            let reason = format!(
                "it has no {name}, so it is unclear whether {path} applies; move that file or unset ZOOCFGDIR"
            );
            let place = SourceLocation::without_line("ZOOCFGDIR");
            return Err(flags_error(place, &reason));
        }
    }
    Ok(launch)
}

/// Returns shell commands that set the umask and the variables `names` as the operator's scripts
/// do. The scripts are those in `ZOOCFGDIR`, or else in `default_dir`, and get `arguments`,
/// which start with the name of the calling script.
///
/// # Errors
/// If a name is invalid or a script cannot be evaluated.
pub fn evaluate_scripts(
    names: &[&str],
    default_dir: &Path,
    arguments: &[String],
    variables: EnvLookup<'_>,
) -> Result<String, ConfigError> {
    // In an image, JVMFLAGS may be in a file. Loading the configuration reports an unreadable one.
    let mut container = super::ContainerVariables::new(variables, None);
    if variables("ZOO_CONF_DIR").is_some() {
        let _ = container.read_files();
    }
    let variables = |name: &str| container.get_for_scripts(name);
    let evaluation = Evaluation::run(default_dir, None, arguments, &variables)?;
    let launch = evaluation.launch();
    let json = serde_json::to_string(&launch).expect("the launch has only text");

    let umask = launch.ok().and_then(|launch| launch.process.umask);
    let mut text = umask.map_or(String::new(), |mask| format!("umask {mask:o}\n"));
    for &name in names {
        let fail = |what: &str| Err(ConfigError::without_line_number(name, what.to_owned()));
        let unknown = "depends on a command, and zkd cannot run the scripts with bash";
        match evaluation.shell.get(name) {
            _ if identifiers(name).ne([name]) => return fail("invalid variable name"),
            _ if name == RESULT_VARIABLE => text += &format!("{name}={}\n", quote(&json)),
            // A value that depends on a command which was not run contains NUL.
            value if !value.contains('\0') => text += &format!("{name}={}\n", quote(value)),
            _ if name.starts_with("ZOOCFG") => return fail(unknown),
            _ if name.ends_with("JVMFLAGS") => {}
            _ => text += &format!("echo 'warning: ignoring {name}, which {unknown}' >&2\n"),
        }
    }
    Ok(text)
}

/// One run of the operator's scripts: in bash while that is safe and works, and else without it.
#[derive(Default)]
struct Evaluation {
    /// The arguments of the scripts, starting with `$0`.
    arguments: Vec<String>,
    before: ShellVariables,
    shell: ShellVariables,
    /// The scripts that have run.
    scripts: Vec<Script>,
    /// The scripts that have run or may run, which decide the account of bash.
    candidates: Vec<Script>,
    /// The paths of the scripts that were skipped with a warning.
    unread: Vec<String>,
    warnings: Vec<ConfigWarning>,
    bash: Option<Bash>,
    /// A clause that states why bash is not used.
    obstacle: Option<String>,
}

impl Evaluation {
    /// Runs the scripts in `ZOOCFGDIR`, or else in `default_dir`, with the assignments that Apache's
    /// scripts make between them. `file` is the configuration, unless the scripts select it.
    fn run(
        default_dir: &Path,
        file: Option<&Path>,
        arguments: &[String],
        variables: EnvLookup<'_>,
    ) -> Result<Self, ConfigError> {
        let chosen_dir = variables("ZOOCFGDIR").filter(|dir| !dir.is_empty());
        let directory = absolute(chosen_dir.as_ref().map_or(default_dir, Path::new));
        let dir = directory.display().to_string();
        let bin = Some(format!("{dir}/../bin")).filter(|bin| Path::new(bin).is_dir());
        let bin = variables("ZOOBINDIR").or(bin).unwrap_or(dir.clone());

        let mut run = Self::default();
        for name in SCRIPT_NAMES {
            run.candidates.extend(read_script(&directory, name)?);
        }
        run.before = inherited_variables(&run.candidates, variables);
        run.shell = run.before.clone();
        run.arguments = arguments.to_vec();
        run.arguments[0].insert_str(0, &format!("{bin}/"));
        run.assign("ZOOBIN", &bin);
        run.assign("ZOOBINDIR", &bin);
        run.assign("ZOOKEEPER_PREFIX", &format!("{bin}/.."));
        run.assign("ZOOCFGDIR", &dir);

        // Debian has this file in place of zkEnv.sh. An archive or a second server may have a copy,
        // which must not redirect its commands to the system's server.
        if run.source(&directory, "environment")? {
            let flags = run.shell.get("JAVA_OPTS").to_owned();
            run.assign(DEBIAN_FLAGS_VARIABLE, &flags);
            if chosen_dir.is_some() || file.is_some() {
                run.return_to(&directory);
            }
        }
        run.source(&directory, "zookeeper-env.sh")?;
        run.select_config();
        let last_dir = PathBuf::from(run.shell.get("ZOOCFGDIR"));
        run.source(&last_dir, "java.env")?;
        run.warn_about_unread_scripts(&[&directory, &last_dir]);

        let selected = run.select_config();
        let is_other = |path: &Path| path != selected && !is_same_file(path, &selected);
        let file = file.filter(|file| file.is_absolute());
        if file.is_some_and(is_other) && is_other(&directory.join("zoo.cfg")) {
            let selected = selected.display();
            run.warn(format!(
                "ZOOCFGDIR and ZOOCFG select {selected}, which zkServer.sh would use, but zkd was \
                 given another file; check which of them has the server's dataDir"
            ));
        }
        Ok(run)
    }

    /// Undoes the choice of files of a script that has selected a configuration outside `directory`.
    fn return_to(&mut self, directory: &Path) {
        let paths =
            ["ZOOCFGDIR", "ZOOCFG"].map(|name| (self.shell.get(name), self.before.get(name)));
        let is_inside = |path: &Path| path.ancestors().any(|dir| is_same_file(dir, directory));
        let is_other = |path: &str| path.starts_with('/') && !is_inside(path.as_ref());
        let Some((other, _)) = paths.iter().find(|(new, old)| new != old && is_other(new)) else {
            return;
        };

        let dir = directory.display();
        self.warn(format!(
            "selects {other}, but zkd keeps to {dir}, and to its log and pid file"
        ));
        self.assign("ZOOCFGDIR", &dir.to_string());
        for name in ["ZOOCFG", "ZOO_LOG_DIR", "ZOOPIDFILE"] {
            let inherited = self.before.get(name).to_owned();
            self.assign(name, &inherited);
        }
    }

    /// Names the scripts that Apache skips too, because another script has changed `ZOOCFGDIR`.
    fn warn_about_unread_scripts(&mut self, directories: &[&Path; 2]) {
        let paths = directories.map(|dir| SCRIPT_NAMES.map(|name| existing_path(dir, name)));
        // If the new directory is unknown, a server must not start without these scripts.
        let is_known = !self.shell.get("ZOOCFGDIR").contains('\0');
        for path in paths.into_iter().flatten().flatten().filter(|_| is_known) {
            let is_same = |script: &Script| is_same_file(script.path.as_ref(), path.as_ref());
            if !self.scripts.iter().any(is_same) {
                self.warn(format!(
                    "{path} is not read, because a script changes ZOOCFGDIR"
                ));
                self.unread.push(path);
            }
        }
    }

    fn launch(&self) -> Result<ServerLaunch, ConfigError> {
        let mut launch = ServerLaunch::new(&self.before, &self.shell, &self.scripts)?;
        launch.warnings.splice(..0, self.warnings.clone());
        launch.scripts.extend(self.unread.clone());

        // Apache ZooKeeper finds its logging files on the class path, which has this directory.
        let dir = self.shell.get("ZOOCFGDIR");
        let entries = fs::read_dir(dir).into_iter().flatten().flatten();
        let names = BTreeSet::from_iter(entries.flat_map(|entry| entry.file_name().into_string()));
        for name in names {
            launch.inputs.extend(LaunchInput::config_file(dir, &name));
        }
        Ok(launch)
    }

    fn assign(&mut self, name: &str, value: &str) {
        self.shell.values.insert(name.into(), value.into());
        if let Some(bash) = &mut self.bash {
            bash.pending += &format!("{name}={}\n", quote(value));
        }
    }

    fn warn(&mut self, what: String) {
        let name = self.scripts.last().map_or("ZOOCFG", |script| &script.path);
        let place = SourceLocation::without_line(name);
        self.warnings.push(ConfigWarning { place, what });
    }

    /// Turns `ZOOCFG` into the absolute path of the configuration file, and returns that.
    fn select_config(&mut self) -> PathBuf {
        let name = Some(self.shell.get("ZOOCFG")).filter(|name| !name.is_empty());
        let path = absolute(self.shell.get("ZOOCFGDIR").as_ref()).join(name.unwrap_or("zoo.cfg"));
        self.assign("ZOOCFG", &path.to_string_lossy());
        path
    }

    /// Runs the script `name` in `directory`. Returns false if there is none.
    fn source(&mut self, directory: &Path, name: &str) -> Result<bool, ConfigError> {
        let Some(script) = read_script(directory, name)? else {
            return Ok(false);
        };
        self.candidates.push(script.clone());

        if self.obstacle.is_none() {
            self.obstacle = self.source_in_bash(&script).err();
        }
        if let Some(bash) = &mut self.bash {
            self.warnings.extend(bash.take_diagnostics(&script)?);
        }
        if let Some(obstacle) = &self.obstacle {
            let reason = format!("this line is not a plain assignment, and {obstacle}");
            let assigned = self.shell.assign_from(&script);
            assigned.map_err(|place| flags_error(place, &reason))?;
        }
        self.scripts.push(script);
        Ok(true)
    }

    /// Runs `script` in bash, or returns a clause that states why that is impossible.
    fn source_in_bash(&mut self, script: &Script) -> Result<(), String> {
        let paths = Vec::from_iter(self.candidates.iter().map(|script| Path::new(&script.path)));
        let remedy = "let only root or the user who runs zkd write it";
        let account = account_for(&paths)
            .map_err(|cause| format!("zkd does not run bash because {cause}; {remedy}"))?;

        // The account changes if root's script selects a directory of another user.
        let running = self.bash.take().filter(|bash| bash.account == account);
        let bash = running.map_or_else(|| Bash::start(&self.arguments, &self.shell, account), Ok);
        let sourced = bash.and_then(|bash| self.bash.insert(bash).source(script, &mut self.shell));
        sourced.map_err(|error| format!("bash failed: {error}"))
    }
}

/// Returns the environment. `variables` cannot be listed, so it is asked for every plausible name.
fn inherited_variables(scripts: &[Script], variables: EnvLookup<'_>) -> ShellVariables {
    let own = super::variable_names();
    let mentioned = scripts.iter().flat_map(|script| identifiers(&script.text));
    let names = (mentioned.chain(FLAG_VARIABLES)).chain(own.iter().map(String::as_str));
    let names = names.filter(|name| !name.starts_with("ZKD_SCRIPT_"));
    let values = names.filter_map(|name| Some((name.to_owned(), variables(name)?)));

    let mut shell = ShellVariables::default();
    shell.values.extend(values);
    shell.exported.extend(shell.values.keys().cloned());
    shell.umask = process_umask("self").unwrap_or_default();
    shell
}

fn identifiers(text: &str) -> impl Iterator<Item = &str> {
    let words = text.split(|c: char| !c.is_ascii_alphanumeric() && c != '_');
    words.filter(|word| !word.is_empty())
}

/// Returns `path` as an absolute path. The empty path, which stands for none, stays empty.
fn absolute(path: &Path) -> PathBuf {
    std::path::absolute(path).unwrap_or_else(|_| path.to_owned())
}

fn existing_path(directory: &Path, name: &str) -> Option<String> {
    let path = std::path::absolute(directory).ok()?.join(name);
    path.is_file().then(|| path.display().to_string())
}

/// Reads a script, if it exists. Rejects encodings in which bash would read other commands and
/// values than the author meant.
fn read_script(directory: &Path, name: &str) -> Result<Option<Script>, ConfigError> {
    let Some(path) = existing_path(directory, name) else {
        return Ok(None);
    };
    let place = SourceLocation::without_line(&path);
    let bytes = super::read_bytes(Path::new(&path))
        .map_err(|error| flags_error(place, &format!("failed to read the script: {error}")))?;
    let text = String::from_utf8_lossy(&bytes).into_owned();
    let script = Script { path, text };

    for (line, number) in script.text.split('\n').zip(1..) {
        let reason = if line.contains('\0') {
            "the file is UTF-16 or binary, which bash cannot read"
        } else if line.starts_with('\u{feff}') {
            "the file has a byte-order mark, which bash reads as part of a command"
        } else if line.contains('\r') && !line.starts_with('#') {
            "the line has a Windows line ending, which bash reads as part of the value"
        } else {
            continue;
        };
        return Err(flags_error(script.location(number), reason));
    }
    Ok(Some(script))
}
