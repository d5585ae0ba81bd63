//! A repository in S3, and two versions of restic.

use super::*;

/// MinIO, and the newest restic on alice beside Debian's on bob.
#[test]
#[ignore = "needs programs from conda-forge: see ocf-tests/tiers.toml"]
fn a_schedule_keeps_backups_in_s3() {
    let _turn = Turn::take().unwrap();
    let lab = servers();
    install(&lab, "charlie", "minio");
    install(&lab, "alice", "restic");
    let server = "systemd-run -E MINIO_ROOT_USER=palisade -E MINIO_ROOT_PASSWORD=top/secret -E MINIO_UPDATE=off -E HOME=/root \
                  minio server --address :9000 /srv/s3";
    succeeds(&lab, "charlie", server);
    shows(&lab, "charlie", "journalctl -t minio", "API: ");
    create_volume(&lab, "");
    scramble(&lab, "alice", 0, 32);

    let setup = "set web --repository s3:http://charlie:9000/bucket --password-file /root/password --env-file /root/s3";
    lab.write("alice", "/root/s3", "AWS_ACCESS_KEY_ID=palisade\nAWS_SECRET_ACCESS_KEY=mistyped\n").unwrap();
    refused(&lab, "alice", setup, "signature");
    lab.write(
        "alice",
        "/root/s3",
        "export AWS_ACCESS_KEY_ID=palisade\r\nexport AWS_SECRET_ACCESS_KEY='top/secret'\r\n",
    )
    .unwrap();
    backup(&lab, "alice", setup);
    let (manual, wanted) = (create(&lab, "bob", "web").id, on_disk(&lab, "alice", "web", 32));
    for (reader, other) in [("alice", "bob"), ("bob", "alice")] {
        succeeds(&lab, reader, "palisade drbdadm secondary web");
        succeeds(&lab, other, "palisade drbdadm primary web");
        scramble(&lab, other, 5, 1);
        let created = create(&lab, other, "web");
        assert_eq!((&*created.node, created.read), (reader, MIB));
        backup(&lab, reader, "verify web");
        backup(&lab, reader, &format!("delete web {} --yes", created.id));
    }
    succeeds(&lab, "alice", "palisade drbdadm secondary web");

    backup(&lab, "alice", "set web --every 1m --keep 1");
    shows(&lab, "alice", "journalctl -t palisade; ssh bob journalctl -t palisade", "deleted backup");
    backup(&lab, "alice", "set web --no-schedule");
    until("the end of the run", || shell(&lab, "alice", "palisade backup verify web --all").success);
    let left = ids(&lab, "alice");
    assert!(left.len() == 2 && left[0] == manual, "{left:?}");
    backup(&lab, "alice", &format!("restore web {manual} --yes"));
    assert_eq!(on_disk(&lab, "bob", "web", 32), wanted);
}
