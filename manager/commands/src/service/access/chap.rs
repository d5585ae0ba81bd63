//! Sets the CHAP password of an iSCSI target. The packaged agent would need it in the CIB, and pass it on a command line.

use std::fs;
use std::io::{Read, Write};
use std::os::unix::fs::PermissionsExt;
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use palisade_node::service::files::Contents;
use palisade_node::tool;
use palisade_os::file::{self, failed};

const LIO_TARGETS: &str = "/sys/kernel/config/target/iscsi";
const TGTD_SOCKET: &str = "/run/tgtd/socket.0";
const TGTD_TIMEOUT: Duration = Duration::from_secs(30);

/// tgt has one list of accounts for all targets, so the name is not the administrator's choice.
pub fn user(service: &str) -> String {
    format!("palisade-{service}")
}

/// RFC 7143 asks for 96 bits. tgt splits at commas.
pub fn password(file: &Contents) -> Result<&str> {
    let text = file.0.trim_end_matches(['\r', '\n']);
    let is_plain = text.bytes().all(|byte| byte.is_ascii_graphic() && byte != b',');
    ensure!(
        is_plain && (12..=128).contains(&text.len()),
        "a CHAP password needs 12 to 128 ASCII characters without spaces or commas"
    );
    ensure!(!text.starts_with("NULL"), "a CHAP password must not begin with NULL, which LIO takes for none");
    Ok(text)
}

/// The settings go away with the target.
pub fn protect_lio(iqn: &str, user: &str, password: &str) -> Result<()> {
    let group = Path::new(LIO_TARGETS).join(iqn).join("tpgt_1");
    let write = |path: PathBuf, value: &str| fs::write(&path, value).map_err(failed("write", &path));
    let initiators = fs::read_dir(group.join("acls")).with_context(|| format!("LIO has no target {iqn}"))?;
    // This ends the sessions that have logged in without a password.
    write(group.join("enable"), "0")?;
    for directory in initiators.flatten().map(|entry| entry.path()).chain([group.clone()]) {
        let secret = directory.join("auth/password");
        // The kernel lets everybody read it.
        fs::set_permissions(&secret, fs::Permissions::from_mode(file::PRIVATE))
            .map_err(failed("protect", &secret))?;
        write(directory.join("auth/userid"), user)?;
        write(secret, password)?;
    }
    write(group.join("attrib/authentication"), "1")?;
    Ok(write(group.join("enable"), "1")?)
}

/// Admits the initiators only once they need the password, since tgt listens on all addresses.
pub fn protect_tgt(iqn: &str, user: &str, password: &str, initiators: &str) -> Result<()> {
    let tid = release_tgt(iqn, user, initiators)?.with_context(|| format!("tgtd has no target {iqn}"))?;
    create_account(user, password).context("cannot create the CHAP account in tgtd")?;
    tgtadm("account", "bind", &["--tid", &tid, "--user", user])?;
    initiators
        .split_whitespace()
        .try_for_each(|network| tgtadm("target", "bind", &["--tid", &tid, "-I", network]).map(drop))
}

/// Undoes that in reverse order. Returns the number of the target, if it exists.
pub fn release_tgt(iqn: &str, user: &str, initiators: &str) -> Result<Option<String>> {
    let targets = format!("\n{}", tgtadm("target", "show", &[])?);
    let target = targets.split("\nTarget ").find_map(|text| {
        text.split_once(&format!(": {iqn}\n")).filter(|(tid, _)| tid.parse::<u32>().is_ok())
    });
    let lists = |text: &str, word: &str| text.lines().any(|line| line.trim() == word);
    if let Some((tid, details)) = target {
        for network in initiators.split_whitespace().filter(|network| lists(details, network)) {
            tgtadm("target", "unbind", &["--tid", tid, "-I", network])?;
        }
    }
    if lists(&tgtadm("account", "show", &[])?, user) {
        tgtadm("account", "delete", &["--user", user])?;
    }
    Ok(target.map(|(tid, _)| tid.to_owned()))
}

fn tgtadm(mode: &str, operation: &str, args: &[&str]) -> Result<String> {
    tool::run("tgtadm", &[&["--lld", "iscsi", "--mode", mode, "--op", operation], args].concat())
}

/// Sends what strace shows for `tgtadm --mode account --op new`, which accepts a password only as an argument.
fn create_account(user: &str, password: &str) -> Result<()> {
    const MODE_ACCOUNT: u32 = 7;
    let (mut header, body) = ([0; 120], format!("user={user},password={password}\0"));
    let length = u32::try_from(header.len() + body.len())?;
    header[..4].copy_from_slice(&MODE_ACCOUNT.to_ne_bytes());
    header[8..13].copy_from_slice(b"iscsi");
    header[72..76].copy_from_slice(&length.to_ne_bytes());
    // No target, and no logical unit.
    header[76..80].fill(0xff);
    header[88..96].fill(0xff);
    let mut socket = UnixStream::connect(TGTD_SOCKET)?;
    socket.set_read_timeout(Some(TGTD_TIMEOUT))?;
    socket.write_all(&[&header, body.as_bytes()].concat())?;
    let mut reply = [[0; 4]; 2];
    socket.read_exact(reply.as_flattened_mut())?;
    let error = u32::from_ne_bytes(reply[0]);
    ensure!(error == 0, "error {error}");
    Ok(())
}
