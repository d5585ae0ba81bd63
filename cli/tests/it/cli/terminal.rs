//! Long work shows itself on a terminal, and to nobody else. tmux plays the terminal.

use std::path::PathBuf;
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use super::Fixture;

/// Long enough for a busy machine.
const OUTPUT_TIMEOUT: Duration = Duration::from_secs(120);

/// A shell on a terminal of its own.
struct Terminal {
    socket: PathBuf,
}

impl Terminal {
    fn new(site: &Fixture, columns: u32, rows: u32) -> Self {
        let socket = site.path("tmux");
        let mut tmux = Command::new("tmux");
        for (name, value) in site.command("drbdsetup").get_envs() {
            tmux.env(name, value.unwrap());
        }
        tmux.env("LC_ALL", "C.UTF-8").env_remove("TMUX").current_dir(site.path(""));
        tmux.arg("-S").arg(&socket).args(["-f", "/dev/null", "new-session", "-d"]);
        tmux.args(["-x", &columns.to_string(), "-y", &rows.to_string(), "sh"]);
        let output = tmux.output().expect("tmux must be installed (packaging/setup)");
        assert!(output.status.success(), "{output:?}");
        let terminal = Self { socket };
        // `p` stands for the program.
        let program = env!("CARGO_BIN_EXE_palisade");
        terminal.types(&format!("p() {{ {program} \"$@\"; }}; PS1='> '; clear"));
        terminal.until(|screen| screen == ">");
        terminal
    }

    fn tmux(&self, words: &[&str]) -> String {
        let output = Command::new("tmux").arg("-S").arg(&self.socket).args(words).output().unwrap();
        assert!(output.status.success(), "{words:?}: {output:?}");
        String::from_utf8(output.stdout).unwrap().trim_end().to_owned()
    }

    fn types(&self, line: &str) {
        self.tmux(&["send-keys", "-l", line]);
        self.tmux(&["send-keys", "Enter"]);
    }

    fn screen(&self) -> String {
        self.tmux(&["capture-pane", "-p"])
    }

    /// Waits for a screen.
    #[track_caller]
    fn until(&self, is_wanted: impl Fn(&str) -> bool) -> String {
        let begun = Instant::now();
        loop {
            let screen = self.screen();
            if is_wanted(&screen) {
                return screen;
            }
            assert!(begun.elapsed() < OUTPUT_TIMEOUT, "the screen stays:\n{screen}");
            std::thread::sleep(Duration::from_millis(20));
        }
    }
}

impl Drop for Terminal {
    fn drop(&mut self) {
        let _ = Command::new("tmux").arg("-S").arg(&self.socket).arg("kill-server").output();
    }
}

/// The state with a peer whose volume is like this.
fn peer(name: &str, device: &str) -> String {
    format!(
        r#"[{{"name": "r0", "node-id": 0, "role": "Primary", "devices": [{{"volume": 0, "minor": 1077,
        "disk-state": "UpToDate"}}], "connections": [{{"peer-node-id": 1, "name": "{name}", "connection-state": "Connected",
        "peer-role": "Secondary", "peer_devices": [{{"volume": 0, {device}}}]}}]}}]"#
    )
}

/// 42 % of 100 MiB.
const RESYNC: &str = r#""replication-state": "SyncSource", "peer-disk-state": "Inconsistent", "out-of-sync": 59392,
    "rs-total": 204800, "rs-dt-start-ms": 1, "rs-paused-ms": 0, "rs-dt0-ms": 1, "rs-db0-sectors": 1, "rs-dt1-ms": 1,
    "rs-db1-sectors": 1"#;
const IN_SYNC: &str = r#""replication-state": "Established", "peer-disk-state": "UpToDate""#;
const DIFFERS: &str =
    r#""replication-state": "Established", "peer-disk-state": "UpToDate", "out-of-sync": 12"#;

impl Fixture {
    /// Gives the engine a state, which those who wait are told.
    fn state(&self, state: &str) {
        std::fs::write(self.path("run/new.json"), state).unwrap();
        std::fs::rename(self.path("run/new.json"), self.path("run/state.json")).unwrap();
        self.ok("drbdsetup role r0");
    }
}

#[test]
fn who_waits_for_a_resync_sees_it() {
    let site = Fixture::new();
    site.up();
    site.state(&peer("be\\u001b[2Jta", RESYNC));
    let terminal = Terminal::new(&site, 40, 10);
    terminal.types("p drbdsetup wait-sync-resource r0; echo ended $?");
    let screen = terminal.until(|screen| screen.contains("42 %"));
    assert!(screen.contains("\nr0/0 be\u{fffd}[2Jta 42 % "), "{screen}");
    site.state(&peer("beta", IN_SYNC));
    let screen = terminal.until(|screen| screen.contains("ended 0"));
    assert!(!screen.contains('%'), "{screen}");
    assert!(screen.ends_with("\nended 0\n>"), "{screen}");
}

#[test]
fn an_interrupted_command_leaves_a_clean_terminal() {
    let site = Fixture::new();
    site.up();
    site.state(&peer("beta", RESYNC));
    let terminal = Terminal::new(&site, 80, 10);
    terminal.types("p drbdsetup wait-sync-volume r0 1 0");
    terminal.until(|screen| screen.contains("r0/0 beta 42 %") && screen.contains("[====="));
    terminal.tmux(&["send-keys", "C-c"]);
    let screen = terminal.until(|screen| screen.ends_with("\n>") || screen.ends_with("^C>"));
    assert!(!screen.contains('%'), "{screen}");
}

#[test]
fn metadata_of_a_large_disk_takes_time_and_shows_it() {
    // Reading a bitmap of 15 GiB takes more than a second anywhere.
    let large = |quiet: &str| {
        let site = Fixture::new();
        std::fs::File::create(site.path("large")).unwrap().set_len(15 << 40).unwrap();
        let terminal = Terminal::new(&site, 80, 10);
        terminal.types(&format!("p drbdmeta --force {quiet}- v09 large internal create-md 31"));
        (site, terminal)
    };
    let (_quiet_site, quiet) = large("--quiet ");
    quiet.until(|screen| screen.contains("Writing meta data..."));
    let (_site, terminal) = large("");
    terminal.until(|screen| screen.contains("\nlarge ") && screen.contains(" % ") && screen.contains("/s "));
    // It began first.
    let screen = quiet.screen();
    assert!(screen.ends_with("Writing meta data..."), "{screen}");
    terminal.tmux(&["send-keys", "C-c"]);
    let screen = terminal.until(|screen| screen.ends_with('>'));
    assert!(!screen.contains('%') && !screen.contains("successfully"), "{screen}");
}

#[test]
fn an_upgrade_says_whose_turn_it_is() {
    let site = Fixture::new();
    site.up();
    site.ok("drbdadm primary --force r0");
    let terminal = Terminal::new(&site, 80, 10);
    terminal.types("p upgrade engine r0 gone");
    terminal.until(|screen| screen.contains("r0: upgrading, ") && screen.contains(" s, 1 left"));
    site.ok("drbdadm primary r0");
    let screen = terminal.until(|screen| screen.contains("gone: "));
    assert!(screen.contains("r0: upgraded from version fake to fake in "), "{screen}");
    assert!(screen.contains(" I/O was paused for ") && !screen.contains("upgrading, "), "{screen}");
}

/// Scripts read what they have always read: nothing.
#[test]
fn without_a_terminal_only_the_command_for_watching_tells() {
    let site = Fixture::new();
    site.up();
    site.state(&peer("beta", RESYNC));
    let start =
        |line: &str| site.command(line).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();
    let waits = start("drbdsetup wait-sync-resource r0");
    let quiet = start("monitor watch --quiet r0");
    let mut watch = start("monitor watch r0");
    // It tells after a second, and began last.
    let mut line = String::new();
    let mut told = std::io::BufReader::new(watch.stderr.take().unwrap());
    std::io::BufRead::read_line(&mut told, &mut line).unwrap();
    assert!(line.starts_with("r0/0 beta 42 %"), "{line}");
    site.state(&peer("beta", IN_SYNC));
    for child in [waits, quiet] {
        let output = child.wait_with_output().unwrap();
        assert!(
            output.status.success() && output.stdout.is_empty() && output.stderr.is_empty(),
            "{output:?}"
        );
    }
    let output = watch.wait_with_output().unwrap();
    assert_eq!((output.status.code(), &*output.stdout), (Some(0), &b"r0/0 beta: in sync.\n"[..]));
}

#[test]
fn watching_ends_with_what_was_found() {
    let site = Fixture::new();
    assert_eq!(site.run("monitor watch"), (0, "No resync or verify is running.\n".into(), String::new()));
    let (code, out, err) = site.run("monitor watch r0");
    assert_eq!((code, out.as_str()), (10, ""), "{err}");
    site.up();
    let verify =
        r#""ov-start-sector": 0, "ov-stop-sector": 204800, "ov-position": 1, "ov-left": 1, "ov-skipped": 0"#;
    let verify = format!("{}, {verify}", RESYNC.replace("SyncSource", "VerifyS"));
    let away = peer("beta", IN_SYNC).replace("\"Connected\"", "\"Connecting\"");
    for (state, code, text) in [
        (peer("beta", DIFFERS), 1, "r0/0 beta: verified, 12 KiB out of sync.\n"),
        (peer("beta", IN_SYNC), 0, "r0/0 beta: verified, no differences.\n"),
        (away, 1, "r0/0 beta: the verify was interrupted: the peer is Connecting.\n"),
    ] {
        site.state(&peer("beta", &verify));
        let mut watch =
            site.command("monitor watch r0").stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();
        let mut line = String::new();
        let mut told = std::io::BufReader::new(watch.stderr.take().unwrap());
        std::io::BufRead::read_line(&mut told, &mut line).unwrap();
        assert!(line.starts_with("r0/0 beta verify 99 %"), "{line}");
        site.state(&state);
        let output = watch.wait_with_output().unwrap();
        assert_eq!((output.status.code(), &*output.stdout), (Some(code), text.as_bytes()));
    }
}

#[test]
fn who_waits_for_a_peer_sees_it_unless_there_is_a_question() {
    let site = Fixture::new();
    site.up();
    let terminal = Terminal::new(&site, 80, 20);
    terminal.types("p drbdsetup wait-connect-resource r0");
    terminal.until(|screen| screen.contains("\nr0 beta Connecting"));
    terminal.tmux(&["send-keys", "C-c"]);
    terminal.until(|screen| screen.ends_with('>'));
    terminal.types("clear; p drbdadm -c drbd.conf wait-con-int");
    // A dot a second.
    let screen = terminal.until(|screen| screen.contains("...."));
    assert!(!screen.contains("Connecting"), "{screen}");
    terminal.tmux(&["send-keys", "C-c"]);
}
