//! Describes an executed action for a reader who does not know the lab.

use super::WrittenAction;

/// Words of an action, and what each means. Other actions are only quoted.
const ACTION_WORDS: [(&str, &str); 22] = [
    ("kill", "kill {} with SIGKILL"),
    (
        "lose-unsynced",
        "simulate a power cut, which discards the data that was not fsynced",
    ),
    ("stop", "stop {} with SIGTERM"),
    ("start", "start {}"),
    ("restart", "restart {}"),
    ("hard", "use SIGKILL for that"),
    ("pause", "suspend {} with SIGSTOP"),
    ("resume", "resume {} with SIGCONT"),
    (
        "isolate",
        "cut the network between {} and the other servers",
    ),
    ("cut", "cut the network link {}"),
    (
        "one-way",
        "block the network link {} in that direction only",
    ),
    ("jam", "deliver the blocked packets when the fault ends"),
    ("reset", "reset the open connections"),
    ("link", "change the network link {}"),
    ("throttle", "limit the bandwidth of {}"),
    (
        "drop",
        "drop the next {}, and all that follows it on its connection",
    ),
    (
        "hold",
        "hold back the next {}, and all that follows it on its connection",
    ),
    ("slow-fsync", "make each fsync on {} slow"),
    ("fail-fsync", "make fsync on {} fail"),
    ("full", "fill the disk of {}"),
    ("write-back", "write the page cache of {} to disk"),
    ("clock", "change the wall clock of {}"),
];

impl WrittenAction {
    /// Describes the action as an instruction. `describe_fault` returns the fault with an id.
    #[must_use]
    pub fn to_prose(&self, describe_fault: impl Fn(&str) -> Option<String>) -> String {
        let words = Vec::from_iter(self.0.split(' '));
        let is_target = |word: &&str| {
            word.contains([':', '>'])
                || word
                    .strip_prefix('n')
                    .is_some_and(|number| number.parse::<u8>().is_ok())
                || word.starts_with(|first: char| first.is_ascii_uppercase())
                || ["all", "to", "from"].contains(word)
        };
        let target = Vec::from_iter(words[1..].iter().copied().take_while(is_target)).join(" ");
        let target = if target == "all" {
            "all servers"
        } else {
            &target
        };

        let meanings = words.iter().enumerate().filter_map(|(at, word)| {
            // These words name an action only at the start, and an option elsewhere.
            let is_option = at > 0 && ["drop", "hold", "cut"].contains(word);
            let (_, meaning) = ACTION_WORDS
                .iter()
                .find(|(known, _)| known == word && !is_option)?;
            Some(meaning.replace("{}", target))
        });

        match words[..] {
            ["wait"] => "continue".to_owned(),
            ["heal"] => "end all faults".to_owned(),
            ["heal", what] => describe_fault(what)
                .map_or(format!("end all {what} faults"), |text| {
                    format!("end the fault \"{text}\"")
                }),
            _ => match Vec::from_iter(meanings).join(", and ") {
                meaning if meaning.is_empty() || target.is_empty() => self.to_string(),
                meaning => meaning,
            },
        }
    }
}
