//! Downloads one file with curl.
//!
//! The user's `.curlrc` may have a proxy or certificates, so it applies. It may also print more
//! than the file, or save the file elsewhere, so curl is asked where the file is.

use std::ffi::OsStr;
use std::fs;
use std::os::unix::ffi::OsStrExt;
use std::path::Path;
use std::process::{Command, Output, Stdio};
use std::time::Duration;

/// Name under which curl saves the file.
const OUTPUT_NAME: &str = "zklab-download";
/// Pauses before the repetitions of a request to a busy server, in seconds.
const RETRY_PAUSES_S: [u64; 5] = [1, 2, 4, 8, 16];
/// curl's exit codes for a connection that broke: partial file, HTTP/2 errors, empty reply, and a
/// failed send or receive.
const BROKEN_TRANSFER_CODES: [i32; 6] = [18, 16, 92, 52, 55, 56];

/// Returns the content at `url`. `curl` creates the command, which runs in the private directory
/// `dir`.
pub(super) fn get(curl: impl Fn() -> Command, url: &str, dir: &Path) -> Result<Vec<u8>, String> {
    let mut pauses_s = RETRY_PAUSES_S.into_iter();
    loop {
        let output = run(curl(), url, dir)?;
        let report = output.stdout.rsplit(|byte| *byte == b'\n').next();
        let (status, file) = report
            .and_then(|line| line.split_at_checked(3))
            .unwrap_or_default();
        let status: u16 = String::from_utf8_lossy(status).parse().unwrap_or(0);

        let file = dir.join(OsStr::from_bytes(file));
        let content = fs::read(&file);
        if file.starts_with(dir) || file.ends_with(OUTPUT_NAME) {
            // The file is missing if the transfer did not start.
            let _ = fs::remove_file(&file);
        }
        if output.status.success() && status < 400 {
            return content.map_err(|error| format!("cannot read {}: {error}", file.display()));
        }

        let is_broken = BROKEN_TRANSFER_CODES.contains(&output.status.code().unwrap_or(0));
        let is_transient = is_broken || matches!(status, 408 | 429 | 500 | 502..=504);
        match pauses_s.next().filter(|_| is_transient) {
            Some(pause_s) => std::thread::sleep(Duration::from_secs(pause_s)),
            None if status >= 400 => return Err(format!("HTTP status {status}")),
            None => {
                let text = String::from_utf8_lossy(&output.stderr);
                let error = text.lines().find(|line| line.starts_with("curl: "));
                return Err(error.unwrap_or("curl failed").to_owned());
            }
        }
    }
}

fn run(mut curl: Command, url: &str, dir: &Path) -> Result<Output, String> {
    curl.args(["--silent", "--show-error", "--location", "--globoff"])
        .args(["--netrc-optional", "--no-include"])
        .args(["--connect-timeout", "20", "--speed-time", "60"])
        .args(["--write-out", "\\n%{http_code}%{filename_effective}"])
        .args(["--output", OUTPUT_NAME, "--url", url])
        .current_dir(dir)
        .stdin(Stdio::null())
        .output()
        .map_err(|error| format!("cannot run curl: {error}"))
}

#[cfg(test)]
mod tests {
    use std::io::{BufRead, BufReader, Write};
    use std::net::TcpListener;

    use super::*;

    /// Downloads with this `.curlrc` from a server that responds with each status once.
    fn download(curlrc: &str, statuses: &'static [u16]) -> Result<Vec<u8>, String> {
        let home = tempfile::tempdir().unwrap();
        fs::write(home.path().join(".curlrc"), curlrc).unwrap();
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let url = format!("http://{}/a.jar", listener.local_addr().unwrap());
        std::thread::spawn(move || {
            for (status, stream) in statuses.iter().zip(listener.incoming()) {
                let mut stream = stream.unwrap();
                let mut request = BufReader::new(&stream).lines();
                assert!(request.any(|line| line.unwrap().is_empty()));
                write!(
                    stream,
                    "HTTP/1.0 {status} X\r\nContent-Length: 3\r\n\r\njar"
                )
                .unwrap();
            }
        });
        let curl = || {
            let mut command = Command::new("curl");
            command.env("CURL_HOME", home.path()).env("no_proxy", "*");
            command
        };
        get(curl, &url, home.path())
    }

    #[test]
    fn output_options_of_the_user_do_not_change_the_file() {
        for curlrc in [
            "-w \"\\n\"",
            "include",
            "verbose",
            "remote-name",
            "dump-header = -",
            "continue-at = -",
            "output-dir = elsewhere\ncreate-dirs",
            "fail-with-body",
        ] {
            assert_eq!(download(curlrc, &[200]), Ok(b"jar".to_vec()), "{curlrc}");
        }
    }

    #[test]
    fn only_a_busy_server_is_asked_again() {
        assert_eq!(download("", &[429, 200]), Ok(b"jar".to_vec()));
        assert_eq!(download("", &[404, 200]), Err("HTTP status 404".to_owned()));
    }
}
