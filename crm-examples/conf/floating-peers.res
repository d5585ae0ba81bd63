# Two clusters, each with a disk shared by all its nodes. Each address floats within its cluster.
resource r0 {
    options { auto-promote no; }
    net { protocol A; }
    device /dev/drbd0 minor 0;
    disk /dev/disk/by-id/scsi-san-r0;
    meta-disk internal;
    floating 10.0.0.90:7789 { node-id 0; }
    floating 10.0.1.90:7789 { node-id 1; }
}
