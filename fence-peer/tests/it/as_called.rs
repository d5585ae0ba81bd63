//! The program as DRBD calls it: by name, with its environment, tools on PATH, `/proc/drbd` of 8.4.

use std::io::{Read, Write};
use std::os::unix::fs::symlink;
use std::os::unix::net::{UnixListener, UnixStream};
use std::path::Path;
use std::process::Command;

use palisade_control::{
    ClientMessage, FrameDecoder, PROTOCOL_VERSION, Payload, Reply, ServerMessage, encode,
};

/// As recorded from 8.4.11.
const PROC: &str = "version: 8.4.11 (api:1/proto:86-101)\n\
    srcversion: F73C670A7EC572DB9CF3E5B \n \
    0: cs:WFConnection ro:Primary/Unknown ds:UpToDate/DUnknown C r-----\n    ns:0 nr:0 oos:0\n \
    1: cs:WFConnection ro:Primary/Unknown ds:UpToDate/DUnknown C r-----\n    ns:0 nr:0 oos:0\n\
    12: cs:WFConnection ro:Primary/Unknown ds:Inconsistent/DUnknown C r-----\n    ns:0 nr:0 oos:0\n";

fn handler(dir: &Path, name: &str, args: &[&str], vars: &[(&str, &str)]) -> Option<i32> {
    let link = dir.join(name);
    if !link.exists() {
        symlink(env!("CARGO_BIN_EXE_palisade-fence-peer"), &link).unwrap();
    }
    let mut command = Command::new(link);
    command
        .args(args)
        .env_clear()
        .env("PATH", dir)
        .env("PALISADE_PROC_DRBD", dir.join("proc"))
        .env("PALISADE_CONFIG", dir.join("none"));
    command.envs(vars.iter().copied()).status().unwrap().code()
}

/// The state is that of a real 8.4.
#[test]
fn handlers_that_shoot_read_the_state_of_84() {
    let dir = tempfile::tempdir().unwrap();
    std::fs::write(dir.path().join("proc"), PROC).unwrap();
    let program = |name: &str, script: &str| {
        let path = dir.path().join(name);
        palisade_testing::write_executable(&path, format!("#!/bin/sh\n{script}\n"));
    };
    program("stonith_admin", "[ \"$*\" = '--tolerance 5s --tag drbd --fence bob' ]");
    program("cman_tool", "echo '2 X'");
    program("fence_tool", "echo 'victim now 0'");
    program("fence_node", "[ \"$*\" = '-v bob' ]");
    for name in ["stonith_admin-fence-peer.sh", "rhcs_fence"] {
        let with = |minors| {
            let vars = [("DRBD_PEERS", "bob"), ("DRBD_RESOURCE", "r0"), ("DRBD_MINOR", minors)];
            handler(dir.path(), name, &[], &vars)
        };
        assert_eq!(with("0 1"), Some(7), "{name}");
        assert_eq!(with("0 12"), Some(1), "{name}: 12 is Inconsistent");
        assert_eq!(with("0 2"), Some(1), "{name}: 2 is not configured");
        assert_eq!(with(""), Some(1), "{name}");
    }
}

/// The bundled engine serves a resource beside a kernel that has the module of 8.4 loaded.
#[test]
fn a_resource_that_84_does_not_have_is_asked_of_the_bundled_engine() {
    let dir = tempfile::tempdir().unwrap();
    std::fs::write(dir.path().join("proc"), PROC).unwrap();
    let stonith = dir.path().join("stonith_admin");
    palisade_testing::write_executable(&stonith, "#!/bin/sh\n");
    let listener = UnixListener::bind(dir.path().join("r0.sock")).unwrap();
    std::thread::spawn(move || {
        for stream in listener.incoming() {
            serve(stream.unwrap());
        }
    });
    let run = dir.path().to_str().unwrap();
    let with = |minors| {
        let vars = [
            ("DRBD_PEERS", "bob"),
            ("DRBD_RESOURCE", "r0"),
            ("DRBD_MINOR", minors),
            ("PALISADE_RUNTIME_DIR", run),
        ];
        handler(dir.path(), "stonith_admin-fence-peer.sh", &[], &vars)
    };
    assert_eq!(with("5"), Some(7));
    assert_eq!(with("12"), Some(1), "the kernel has it, and its disk is Inconsistent");
}

/// An engine whose disk is UpToDate.
fn serve(mut stream: UnixStream) {
    let mut decoder = FrameDecoder::new();
    let mut chunk = [0; 512];
    while let Ok(n @ 1..) = stream.read(&mut chunk) {
        decoder.push(&chunk[..n]);
        while let Some(message) = decoder.next_message().unwrap() {
            let answer = match message {
                ClientMessage::Request { id, .. } => {
                    let status = r#"{"name":"r0","node-id":0,"role":"Primary","connections":[],
                        "devices":[{"volume":0,"minor":5,"disk-state":"UpToDate"}]}"#;
                    let status = serde_json::from_str(status).unwrap();
                    ServerMessage::Reply { id, reply: Reply::with(Payload::Status(Some(status))) }
                }
                _ => ServerMessage::Hello {
                    protocol: PROTOCOL_VERSION,
                    resource: "r0".into(),
                    version: "1".into(),
                },
            };
            stream.write_all(&encode(&answer).unwrap()).unwrap();
        }
    }
}

#[test]
fn every_name_explains_itself() {
    let dir = tempfile::tempdir().unwrap();
    for name in
        ["stonith_admin-fence-peer.sh", "outdate-peer.sh", "rhcs_fence", "tnf-drbd-fence.py", "outdater"]
    {
        assert_eq!(handler(dir.path(), name, &["--help"], &[]), Some(0), "{name}");
    }
    assert_eq!(handler(dir.path(), "outdate-peer.sh", &[], &[]), Some(10));
    assert_eq!(handler(dir.path(), "unknown", &[], &[]), Some(1));
}
