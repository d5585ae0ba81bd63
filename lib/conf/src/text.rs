//! The one place where a file that a user wrote becomes text: UTF-8, or UTF-16 after a byte order mark.
//!
//! It never guesses, and never replaces a byte. What it cannot decode is refused.

use std::io::{self, ErrorKind, Read};
use std::path::Path;
use std::sync::mpsc;
use std::time::Duration;

use crate::source::FILE_SIZE_MAX;

/// Timeout for reading a pipe, which may have no writer.
const PIPE_TIMEOUT: Duration = Duration::from_secs(5);

/// The text of a file, without its byte order mark. Its lines end in LF or CR LF.
///
/// # Errors
/// [`ErrorKind::InvalidData`] with the cause, the line and the remedy. The caller adds the name of the file.
#[expect(clippy::disallowed_methods, reason = "the one place")]
pub fn decode(bytes: &[u8]) -> io::Result<String> {
    let (text, encoding, is_malformed) = encoding_rs::UTF_8.decode(bytes);
    let refuse = |at: usize, cause: &str, remedy: &str| {
        let line = 1 + text[..at].matches('\n').count();
        Err(io::Error::new(ErrorKind::InvalidData, format!("{cause} (line {line}); save the file {remedy}")))
    };
    if let Some(at) = text.find('\0') {
        return refuse(
            at,
            "NUL byte, as in binary data, UTF-32 or UTF-16 without a byte order mark",
            "as UTF-8",
        );
    }
    if is_malformed {
        let at = text.find(char::REPLACEMENT_CHARACTER).unwrap_or(0);
        return refuse(at, &format!("invalid {}", encoding.name()), "as UTF-8");
    }
    // No parser ends a line there, so a comment would swallow the rest of the file.
    if let Some((at, _)) = text.match_indices('\r').find(|(at, _)| !text[*at..].starts_with("\r\n")) {
        return refuse(at, "carriage return without a line feed", "with LF or CR LF line endings");
    }
    Ok(text.into_owned())
}

/// Up to `bytes_max` and one more of the bytes of a file. A pipe is read as well, if somebody writes to it.
///
/// # Errors
/// Whatever opening and reading give; [`ErrorKind::TimedOut`] for a silent pipe.
pub fn bytes(path: &Path, bytes_max: u64) -> io::Result<Vec<u8>> {
    bytes_within(path, bytes_max, PIPE_TIMEOUT)
}

fn bytes_within(path: &Path, bytes_max: u64, timeout: Duration) -> io::Result<Vec<u8>> {
    let metadata = std::fs::metadata(path)?;
    if metadata.is_dir() {
        return Err(ErrorKind::IsADirectory.into());
    }
    if metadata.is_file() {
        return read_up_to(path, bytes_max, metadata.len());
    }
    // Opening a pipe waits for the other end. The thread is left behind where that does not come.
    let (sender, answer) = mpsc::sync_channel(1);
    let pipe = path.to_owned();
    std::thread::Builder::new().spawn(move || {
        // This fails if the caller has given up.
        let _ = sender.send(read_up_to(&pipe, bytes_max, 0));
    })?;
    answer.recv_timeout(timeout).unwrap_or_else(|_| {
        Err(io::Error::new(ErrorKind::TimedOut, "timed out waiting for a process to write to the pipe"))
    })
}

fn read_up_to(path: &Path, bytes_max: u64, expected: u64) -> io::Result<Vec<u8>> {
    let limit = bytes_max.saturating_add(1);
    // One byte more than the file has, so that its end is seen without growing.
    let mut bytes = Vec::with_capacity(usize::try_from(expected.min(limit)).unwrap_or(0) + 1);
    std::fs::File::open(path)?.take(limit).read_to_end(&mut bytes)?;
    Ok(bytes)
}

/// The text of a file of settings.
///
/// # Errors
/// As [`bytes`] and [`decode`]; [`ErrorKind::FileTooLarge`] above `bytes_max`.
pub fn read_text(path: &Path, bytes_max: u64) -> io::Result<String> {
    decode_up_to(&bytes(path, bytes_max)?, bytes_max)
}

/// [`read_text`] with the size limit of a resource file.
///
/// # Errors
/// As [`read_text`].
pub fn read(path: impl AsRef<Path>) -> io::Result<String> {
    read_text(path.as_ref(), FILE_SIZE_MAX as u64)
}

pub(crate) fn decode_up_to(bytes: &[u8], bytes_max: u64) -> io::Result<String> {
    if bytes.len() as u64 > bytes_max {
        return Err(io::Error::new(
            ErrorKind::FileTooLarge,
            format!("file is larger than {bytes_max} bytes"),
        ));
    }
    decode(bytes)
}

#[cfg(test)]
mod tests {
    use super::*;

    const PLAIN: &str = "# ä\nresource r0 { }\n\nx\n";

    fn utf16_bytes(text: &str, bytes: fn(u16) -> [u8; 2]) -> Vec<u8> {
        text.encode_utf16().flat_map(bytes).collect()
    }

    #[test]
    fn a_byte_order_mark_is_honoured() {
        let marked = format!("\u{feff}{PLAIN}");
        let forms = [
            PLAIN.into(),
            utf16_bytes(&marked, u16::to_le_bytes),
            utf16_bytes(&marked, u16::to_be_bytes),
            marked.into(),
        ];
        for form in forms {
            assert_eq!(decode(&form).unwrap(), PLAIN, "{form:?}");
        }
        for unchanged in [&PLAIN.replace('\n', "\r\n"), "", "\u{fffd}"] {
            assert_eq!(decode(unchanged.as_bytes()).unwrap(), unchanged);
        }
    }

    #[test]
    fn nothing_is_guessed() {
        for (form, cause) in [
            (PLAIN.replace('\n', "\r").into_bytes(), "carriage return without a line feed (line 1); save"),
            (b"a\r\nb\r".into(), "carriage return without a line feed (line 2); save"),
            (utf16_bytes(PLAIN, u16::to_le_bytes), "UTF-16 without a byte order mark (line 1); save"),
            (utf16_bytes(PLAIN, u16::to_be_bytes), "UTF-16 without a byte order mark (line 1); save"),
            (b"a\n# b\0\n".into(), "NUL byte"),
            (b"caf\xe9".into(), "invalid UTF-8 (line 1); save the file as UTF-8"),
        ] {
            let error = decode(&form).unwrap_err();
            assert!(error.kind() == ErrorKind::InvalidData && error.to_string().contains(cause), "{error}");
        }
    }

    #[test]
    fn a_pipe_is_read_if_somebody_writes_to_it() {
        let dir = tempfile::tempdir().unwrap();
        let pipe = |name: &str| {
            let path = dir.path().join(name);
            assert!(std::process::Command::new("mkfifo").arg(&path).status().unwrap().success());
            path
        };
        let silent = bytes_within(&pipe("silent"), 100, Duration::from_millis(20)).unwrap_err();
        assert_eq!(silent.kind(), ErrorKind::TimedOut, "{silent}");
        let spoken = pipe("spoken");
        let writer = spoken.clone();
        let writing = std::thread::spawn(move || std::fs::write(writer, "resource"));
        assert_eq!(bytes_within(&spoken, 100, Duration::from_secs(20)).unwrap(), b"resource");
        writing.join().unwrap().unwrap();
    }

    #[test]
    fn a_damaged_file_is_named_so() {
        for bad in [&b"\xff\xfea"[..], b"\xff\xfe\x00\xd8", b"\xff\xfe\x00\x00a\x00\x00\x00"] {
            let error = decode(bad).unwrap_err();
            assert!(error.to_string().contains("save the file as UTF-8"), "{error}");
        }
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("x");
        std::fs::write(&file, b"a\nb\xe9\n").unwrap();
        assert!(read_text(&file, 100).unwrap_err().to_string().contains("line 2"));
        assert_eq!(read_text(&file, 3).unwrap_err().kind(), ErrorKind::FileTooLarge);
        assert_eq!(read_text(dir.path(), 3).unwrap_err().kind(), ErrorKind::IsADirectory);
    }
}
