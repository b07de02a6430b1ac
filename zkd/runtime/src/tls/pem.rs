//! Finds the sections of a PEM file.
//!
//! As in Apache's `PemReader`, a section may start anywhere: after a byte-order mark, after other
//! text, or on the line on which the previous one ends. A section that is commented out is skipped.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD_NO_PAD;

const BEGIN: &str = "-----BEGIN ";
const END: &str = "-----END ";
const DASHES: &str = "-----";

/// The text between a BEGIN and an END marker.
pub(super) struct PemSection {
    label: String,
    /// `None` if the END marker is missing.
    body: Option<String>,
}

impl PemSection {
    /// Returns the decoded contents, or `None` if the section is malformed.
    pub(super) fn decode(&self) -> Option<Vec<u8>> {
        let text: String = self.body.as_ref()?.split_ascii_whitespace().collect();
        STANDARD_NO_PAD.decode(text.trim_end_matches('=')).ok()
    }

    /// Returns the section with each marker on a line of its own, as OpenSSL requires.
    pub(super) fn to_normalized_text(&self) -> String {
        let (label, body) = (&self.label, self.body.as_deref().unwrap_or_default());
        format!(
            "{BEGIN}{label}{DASHES}\n{}\n{END}{label}{DASHES}\n",
            body.trim()
        )
    }
}

/// Returns true if `bytes` contain a BEGIN marker.
pub(super) fn has_marker(bytes: &[u8]) -> bool {
    bytes.windows(BEGIN.len()).any(|it| it == BEGIN.as_bytes())
}

/// Returns the sections whose label ends with `kind`, such as `CERTIFICATE`.
pub(super) fn sections_with_label(bytes: &[u8], kind: &str) -> Vec<PemSection> {
    let text = String::from_utf8_lossy(bytes);
    let parts: Vec<&str> = text.split(BEGIN).collect();
    let sections = parts.iter().zip(&parts[1..]).filter_map(|(before, part)| {
        let (label, rest) = part.split_once(DASHES)?;
        let body = rest.split_once(END).map(|(body, _)| body);
        let lead = before.rsplit(['\n', '\r']).next().unwrap_or_default();
        // In a section that is commented out or indented, the lines of the body have a prefix too.
        let repeats_lead = !lead.is_empty()
            && body.is_some_and(|body| body.lines().skip(1).all(|line| line.starts_with(lead)));
        let is_comment = lead
            .trim_start_matches(['\u{feff}', ' ', '\t'])
            .starts_with('#');
        (label.ends_with(kind) && !is_comment && !repeats_lead).then(|| PemSection {
            label: label.to_owned(),
            body: body.map(str::to_owned),
        })
    });
    sections.collect()
}
