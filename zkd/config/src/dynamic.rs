//! Name and contents of the dynamic configuration file, which holds the member list once that can
//! be reconfigured.
//!
//! The version is part of the file name, not of the contents, and the lines are sorted as in Java.
//! Apache counterparts: `QuorumPeerConfig.writeDynamicConfig`, `getVersionFromFilename`.

use crate::{Membership, ServerSpec, properties};

/// Separator between the name of `zoo.cfg` and the version.
const DYNAMIC_FILE_INFIX: &str = ".dynamic.";

/// Returns the name of the dynamic file with this version, for the `zoo.cfg` at `static_file`.
#[must_use]
pub fn dynamic_file_name(static_file: &str, version: i64) -> String {
    format!("{static_file}{DYNAMIC_FILE_INFIX}{version:x}")
}

/// Extracts the version from `name`. Returns `None` if `name` is not a dynamic file of
/// `static_file`.
#[must_use]
pub fn dynamic_file_version(static_file: &str, name: &str) -> Option<i64> {
    let version = name
        .strip_prefix(static_file)?
        .strip_prefix(DYNAMIC_FILE_INFIX)?;
    let is_lower_hex = |c: char| c.is_ascii_digit() || ('a'..='f').contains(&c);
    if !version.chars().all(is_lower_hex) {
        return None;
    }
    i64::from_str_radix(version, 16).ok()
}

/// Returns the contents of a dynamic file: the sorted member lines, without the version or a final
/// newline.
#[must_use]
pub fn dynamic_text(members: &Membership) -> String {
    let text = members.member_lines();
    let mut lines: Vec<&str> = text.lines().collect();
    lines.sort_unstable();
    lines.join("\n")
}

/// Rewrites a `zoo.cfg` to refer to `dynamic_file` instead of listing the members. `own_spec` is
/// this server's entry. Unlike Apache's `QuorumPeerConfig.editStaticConfig`, this keeps comments
/// and line order.
#[must_use]
pub fn rewrite_static_config(text: &str, dynamic_file: &str, own_spec: &ServerSpec) -> String {
    let mut text = properties::remove_keys(text.trim_start_matches('\u{feff}'), |key| match key {
        "dynamicConfigFile" | "peerType" => true,
        "clientPort" | "clientPortAddress" => own_spec.client.is_some(),
        "secureClientPort" | "secureClientPortAddress" => own_spec.secure_client.is_some(),
        _ => ["server.", "group.", "weight."]
            .iter()
            .any(|family| key.starts_with(family)),
    });

    let newline = if text.contains("\r\n") { "\r\n" } else { "\n" };
    if text.trim_end().ends_with('\\') {
        // A trailing backslash would continue the value onto the appended line.
        text.push_str(newline);
    }

    if let Some((host, port)) = own_spec
        .client
        .as_ref()
        .filter(|_| own_spec.client_from_static)
    {
        text.push_str(&format!(
            "clientPort={port}{newline}clientPortAddress={host}{newline}"
        ));
    }
    format!(
        "{text}dynamicConfigFile={}{newline}",
        properties::escaped(dynamic_file)
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn static_text_removes_only_member_lines() {
        let mut mine = ServerSpec::parse(zkd_proto::ids::ServerId(1), "a:1:2;2181").unwrap();
        let text = "\u{feff}server.1=a:\\\r\n 1:2\r\n# server.9 was here\r\nclientPort 2181\r\ndataDir = /d\r\n  weight.1:1";
        let once = rewrite_static_config(text, "/c/z.dynamic.1", &mine);
        assert_eq!(
            once,
            "# server.9 was here\r\ndataDir = /d\r\ndynamicConfigFile=/c/z.dynamic.1\r\n"
        );
        assert_eq!(rewrite_static_config(&once, "/c/z.dynamic.1", &mine), once);
        mine.client_from_static = true;
        assert!(rewrite_static_config(&once, "d", &mine).contains("\nclientPort=2181\r"));
    }

    #[test]
    fn file_name_encodes_version() {
        let name = dynamic_file_name("/etc/zoo.cfg", 0x1_0000_0000);
        assert_eq!(name, "/etc/zoo.cfg.dynamic.100000000");
        assert_eq!(
            dynamic_file_version("/etc/zoo.cfg", &name),
            Some(0x1_0000_0000)
        );
        for other in [
            "/etc/zoo.cfg",
            "/etc/zoo.cfg.dynamic",
            "/etc/zoo.cfg.dynamic.",
            "/etc/zoo.cfg.dynamic.next",
            "/etc/zoo.cfg.dynamic.+1",
            "/etc/zoo2.cfg.dynamic.1",
        ] {
            assert_eq!(dynamic_file_version("/etc/zoo.cfg", other), None, "{other}");
        }
    }

    #[test]
    fn dynamic_text_is_sorted_and_round_trips() {
        let members =
            "server.10=c:1:2:participant\nserver.2=b:1:2:observer;0.0.0.0:2181\nversion=a";
        let members = Membership::parse_text(members).unwrap();
        let text = dynamic_text(&members);
        assert_eq!(
            text,
            "server.10=c:1:2:participant\nserver.2=b:1:2:observer;0.0.0.0:2181"
        );
        let again = Membership::parse_text(&text).unwrap();
        assert_eq!(again.servers, members.servers);
    }
}
