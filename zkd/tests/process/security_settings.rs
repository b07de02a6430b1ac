//! Security settings either apply or stop the start, and `zkd check` predicts `zkd serve`.

mod audit;
mod check;
mod cli;
mod scripts;
