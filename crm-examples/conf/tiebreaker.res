# Two nodes with disks, and a diskless tiebreaker.
resource r0 {
    options { quorum majority; on-no-quorum io-error; auto-promote no; }
    device /dev/drbd0 minor 0;
    disk /dev/vg0/r0;
    meta-disk internal;
    on alice   { node-id 0; address 10.0.0.1:7789; }
    on bob     { node-id 1; address 10.0.0.2:7789; }
    on charlie { node-id 2; address 10.0.0.3:7789; disk none; }
    connection-mesh { hosts alice bob charlie; }
}
