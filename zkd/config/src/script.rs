//! The variables that `zookeeper-env.sh` and `java.env` set, and an evaluator for plain assignments.
//!
//! `config_files` runs these scripts with bash where that is safe. This evaluator runs no program.
//! It serves scripts that several users can change, and hosts without bash.
//!
//! Invariant: a variable gets the value that bash would give it, apart from
//! [`UNKNOWN_TEXT_PLACEHOLDER`], or the evaluation fails with the line.

use std::collections::{BTreeMap, BTreeSet};
use std::iter::Peekable;
use std::str::Chars;

use crate::error::SourceLocation;

/// Placeholder for the output of a command, such as a date. A bash value cannot contain NUL.
pub(crate) const UNKNOWN_TEXT_PLACEHOLDER: char = '\0';

/// Commands that cannot change a variable, and are not run.
const SKIPPED_COMMANDS: [&str; 5] = ["ulimit", "umask", "echo", "mkdir", ":"];

/// A shell script.
#[derive(Clone, Debug)]
pub struct Script {
    /// The path of the file.
    pub path: String,
    /// The lines of the script.
    pub text: String,
}

impl Script {
    /// Returns the location of the 1-based `line`.
    pub fn location(&self, line: usize) -> SourceLocation {
        SourceLocation {
            name: self.path.clone(),
            line: Some(line),
        }
    }
}

/// The variables of a shell, and the state of its process.
#[derive(Clone, Debug, Default)]
pub struct ShellVariables {
    /// The value of each variable that is set, by name.
    pub values: BTreeMap<String, String>,
    /// The names that a child process of the shell sees.
    pub exported: BTreeSet<String>,
    /// The mask for the permissions of new files.
    pub umask: u32,
    /// The commands that have made other changes to the process, such as `ulimit`.
    pub process_commands: BTreeSet<&'static str>,
}

type Input<'a> = Peekable<Chars<'a>>;

impl ShellVariables {
    /// Returns the value of a variable, which is empty if the variable is not set.
    pub fn get(&self, name: &str) -> &str {
        self.values.get(name).map_or("", String::as_str)
    }

    /// Applies the assignments of `script`.
    ///
    /// # Errors
    /// The location of the first command that is not supported.
    pub fn assign_from(&mut self, script: &Script) -> Result<(), SourceLocation> {
        let mut input = script.text.chars().peekable();
        while input.peek().is_some() {
            let rest = input.clone();
            if self.run_command(&mut input).is_none() {
                let newlines = |text: Input<'_>| text.filter(|c| *c == '\n').count();
                let before = newlines(script.text.chars().peekable()) - newlines(rest);
                return Err(script.location(before + 1));
            }
        }
        Ok(())
    }

    /// Evaluates the input up to the next newline or semicolon outside quotes.
    fn run_command(&mut self, input: &mut Input<'_>) -> Option<()> {
        let mut command: Option<String> = None;
        let mut exports = Vec::new();
        let mut has_assignment = false;
        while skip_to_word(input) {
            let name = read_name(input);
            let appends = input.next_if_eq(&'+').is_some();
            let is_assignment = !name.is_empty() && input.next_if_eq(&'=').is_some();
            let mut value = if appends { self.get(&name) } else { "" }.to_owned();
            let is_skipped = SKIPPED_COMMANDS.contains(&command.as_deref().unwrap_or_default());
            value += &self.read_word(input, is_skipped)?;

            match command.as_deref() {
                None if is_assignment => {
                    has_assignment = true;
                    self.values.insert(name, value);
                }
                None if !has_assignment => command = Some(name + &value),
                // Bash expands all arguments of `export` before it assigns any of them.
                Some("export") if is_assignment => exports.push((name, Some(value))),
                Some("export") if value.is_empty() => exports.push((name, None)),
                Some("unset") if value.is_empty() => drop(self.values.remove(&name)),
                Some("set") if value.chars().all(|c| "-+euxo".contains(c)) => {}
                Some("umask") => self.set_umask(&(name + &value)),
                Some("ulimit") => _ = self.process_commands.insert("ulimit"),
                _ if is_skipped => {}
                _ => return None,
            }
        }

        for (name, value) in exports {
            self.values.extend(value.map(|value| (name.clone(), value)));
            self.exported.insert(name);
        }

        let mut known = SKIPPED_COMMANDS.iter().chain(&["export", "unset", "set"]);
        command
            .is_none_or(|name| known.any(|known_name| *known_name == name))
            .then_some(())
    }

    /// Applies one word after `umask`. A mode that is not octal is recorded as not applied.
    fn set_umask(&mut self, word: &str) {
        match u32::from_str_radix(word, 8) {
            Ok(mask) => self.umask = mask & 0o777,
            Err(_) if word.contains('>') => {}
            Err(_) => _ = self.process_commands.insert("umask"),
        }
    }

    /// Reads the rest of a word, expands it and removes its quotes.
    fn read_word(&mut self, input: &mut Input<'_>, may_redirect: bool) -> Option<String> {
        let (mut word, mut quote) = (String::new(), None);
        while let Some(c) = input.next_if(|c| quote.is_some() || !" \t\n;".contains(*c)) {
            match (c, quote) {
                _ if quote == Some(c) => quote = None,
                (_, Some('\'')) => word.push(c),
                ('\'' | '"', None) => quote = Some(c),
                ('\\', _) => match input.next()? {
                    '\n' => {}
                    next if quote.is_none() || "$`\"\\".contains(next) => word.push(next),
                    next => word.extend([c, next]),
                },
                ('`', _) => {
                    word.extend(input.find(|c| *c == '`').map(|_| UNKNOWN_TEXT_PLACEHOLDER))
                }
                ('$', _) => word += &self.expand(input)?,
                ('>', None) if may_redirect => {
                    word.push(c);
                    input.next_if_eq(&'&');
                }
                (_, None) if "&|<>(){}~".contains(c) => return None,
                _ => word.push(c),
            }
        }
        quote.is_none().then_some(word)
    }

    /// Expands what follows a `$`: `NAME`, `{NAME}`, `{NAME:-text}`, `{NAME:=text}` or `(command)`.
    fn expand(&mut self, input: &mut Input<'_>) -> Option<String> {
        if input.next_if_eq(&'(').is_some() {
            let mut depth = 1;
            input.find(|c| {
                depth += i32::from(*c == '(') - i32::from(*c == ')');
                depth == 0
            })?;
            return Some(UNKNOWN_TEXT_PLACEHOLDER.into());
        }

        let has_braces = input.next_if_eq(&'{').is_some();
        let name = Some(read_name(input)).filter(|name| !name.is_empty())?;
        let mut value = self.get(&name).to_owned();
        if value.is_empty() && ["HOSTNAME", "PWD", "UID", "RANDOM"].contains(&name.as_str()) {
            value.push(UNKNOWN_TEXT_PLACEHOLDER);
        }
        if !has_braces || input.next_if_eq(&'}').is_some() {
            return Some(value);
        }

        input.next_if_eq(&':')?;
        let assigns = input.next_if(|c| "-=".contains(*c))? == '=';
        let default: String = input.take_while(|c| *c != '}').collect();
        if default.contains(['$', '`', '"', '\'', '\\', '~']) {
            return None;
        }

        let value = if value.is_empty() { default } else { value };
        self.values.extend(assigns.then(|| (name, value.clone())));
        Some(value)
    }
}

/// Skips blanks and comments. Returns false at the end of the command, and consumes that end.
fn skip_to_word(input: &mut Input<'_>) -> bool {
    loop {
        let mut ahead = input.clone();
        match (ahead.next(), ahead.next()) {
            (Some(' ' | '\t'), _) => drop(input.next()),
            (Some('\\'), Some('\n')) => *input = ahead,
            (Some('#'), _) => while input.next_if(|c| *c != '\n').is_some() {},
            (Some('\n' | ';') | None, _) => {
                input.next();
                return false;
            }
            _ => return true,
        }
    }
}

fn read_name(input: &mut Input<'_>) -> String {
    let mut name = String::new();
    let is_part = |c: char, name: &str| {
        c == '_' || c.is_ascii_alphabetic() || c.is_ascii_digit() && !name.is_empty()
    };
    while let Some(c) = input.next_if(|c| is_part(*c, &name)) {
        name.push(c);
    }
    name
}
