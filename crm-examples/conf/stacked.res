# r0 is replicated inside the cluster of alice and bob. r0-far is stacked on top of it, and charlie is at a remote site.
resource r0 {
    options { auto-promote no; }
    net { protocol C; fencing resource-and-stonith; }
    handlers {
        fence-peer "/usr/lib/palisade/crm-fence-peer.9.sh";
        unfence-peer "/usr/lib/palisade/crm-unfence-peer.9.sh";
    }
    device /dev/drbd0 minor 0;
    disk /dev/vg0/r0;
    meta-disk internal;
    on alice { node-id 0; address 10.0.0.1:7789; }
    on bob   { node-id 1; address 10.0.0.2:7789; }
}

resource r0-far {
    options { auto-promote no; }
    net { protocol A; }
    device /dev/drbd10 minor 10;
    meta-disk internal;
    stacked-on-top-of r0 { node-id 0; address 10.0.0.90:7790; }
    on charlie { node-id 1; disk /dev/vg0/r0; address 10.0.1.3:7790; }
}
