//! Fuzzes the parsers for `zoo.cfg`, dynamic files, JAAS files, `myid` and member lists from peers.

use zkd_config::{AuthToLocalRules, Config, script_flags, without_secrets};
use zkd_state::quorum::View;

pub(super) fn run(input: &[u8]) {
    let mut config = None;
    for (kind, bytes) in super::parts(input) {
        let text = &String::from_utf8_lossy(bytes);
        let read = match (kind % 5, config.take()) {
            (1, Some(config)) => Config::with_dynamic(config, text, "zoo.cfg.dynamic.1"),
            (2, Some(config)) => config.with_jaas(text, "jaas.conf"),
            (3, Some(config)) => config.with_my_id(text, "myid"),
            (4, _) => {
                run_other_parsers(text);
                continue;
            }
            _ => Config::parse_with_extra(text, "zoo.cfg", Vec::new()).map(|parsed| {
                let _ = parsed.config.annotated_effective_text(&parsed.lines);
                (parsed.config, parsed.warnings)
            }),
        };
        match read {
            Ok((read, _)) => config = Some(read),
            Err(error) => assert!(!error.to_string().is_empty()),
        }
    }
}

fn run_other_parsers(text: &str) {
    let _ = (script_flags("java.env", text), without_secrets(text));
    let _ = AuthToLocalRules::parse(text);
    if let Ok(view) = View::parse(text) {
        // Other servers parse this server's canonical text, and must derive the same quorum rules.
        let reparsed = View::parse(view.text()).expect("the canonical text can be read");
        assert_eq!(reparsed.verifier(), view.verifier());
        let _ = view.verifier().is_quorum(|_| true);
    }
}
