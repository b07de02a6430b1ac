//! Evaluates `environment`, `zookeeper-env.sh` and `java.env`, in which operators keep JVM flags.
//!
//! Invariant: bash runs the scripts only as a user who can trust all of them (`trust`). Otherwise
//! they may contain only plain assignments. Counterpart: `zkEnv.sh`.

use std::collections::BTreeSet;
use std::fs;
use std::path::Path;

use super::bash::{self, BashError, quote};
use super::running_server::process_umask;
use super::trust::account_for;
use crate::config::{
    ConfigError, ConfigWarning, DEBIAN_FLAGS_VARIABLE, EnvLookup, FLAG_VARIABLES, LaunchInput,
    Script, ServerLaunch, ShellVariables, SourceLocation, flags_error,
};

/// Returns the server's launch. `directory` is the absolute path of the directory of `zoo.cfg`, if
/// there is one. Its scripts apply unless `ZOOCFGDIR` names another directory.
pub(super) fn load_server_launch(
    directory: Option<&str>,
    variables: EnvLookup<'_>,
) -> Result<ServerLaunch, ConfigError> {
    let inherited = variables("ZOOCFGDIR").filter(|dir| !dir.is_empty());
    let mut scripts = Vec::new();
    let mut files = Vec::new();
    if let Some(chosen) = inherited.as_deref().or(directory) {
        for name in ["environment", "zookeeper-env.sh", "java.env"] {
            let beside = directory.and_then(|dir| existing_path(dir, name));
            if let (None, Some(path)) = (existing_path(chosen, name), beside) {
                let reason =
                    format!("{chosen} has no {name}, so it is unclear whether {path} applies");
                return Err(flags_error(
                    SourceLocation::without_line("ZOOCFGDIR"),
                    &reason,
                ));
            }
        }
        scripts = server_scripts(chosen, variables)?;
        files = file_inputs(chosen);
    }

    let before = inherited_variables(&scripts, variables, &FLAG_VARIABLES);
    let (after, warnings) = evaluate(&scripts, variables, &FLAG_VARIABLES)?;
    let mut launch = ServerLaunch::new(&before, &after, &scripts)?;
    launch.warnings.splice(..0, warnings);
    launch.inputs.extend(files);
    Ok(launch)
}

/// Returns the files in `directory` that Apache ZooKeeper finds on its class path.
fn file_inputs(directory: &str) -> Vec<LaunchInput> {
    let entries = fs::read_dir(directory).into_iter().flatten().flatten();
    let names =
        BTreeSet::from_iter(entries.filter_map(|entry| entry.file_name().into_string().ok()));
    let inputs = names
        .iter()
        .filter_map(|name| LaunchInput::config_file(directory, name));
    inputs.collect()
}

/// Returns the values that `zookeeper-env.sh` and `java.env` in `ZOOCFGDIR` give the variables
/// `names`, as assignments for a shell.
///
/// # Errors
/// If a name is invalid or a script cannot be evaluated.
pub fn script_assignments(names: &[&str], variables: EnvLookup<'_>) -> Result<String, ConfigError> {
    if let Some(name) = names.iter().find(|name| identifiers(name).ne([**name])) {
        return Err(ConfigError::without_line_number(
            name,
            "invalid variable name".to_owned(),
        ));
    }
    let (directory, mut scripts) = (variables("ZOOCFGDIR").unwrap_or_default(), Vec::new());
    for name in ["zookeeper-env.sh", "java.env"] {
        scripts.extend(read_script(&directory, name)?);
    }
    let (shell, _) = evaluate(&scripts, variables, names)?;
    // A value that depends on a command which was not run contains NUL.
    let known = names.iter().filter(|name| !shell.get(name).contains('\0'));
    Ok(known
        .map(|name| format!("{name}={}\n", quote(shell.get(name))))
        .collect())
}

/// Returns the scripts in `directory`, with the assignments that Apache's scripts make between them.
fn server_scripts(directory: &str, variables: EnvLookup<'_>) -> Result<Vec<Script>, ConfigError> {
    let lines = |text: String| Script {
        path: String::new(),
        text,
    };
    let assign = |name: &str, value: &str| lines(format!("{name}={}", quote(value)));

    let bin = Some(format!("{directory}/../bin")).filter(|dir| Path::new(dir).is_dir());
    let bin = variables("ZOOBINDIR")
        .or(bin)
        .unwrap_or(directory.to_owned());
    let prefix = variables("ZOOKEEPER_PREFIX").unwrap_or(format!("{bin}/.."));
    let mut scripts = vec![
        assign("ZOOBINDIR", &bin),
        assign("ZOOKEEPER_PREFIX", &prefix),
    ];

    if let Some(script) = read_script(directory, "environment")? {
        let keep_flags = lines(format!("{DEBIAN_FLAGS_VARIABLE}=$JAVA_OPTS"));
        scripts.extend([assign("ZOOCFGDIR", directory), script, keep_flags]);
    }

    scripts.push(assign("ZOOCFGDIR", directory));
    let mut chosen = directory.to_owned();
    if let Some(script) = read_script(directory, "zookeeper-env.sh")? {
        // zkEnv.sh looks for java.env in the directory that this script leaves in ZOOCFGDIR.
        let may_change = script.text.contains("ZOOCFGDIR=");
        let place = SourceLocation::without_line(&script.path);
        scripts.push(script);
        if may_change {
            let (shell, _) = evaluate(&scripts, variables, &["ZOOCFGDIR"])?;
            shell.get("ZOOCFGDIR").clone_into(&mut chosen);
        }
        if existing_path(&chosen, "java.env").is_none()
            && existing_path(directory, "java.env").is_some()
        {
            return Err(flags_error(
                place,
                "ZOOCFGDIR is changed, so it is unclear which java.env applies",
            ));
        }
    }

    scripts.push(assign("ZOOCFG", &format!("{chosen}/zoo.cfg")));
    scripts.extend(read_script(&chosen, "java.env")?);
    Ok(scripts)
}

/// Returns the variables that `scripts` leave, at least those in `names`.
fn evaluate(
    scripts: &[Script],
    variables: EnvLookup<'_>,
    names: &[&str],
) -> Result<(ShellVariables, Vec<ConfigWarning>), ConfigError> {
    let mut shell = inherited_variables(scripts, variables, names);
    let files = scripts.iter().filter(|script| !script.path.is_empty());
    let files: Vec<_> = files.map(|script| Path::new(&script.path)).collect();
    let obstacle = match account_for(&files) {
        Ok(_) if files.is_empty() => String::new(),
        Ok(account) => match bash::source(scripts, &shell, account) {
            Ok(result) => return Ok(result),
            Err(BashError::Invalid(error)) => return Err(error),
            Err(BashError::Incomplete(cause)) => cause,
        },
        Err(cause) => format!(
            "zkd does not run bash because {cause}; let only root or the user who runs zkd write it"
        ),
    };

    // Without bash, only plain assignments can be evaluated.
    let explain = |place| {
        flags_error(
            place,
            &format!("this line is not a plain assignment, and {obstacle}"),
        )
    };
    for script in scripts {
        shell.assign_from(script).map_err(explain)?;
    }
    Ok((shell, Vec::new()))
}

/// Returns the environment. `variables` cannot be listed, so it is asked for every plausible name.
fn inherited_variables(
    scripts: &[Script],
    variables: EnvLookup<'_>,
    names: &[&str],
) -> ShellVariables {
    let own = super::variable_names();
    let mentioned = scripts.iter().flat_map(|script| identifiers(&script.text));
    let all = mentioned
        .chain(names.iter().copied())
        .chain(own.iter().map(String::as_str));
    let mut shell = ShellVariables {
        umask: process_umask("self").unwrap_or_default(),
        ..ShellVariables::default()
    };
    shell
        .values
        .extend(all.filter_map(|name| Some((name.to_owned(), variables(name)?))));
    shell.exported.extend(shell.values.keys().cloned());
    shell
}

fn identifiers(text: &str) -> impl Iterator<Item = &str> {
    let words = text.split(|c: char| !c.is_ascii_alphanumeric() && c != '_');
    words.filter(|word| !word.is_empty())
}

fn existing_path(directory: &str, name: &str) -> Option<String> {
    let path = std::path::absolute(directory).ok()?.join(name);
    path.is_file().then(|| path.display().to_string())
}

/// Reads a script, if it exists. Rejects encodings in which bash would read other commands and
/// values than the author meant.
fn read_script(directory: &str, name: &str) -> Result<Option<Script>, ConfigError> {
    let Some(path) = existing_path(directory, name) else {
        return Ok(None);
    };
    let bytes = fs::read(&path).map_err(|error| {
        flags_error(
            SourceLocation::without_line(&path),
            &format!("failed to read the script: {error}"),
        )
    })?;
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
