//! Assertion for scenario runs that a correct server passes.

/// Asserts that every case passed, or is inconclusive only because the host stalled or was
/// overloaded.
#[track_caller]
pub(crate) fn assert_not_failed((code, text): &(i32, String)) {
    let mut open = text
        .lines()
        .filter(|line| line.starts_with("  INCONCLUSIVE "))
        .peekable();
    let blames_host =
        |line: &str| line.contains("  host stall ") || line.contains("  tasks waited for a CPU ");
    let is_excused = open.peek().is_some() && open.all(blames_host) && text.contains(" 0 skipped");
    assert!(
        *code == 0 || *code == 4 && is_excused,
        "exit {code}\n{text}"
    );
}
