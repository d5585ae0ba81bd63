# Two nodes under Pacemaker, which needs fencing devices (example stonith).
resource r0 {
    options { auto-promote no; }
    net { fencing resource-and-stonith; }
    handlers {
        fence-peer "/usr/lib/palisade/crm-fence-peer.9.sh --require-confirmed-peer";
        unfence-peer "/usr/lib/palisade/crm-unfence-peer.9.sh";
    }
    device /dev/drbd0 minor 0;
    disk /dev/vg0/r0;
    meta-disk internal;
    on alice { node-id 0; address 10.0.0.1:7789; }
    on bob   { node-id 1; address 10.0.0.2:7789; }
}
