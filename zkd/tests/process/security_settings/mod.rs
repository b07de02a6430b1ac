//! Tests that security settings either take effect or prevent startup, and that `zkd check`
//! predicts the result of `zkd serve`.

mod audit;
mod check;
mod cli;
mod copies;
mod scripts;
