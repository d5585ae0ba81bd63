//! One sentence about every tool, command and option, and what the shells are told beyond the tables.

use clap_complete::Shell;

/// The reference's tools.
pub const TOOLS: &[(&str, &str)] = &[
    ("drbdadm", "Administer the replicated block devices defined in drbd.conf"),
    ("drbdsetup", "Send low-level commands to a replication engine"),
    ("drbdmeta", "Create, inspect and modify the metadata of detached disks"),
];

/// What a tool is for.
pub fn tool(name: &str) -> &'static str {
    text(TOOLS, name)
}

/// What a command does; those of one name do the same in every tool.
pub fn verb(name: &str) -> &'static str {
    text(VERBS, name)
}

/// What an option does.
pub fn flag(name: &str) -> &'static str {
    text(FLAGS, name)
}

fn text(table: &'static [(&str, &'static str)], name: &str) -> &'static str {
    table.iter().find(|(known, _)| *known == name).map_or("", |(_, text)| text)
}

/// Completion of names of resources, which the tables cannot know.
pub fn resources(shell: Shell, tool: &str) -> &'static str {
    match (shell, tool) {
        (Shell::Bash, "drbdadm") => BASH_RESOURCES,
        (Shell::Fish, "drbdadm") => FISH_RESOURCES,
        _ => "",
    }
}

const BASH_RESOURCES: &str = r#"
_drbdadm_with_resources() {
    local word="${COMP_WORDS[COMP_CWORD]}"
    _drbdadm "$@"
    if [[ $COMP_CWORD -gt 1 && $word != -* && ${#COMPREPLY[@]} -le 1 ]]; then
        mapfile -t -O "${#COMPREPLY[@]}" COMPREPLY < <(
            compgen -W "all $(drbdadm sh-resources 2>/dev/null)" -- "$word")
    fi
}
complete -F _drbdadm_with_resources -o bashdefault -o default drbdadm
"#;

const FISH_RESOURCES: &str = "complete -c drbdadm -n 'not __fish_use_subcommand' -f \\
    -a 'all (drbdadm sh-resources 2>/dev/null)'\n";

/// End of every page.
pub const SEE_ALSO: &str = ".SH SEE ALSO\n\\fBdrbdadm\\fR(8), \\fBdrbdsetup\\fR(8), \\fBdrbdmeta\\fR(8), \
\\fBpalisade\\fR(8), \\fBdrbd.conf\\fR(5)\n";

/// palisaded(8). The engine has no table of options: it takes a name.
pub const ENGINE_PAGE: &str = r#".TH PALISADED 8 "" "" "Palisade"
.SH NAME
palisaded \- the replication engine of one resource
.SH SYNOPSIS
\fBpalisaded\fR [\fB\-\-resume\fR | \fB\-\-abandon\fR] \fIRESOURCE\fR
.SH DESCRIPTION
One process serves one resource: it replicates the volumes to the peers and exposes them as /dev/drbdN. It starts
unconfigured: \fBdrbdadm up\fR(8) starts and configures it, and \fBdrbdadm down\fR stops it.
.PP
Under systemd it runs as \fBpalisaded@\fR\fIRESOURCE\fR\fB.service\fR, which restarts the engine after a failure.
The new engine resumes the resource. To restore it manually, run \fBdrbdadm adjust\fR or \fBdrbdadm up\fR.
.SH OPTIONS
.TP
\fB\-\-resume\fR
Take over from an engine that was killed since the last boot: restore its configuration, and reattach any of its block
devices that are waiting for recovery.
.TP
\fB\-\-abandon\fR
Fail the I/O of those devices instead, and exit. The next engine starts unconfigured.
.SH ENVIRONMENT
.TP
\fBPALISADE_SANDBOX\fR
With \fBoff\fR, the engine keeps all capabilities and installs no seccomp filter. See /usr/share/doc/palisade/security.md.
.SH SIGNALS
.TP
\fBSIGTERM\fR, \fBSIGINT\fR
Take the resource down and exit. If a device is in use, the engine keeps serving it.
.SH EXIT STATUS
.TP
0
The resource was taken down.
.TP
1
Fatal error; see the system log.
.TP
2
Another engine is already serving the resource.
.TP
64
Invalid command-line arguments.
.SH FILES
.TP
/run/palisade/\fIRESOURCE\fR.sock
Control socket, used by \fBdrbdsetup\fR(8). Any user can query the state; only root can change it.
.TP
/run/palisade/\fIRESOURCE\fR.exec
Socket of \fBpalisade\-launch\fR, the process that runs the handlers outside the engine's sandbox.
.TP
/run/palisade/\fIRESOURCE\fR.record
Saved engine configuration, used by \fB\-\-resume\fR. Readable only by root, because it contains shared secrets.
.TP
/etc/palisade/palisade.toml
Selects the resources that are served by the DRBD kernel module.
.SH SEE ALSO
\fBdrbdadm\fR(8), \fBdrbdsetup\fR(8), \fBdrbd.conf\fR(5)
"#;

/// Beginning of drbd.conf(5).
pub const CONF_INTRODUCTION: &str = ".SH NAME\ndrbd.conf \\- configuration of replicated block devices\n\
.SH DESCRIPTION\n/etc/drbd.conf and the files it includes define resources: their volumes, the hosts that \
store them, and the connections between them.\n.PP\n\\fBdrbdadm dump\\fR prints the parsed configuration; \
\\fBpalisade config lint\\fR reports errors and risky settings.\n.PP\nOptions are grouped in sections. A section in \
\\fBcommon\\fR applies to all resources; a more specific section overrides it. Numbers accept the suffixes K, M, G \
and s (512\\-byte sectors). \
A boolean option is set by its name alone, with the value \\fIyes\\fR or \\fIno\\fR, \
or with the prefix \\fBno\\-\\fR.\n\
.SH EXAMPLE\n.nf\nresource r0 {\n    device minor 0;\n    disk /dev/vg/r0;\n    on alice { node\\-id 0; address \
192.0.2.1:7788; }\n    on bob { node\\-id 1; address 192.0.2.2:7788; }\n}\n.fi\n";

const VERBS: &[(&str, &str)] = &[
    ("adjust", "Apply the configuration to the running resources"),
    ("adjust-with-progress", "Apply the configuration like adjust, showing progress"),
    ("after-resync-target", "Run the handler with this name"),
    ("apply-al", "Apply the activity log to the bitmap"),
    ("attach", "Attach the backing disk"),
    ("before-resync-source", "Run the handler with this name"),
    ("before-resync-target", "Run the handler with this name"),
    ("check-resize", "Move the metadata of a disk that was resized while detached"),
    ("connect", "Connect to peers"),
    ("create-md", "Create metadata on backing disks"),
    ("cstate", "Print connection states"),
    ("del-minor", "Remove a volume"),
    ("del-path", "Remove a path to a peer"),
    ("del-peer", "Remove a peer connection"),
    ("del-resource", "Remove a resource"),
    ("detach", "Detach the backing disk"),
    ("disconnect", "Disconnect from peers"),
    ("disconnected", "Run the handler with this name"),
    ("disk-options", "Change the options of attached disks"),
    ("down", "Take resources down"),
    ("dstate", "Print disk states"),
    ("dump", "Print the configuration"),
    ("dump-md", "Print metadata"),
    ("dump-superblock", "Print the metadata superblock"),
    ("dump-xml", "Print the configuration as XML"),
    ("events2", "Print events as they happen"),
    ("fence-peer", "Run the handler with this name"),
    ("forget-peer", "Remove a peer from the metadata"),
    ("get-gi", "Print the data generation identifiers"),
    ("hexdump-superblock", "Print the superblock in hexadecimal"),
    ("hidden-commands", "List additional commands"),
    ("initial-split-brain", "Run the handler with this name"),
    ("invalidate", "Discard the local data and resync it from a peer"),
    ("invalidate-remote", "Discard a peer's data and resync it from this node"),
    ("local-io-error", "Run the handler with this name"),
    ("net-options", "Change connection options"),
    ("new-current-uuid", "Generate a new current UUID"),
    ("new-minor", "Add a volume to a resource"),
    ("new-path", "Add a path to a peer"),
    ("new-peer", "Add a peer to a resource"),
    ("new-resource", "Create a resource"),
    ("out-of-sync", "Run the handler with this name"),
    ("outdate", "Mark the local data as outdated"),
    ("pause-sync", "Pause a resync"),
    ("peer-device-options", "Change peer device options"),
    ("peer-role", "Print the role of a peer"),
    ("pri-lost", "Run the handler with this name"),
    ("pri-lost-after-sb", "Run the handler with this name"),
    ("pri-on-incon-degr", "Run the handler with this name"),
    ("primary", "Promote resources"),
    ("proxy-down", "Take proxies down"),
    ("proxy-up", "Bring proxies up"),
    ("quorum-lost", "Run the handler with this name"),
    ("read-dev-uuid", "Print the device UUID"),
    ("rename-resource", "Rename a running resource"),
    ("repair-md", "Repair metadata"),
    ("resize", "Resize volumes to match their backing disks"),
    ("resource-options", "Change resource options"),
    ("restore-md", "Restore metadata from a dump"),
    ("resume-io", "Resume I/O on a volume"),
    ("resume-sync", "Resume a paused resync"),
    ("role", "Print roles"),
    ("secondary", "Demote resources"),
    ("set-gi", "Set the data generation identifiers"),
    ("sh-dev", "Print devices"),
    ("sh-ip", "Print local IP addresses"),
    ("sh-list-adjustable", "List the resources that adjust would change"),
    ("sh-list-config-file", "Print the file and line that define each resource"),
    ("sh-ll-dev", "Print backing devices"),
    ("sh-lr-of", "Print the lower resource"),
    ("sh-md-dev", "Print metadata devices"),
    ("sh-md-idx", "Print metadata indexes"),
    ("sh-minor", "Print minor numbers"),
    ("sh-mod-parms", "Print kernel module parameters"),
    ("sh-nop", "Check the configuration"),
    ("sh-resource", "Print the name of the resource"),
    ("sh-resources", "List resource names"),
    ("sh-udev", "Print symlink names for udev"),
    ("show", "Print the running configuration"),
    ("show-gi", "Print and explain the data generation identifiers"),
    ("split-brain", "Run the handler with this name"),
    ("status", "Print the status"),
    ("suspend-io", "Suspend I/O on a volume"),
    ("unfence-peer", "Run the handler with this name"),
    ("up", "Bring resources up"),
    ("verify", "Start an online verify against the peers"),
    ("verify-dump", "Check the syntax of a metadata dump"),
    ("wait-con-int", "Wait interactively for peers at boot"),
    ("wait-connect", "Wait until peers are connected"),
    ("wait-connect-connection", "Wait until a peer is connected"),
    ("wait-connect-resource", "Wait until all peers are connected"),
    ("wait-connect-volume", "Wait until a volume is connected to a peer"),
    ("wait-sync", "Wait for resyncs to finish"),
    ("wait-sync-connection", "Wait for the resyncs with a peer to finish"),
    ("wait-sync-resource", "Wait for all resyncs to finish"),
    ("wait-sync-volume", "Wait for the resync of a volume to finish"),
    ("wipe-md", "Remove metadata"),
    ("write-dev-uuid", "Set the device UUID"),
];

const FLAGS: &[(&str, &str)] = &[
    ("al-stripe-size-kB", "Activity log stripe size"),
    ("al-stripes", "Number of activity log stripes"),
    ("assume-clean", "Do not resync the new space"),
    ("assume-peer-has-space", "Assume that the peers have enough space"),
    ("bdev-freeze", "Freeze the mounted file systems first"),
    ("bitmap-block-size", "Bytes covered by each bitmap bit"),
    ("clear-bitmap", "Clear the bitmap"),
    ("color", "When to use color: auto, always or never"),
    ("config-file", "Configuration file to use"),
    ("config-to-exclude", "Configuration file to exclude"),
    ("config-to-test", "Additional configuration file to check"),
    ("consistent", "Mark the data as Consistent"),
    ("diff", "Show old and new values"),
    ("discard-my-data", "Discard local changes after a split brain"),
    ("diskful-peers", "Node IDs of diskful peers"),
    ("diskless", "Mark the volume as intentionally diskless"),
    ("drbd-proxy-ctl", "Program to run for drbd-proxy-ctl"),
    ("drbdmeta", "Program to run for drbdmeta"),
    ("drbdsetup", "Program to run for drbdsetup"),
    ("dry-run", "Print the commands without running them"),
    ("effective-size", "Effective device size to record in the metadata"),
    ("force", "Force the operation, even if data may be lost"),
    ("force-resync", "Force a full resync"),
    ("full", "Print all fields of each object"),
    ("help", "Print help"),
    ("ignore-sanity-checks", "Continue even if sanity checks fail"),
    ("initial-current-uuid", "Initial current UUID"),
    ("initialize-bitmap", "Bitmap initialization method"),
    ("json", "Print JSON"),
    ("max-peers", "Number of peers to reserve bitmap space for"),
    ("node-id", "Node ID"),
    ("now", "Print the current state and exit"),
    ("output-format", "Output format: binary, hex or json"),
    ("peer-max-bio-size", "Maximum I/O request size of the peers"),
    ("peers-outdated", "Mark the peers as Outdated"),
    ("poll", "Print an update when 'n' is read from standard input"),
    ("quiet", "Print less output"),
    ("rcvbuf", "Size of the receive buffer"),
    ("reset-bitmap", "Resync all blocks (with =no, only those marked out of sync)"),
    ("rotate-uuids", "Start a new data generation"),
    ("set-defaults", "Reset unspecified options to their defaults"),
    ("setup-option", "Option to pass to the back-end tool"),
    ("sh-varname", "Name of the shell variable to print"),
    ("show-defaults", "Include options that have their default value"),
    ("size", "New device size"),
    ("skip-disk", "Do not adjust disks"),
    ("skip-net", "Do not adjust connections"),
    ("stacked", "Operate on stacked resources"),
    ("start", "Sector at which to start"),
    ("statistics", "Print statistics"),
    ("stop", "Sector at which to stop"),
    ("sync-from-peer-node-id", "Node ID of the peer to resync from"),
    ("tentative", "Report what would happen without doing it"),
    ("timestamps", "Print the time of each event"),
    ("uptodate", "Mark the data as UpToDate"),
    ("var-lib-drbd", "Directory that records the last known size of each backing disk"),
    ("verbose", "Print more detail"),
    ("version", "Print the version"),
];
