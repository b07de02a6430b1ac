//! Arguments of `zklab report`.

use std::path::PathBuf;

use clap::Args;

/// Arguments of `zklab report`.
#[derive(Debug, Args)]
pub struct ReportArgs {
    /// Run directories, or directories that contain them (default: the running lab, whose report
    /// is written to lab-NAME.html)
    #[arg(value_name = "RUN")]
    pub runs: Vec<PathBuf>,
    /// Write HTML to this file or directory. A file gets the report of one run or of a comparison,
    /// or the index of several runs. Default: report.html in each run directory, and index.html in
    /// their parent
    #[arg(long, value_name = "FILE", num_args = 0..=1)]
    pub html: Option<Option<PathBuf>>,
    /// Write JUnit XML for all runs
    #[arg(long, value_name = "FILE", requires = "runs")]
    pub junit: Option<PathBuf>,
    /// Print Markdown, for example for a CI job summary
    #[arg(long)]
    pub md: bool,
    /// Compare two or three runs side by side
    #[arg(long, value_name = "RUN", num_args = 2..=3, conflicts_with_all = ["runs", "junit"])]
    pub compare: Vec<PathBuf>,
}
