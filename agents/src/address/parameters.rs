//! The parameters and the meta-data of `ocf:palisade:IPaddr2`.

use crate::description::{Definition, Description, Kind, operations, optional, required};

pub const IP: Definition = required("ip", "Address", "The IPv4 or IPv6 address, without a prefix length.");
pub const NIC: Definition = optional(
    "nic",
    Kind::String,
    "",
    "Interface",
    "By default, the interface that has an address in the same network.",
);
pub const NETMASK: Definition = optional(
    "cidr_netmask",
    Kind::String,
    "",
    "Prefix length",
    "A number of bits, or a dotted IPv4 mask. By default, that of the interface's network.",
);
pub const BROADCAST: Definition = optional(
    "broadcast",
    Kind::String,
    "",
    "Broadcast address",
    "An IPv4 address, + for the last address of the network (the default), or - for the first.",
);
pub const LABEL: Definition =
    optional("iflabel", Kind::String, "", "Label", "Labels an IPv4 address as INTERFACE:LABEL.");
pub const LEASE: Definition = optional(
    "lease",
    Kind::Integer,
    "5",
    "Lifetime in seconds",
    "Seconds after which a hung node loses the address: at least 2, or 0 for a permanent address.",
);
pub const CHECK_LINK: Definition = optional(
    "check_link",
    Kind::Boolean,
    "true",
    "Fail without a carrier",
    "Whether start and monitor fail after two seconds without a carrier. Turn it off if ocf:palisade:link \
     places the resource.",
);
pub const CHECK_CONFLICT: Definition = optional(
    "check_conflict",
    Kind::Boolean,
    "true",
    "Refuse an address that is in use",
    "Whether the first start after a boot fails if a host outside the cluster answers for the address. Turn \
     it off only if a router answers on behalf of this node.",
);
pub const ARP_INTERVAL: Definition = optional(
    "arp_interval",
    Kind::Integer,
    "200",
    "Interval of announcements",
    "Milliseconds between two announcements.",
);
pub const ARP_COUNT: Definition = optional(
    "arp_count",
    Kind::Integer,
    "5",
    "Minimum number of announcements",
    "Announcements continue for this many intervals, and at least until two seconds after a former \
     holder's lease has expired.",
);
pub const NO_PREFIX_ROUTE: Definition = optional(
    "noprefixroute",
    Kind::Boolean,
    "false",
    "Add no route",
    "Do not add a route to the address's network.",
);
pub const PREFERRED: Definition = optional(
    "preferred_lft",
    Kind::String,
    "forever",
    "Preferred lifetime",
    "Either forever, or 0 to keep outgoing IPv6 connections from using the address.",
);

pub const UNSUPPORTED: &str = "\
    lvs_support=false lvs_ipv6_addrlabel=false lvs_ipv6_addrlabel_value=99 mac clusterip_hash \
    unique_clone_address=false arp_count_refresh=0 arp_bg=true arp_sender send_arp_opts \
    flush_routes=false run_arping=false nodad=true network_namespace monitor_retries=1 table metric \
    proto";

pub const DESCRIPTION: Description<'static> = Description {
    name: "IPaddr2",
    short: "Holds a virtual IPv4 or IPv6 address",
    long: "Adds an address to an interface, and announces it with gratuitous ARP or unsolicited neighbour \
           advertisements. The address is a lease that a background process renews, so the kernel removes \
           it from a node that hangs. It stays during maintenance mode and a restart of Pacemaker.",
    parameters: &[
        &IP,
        &NIC,
        &NETMASK,
        &BROADCAST,
        &LABEL,
        &LEASE,
        &CHECK_LINK,
        &CHECK_CONFLICT,
        &ARP_INTERVAL,
        &ARP_COUNT,
        &NO_PREFIX_ROUTE,
        &PREFERRED,
    ],
    operations: &operations(20, 2),
};
