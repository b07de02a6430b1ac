//! Old method and constant names of the types in `status`.

use super::*;

#[doc(hidden)]
impl PrometheusExporter {
    forward!(answer => render(
        &mut self, status: &Status, metrics: &Metrics, process: Option<&ProcessStatus>, now_ms: u64
    ) -> String);
}

#[doc(hidden)]
impl StatusQuery {
    forward!(of => for_word(word: FourLetterWord) -> Self);
    forward!(is_long => may_have_large_response(self) -> bool);
}
