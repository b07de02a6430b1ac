//! Embeds the election player. `views::playback` computes its frames, and `player.js` draws them.

use zklab_account::views::elections::Election;
use zklab_account::views::playback::Playback;
use zklab_base::event::election::ElectionRecord;

use crate::output::markup::Markup;

/// The player's style sheet.
pub(super) const STYLE: &str = include_str!("player.css");

/// Rule that selects the election at which a report opens.
#[derive(Clone, Copy, Debug)]
pub(super) enum ElectionFocus {
    /// The election of this epoch.
    Epoch(i64),
    /// The last election that started before this time.
    LastBefore(u64),
    /// The election that ended the longest after its leader's fault.
    Slowest,
}

impl ElectionFocus {
    /// Returns the record of the selected election, which is never that of the startup.
    pub(super) fn select<'r>(
        self,
        elections: &[Election],
        records: &'r [ElectionRecord],
    ) -> Option<&'r ElectionRecord> {
        let won = (elections.iter()).filter_map(|one| Some((one, one.record_in(records)?)));
        let later = won.filter(|(_, one)| one.previous_epoch.is_some() || one.fault.is_some());
        let best = later.max_by_key(|(election, record)| match self {
            Self::Epoch(epoch) => u64::from(record.epoch == epoch),
            Self::LastBefore(t_us) => u64::from(election.from_us <= t_us),
            Self::Slowest => (election.to_us).saturating_sub(election.origin_us()),
        });
        best.map(|(_, record)| record)
    }
}

/// Writes the frames of one election. The script parses them only when that election is expanded.
pub(super) fn write_frames(page: &mut Markup, playback: &Playback) {
    let json = serde_json::to_string(playback).expect("a playback has no maps");
    page.raw("<script type=\"application/json\" class=\"frames\">");
    // Escape `<`, so that the data cannot close the script element.
    page.raw(&json.replace('<', "\\u003c")).raw("</script>\n");
}

/// Writes the template and the script that all players of a page share.
pub(super) fn write_script(page: &mut Markup) {
    page.raw(include_str!("player.html"));
    page.raw("<script>\n").raw(include_str!("player.js"));
    page.raw("</script>\n");
}
