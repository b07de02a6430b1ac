//! The line editor: history, completion of commands and paths, and watch events printed above the
//! prompt.

use std::sync::Arc;
use std::sync::mpsc::{SyncSender, sync_channel};
use std::thread;

use clap::CommandFactory;
use rustyline::completion::Completer;
use rustyline::config::CompletionType;
use rustyline::error::ReadlineError;
use rustyline::highlight::Highlighter;
use rustyline::hint::Hinter;
use rustyline::history::MemHistory;
use rustyline::validate::Validator;
use rustyline::{Context, Editor, ExternalPrinter, Helper};

use super::grammar::CommandLine;
use super::requests::TypedRequests;
use crate::command::connection::session::{EventCallback, Session, WatchedEvent};

/// Maximum number of events queued for the terminal. When the queue is full, the session stops
/// reading from its connection.
const EVENTS_MAX: usize = 1024;

/// Completes the word before the cursor.
#[derive(Default)]
struct ShellCompleter {
    session: Option<Arc<Session>>,
}

impl Completer for ShellCompleter {
    type Candidate = String;

    fn complete(
        &self,
        line: &str,
        at: usize,
        _: &Context<'_>,
    ) -> rustyline::Result<(usize, Vec<String>)> {
        let before = &line[..at];
        let start = before
            .rfind(super::grammar::is_blank)
            .map_or(0, |blank| blank + 1);
        let word = &before[start..];
        let found = if word.starts_with('/') {
            self.complete_znode_path(word)
        } else if before[..start].trim().is_empty() || before.trim_start().starts_with("help ") {
            matching_commands(word)
        } else {
            Vec::new()
        };
        Ok((start, found))
    }
}

impl ShellCompleter {
    fn complete_znode_path(&self, word: &str) -> Vec<String> {
        // Completion must not wait for a connection or print errors.
        let link = self.session.as_ref().filter(|link| link.is_attached());
        let (Some(link), Some(slash)) = (link, word.rfind('/')) else {
            return Vec::new();
        };
        let parent = if slash == 0 { "/" } else { &word[..slash] };
        let children = TypedRequests { session: link }.children(&link.server_path(parent), false);
        let names = children.map(|answer| answer.children).unwrap_or_default();
        let paths = names
            .iter()
            .map(|name| format!("{}/{name}", &word[..slash]));
        // Valid paths have no control characters, but other servers may store them. Keep them away
        // from the terminal.
        let is_candidate =
            |path: &String| path.starts_with(word) && !path.contains(char::is_control);
        paths.filter(is_candidate).collect()
    }
}

fn matching_commands(word: &str) -> Vec<String> {
    let line = CommandLine::command();
    let names = line.get_subcommands().flat_map(|command| {
        let aliases = command.get_visible_aliases();
        aliases.chain([command.get_name()]).map(str::to_owned)
    });
    let names = names.chain(["help".to_owned()]);
    let mut names: Vec<String> = names.filter(|name| name.starts_with(word)).collect();
    names.sort_unstable();
    names
}

impl Highlighter for ShellCompleter {}
impl Validator for ShellCompleter {}
impl Helper for ShellCompleter {}

impl Hinter for ShellCompleter {
    type Hint = String;
}

/// Reads lines from a terminal.
pub(super) struct Terminal {
    editor: Editor<ShellCompleter, MemHistory>,
}

impl Terminal {
    /// Creates the editor, and a callback that prints events while the user types.
    ///
    /// The history is kept only in memory, so that `addauth` passwords never reach a file.
    pub(super) fn open(
        show: impl Fn(&WatchedEvent) -> Option<String> + Send + Sync + 'static,
    ) -> rustyline::Result<(Self, EventCallback)> {
        let config = rustyline::Config::builder()
            .completion_type(CompletionType::List)
            .auto_add_history(true)
            .build();
        let history = MemHistory::with_config(&config);
        let mut editor = Editor::with_history(config, history)?;
        editor.set_helper(Some(ShellCompleter::default()));

        let mut printer = editor.create_external_printer()?;
        // Queue the events: the editor prints nothing while it completes a path, and completion
        // needs the connection thread to keep running.
        let (events, texts): (SyncSender<String>, _) = sync_channel(EVENTS_MAX);
        thread::spawn(move || {
            for text in texts {
                if printer.print(text).is_err() {
                    break;
                }
            }
        });

        let on_event: EventCallback = Arc::new(move |notice| {
            if let Some(text) = show(&notice) {
                // The receiver is gone when the shell exits.
                let _ = events.send(text);
            }
        });
        Ok((Self { editor }, on_event))
    }

    /// Reads the next line. Returns `None` at end of input or on Ctrl-C.
    pub(super) fn read(
        &mut self,
        prompt: &str,
        link: Option<&Arc<Session>>,
    ) -> Result<Option<String>, String> {
        if let Some(words) = self.editor.helper_mut() {
            words.session = link.cloned();
        }
        let line = self.editor.readline(prompt);
        if let Some(words) = self.editor.helper_mut() {
            words.session = None;
        }
        match line {
            Ok(line) => Ok(Some(line)),
            Err(ReadlineError::Eof | ReadlineError::Interrupted) => Ok(None),
            Err(error) => Err(format!("failed to read from the terminal: {error}")),
        }
    }
}
