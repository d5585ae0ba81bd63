//! One sentence about every tool, command and option, and what the shells are told beyond the tables.

use clap_complete::Shell;

/// The reference's tools.
pub const TOOLS: &[(&str, &str)] = &[
    ("drbdadm", "Administer replicated block devices by their configuration"),
    ("drbdsetup", "Give low-level commands to a replication engine"),
    ("drbdmeta", "Work on the metadata of disks that are not attached"),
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
\fBpalisaded\fR [\fB\-\-resume\fR] \fIRESOURCE\fR
.SH DESCRIPTION
One process serves one resource: it replicates the volumes to the peers and offers them as /dev/drbdN. It starts
without a resource; \fBdrbdadm up\fR(8) starts it, tells it what is configured, and \fBdrbdadm down\fR ends it.
.PP
Where systemd runs, it is the service \fBpalisaded@\fR\fIRESOURCE\fR\fB.service\fR. An engine that ended by a
failure is started again, without its resource; \fBdrbdadm adjust\fR or \fBdrbdadm up\fR brings that back.
.SH OPTIONS
.TP
\fB\-\-resume\fR
Go on with what an engine that was killed in this boot left of the resource: its configuration, and its devices if they
wait.
.SH SIGNALS
.TP
\fBSIGTERM\fR, \fBSIGINT\fR
Take the resource down and end. A device that is in use is served on.
.SH EXIT STATUS
.TP
0
The resource was taken down.
.TP
1
The engine could not go on; the system log says why.
.TP
2
Another engine serves the resource.
.TP
64
The arguments make no sense.
.SH FILES
.TP
/run/palisade/\fIRESOURCE\fR.sock
Where the engine is spoken to; \fBdrbdsetup\fR(8) does. Everybody may read the state, only root changes it.
.TP
/run/palisade/\fIRESOURCE\fR.record
How the engine is configured, for \fB\-\-resume\fR. Only root can read it: shared secrets are in it.
.TP
/etc/palisade/palisade.toml
Says which resources the kernel's DRBD serves.
.SH SEE ALSO
\fBdrbdadm\fR(8), \fBdrbdsetup\fR(8), \fBdrbd.conf\fR(5)
"#;

/// Beginning of drbd.conf(5).
pub const CONF_INTRODUCTION: &str = ".SH NAME\ndrbd.conf \\- configuration of replicated block devices\n\
.SH DESCRIPTION\nThe file /etc/drbd.conf, and what it includes, describes resources: their volumes, the hosts that \
keep them, and how these are connected.\n.PP\n\\fBdrbdadm dump\\fR prints the configuration as it is understood, \
\\fBpalisade lint\\fR says what is wrong or dangerous in it.\n.PP\nOptions stand in sections. A section in \
\\fBcommon\\fR is for all resources; a narrower one wins. A number may end in K, M, G or s (sectors of 512 bytes). \
A switch is set by its name, by \\fIyes\\fR or \\fIno\\fR, or by \\fBno\\-\\fR in front of its name.\n\
.SH EXAMPLE\n.nf\nresource r0 {\n    device minor 0;\n    disk /dev/vg/r0;\n    on alice { node\\-id 0; address \
192.0.2.1:7788; }\n    on bob { node\\-id 1; address 192.0.2.2:7788; }\n}\n.fi\n";

const VERBS: &[(&str, &str)] = &[
    ("adjust", "Bring what runs in line with the configuration"),
    ("adjust-with-progress", "As adjust, and show progress"),
    ("after-resync-target", "Run the handler of this name"),
    ("apply-al", "Apply the activity log to the bitmap"),
    ("attach", "Attach the backing disk"),
    ("before-resync-source", "Run the handler of this name"),
    ("before-resync-target", "Run the handler of this name"),
    ("check-resize", "Adapt metadata to a disk that was resized while detached"),
    ("connect", "Connect to peers"),
    ("create-md", "Create metadata on backing disks"),
    ("cstate", "Print connection states"),
    ("del-minor", "Remove a volume"),
    ("del-path", "Remove a path to a peer"),
    ("del-peer", "Forget a peer"),
    ("del-resource", "Remove a resource"),
    ("detach", "Detach the backing disk"),
    ("disconnect", "Disconnect from peers"),
    ("disconnected", "Run the handler of this name"),
    ("disk-options", "Set options of attached disks"),
    ("down", "Take resources down"),
    ("dstate", "Print disk states"),
    ("dump", "Print the configuration"),
    ("dump-md", "Print metadata"),
    ("dump-superblock", "Print the superblock of metadata"),
    ("dump-xml", "Print the configuration as XML"),
    ("events2", "Print events as they happen"),
    ("fence-peer", "Run the handler of this name"),
    ("forget-peer", "Remove what is kept about a peer"),
    ("get-gi", "Print the generation of the data"),
    ("hexdump-superblock", "Print the superblock in hexadecimal"),
    ("hidden-commands", "List further commands"),
    ("initial-split-brain", "Run the handler of this name"),
    ("invalidate", "Declare the local data bad and get it from a peer"),
    ("invalidate-remote", "Declare a peer's data bad and send it"),
    ("local-io-error", "Run the handler of this name"),
    ("net-options", "Set options of connections"),
    ("new-current-uuid", "Begin a new generation of the data"),
    ("new-minor", "Make a volume known"),
    ("new-path", "Add a path to a peer"),
    ("new-peer", "Make a peer known"),
    ("new-resource", "Make a resource known"),
    ("out-of-sync", "Run the handler of this name"),
    ("outdate", "Mark the local data as outdated"),
    ("pause-sync", "Pause a resync"),
    ("peer-device-options", "Set options of the volumes of peers"),
    ("peer-role", "Print the role of a peer"),
    ("pri-lost", "Run the handler of this name"),
    ("pri-lost-after-sb", "Run the handler of this name"),
    ("pri-on-incon-degr", "Run the handler of this name"),
    ("primary", "Promote resources"),
    ("proxy-down", "Take proxies down"),
    ("proxy-up", "Bring proxies up"),
    ("quorum-lost", "Run the handler of this name"),
    ("read-dev-uuid", "Print the identifier of the disk"),
    ("rename-resource", "Give a running resource another name"),
    ("repair-md", "Repair metadata"),
    ("resize", "Use the size the backing disks have now"),
    ("resource-options", "Set options of resources"),
    ("restore-md", "Write metadata from a dump"),
    ("resume-io", "Let the I/O of a volume go on"),
    ("resume-sync", "Go on with a resync"),
    ("role", "Print roles"),
    ("secondary", "Demote resources"),
    ("set-gi", "Set the generation of the data"),
    ("sh-dev", "Print devices"),
    ("sh-ip", "Print own addresses"),
    ("sh-list-adjustable", "Print resources that adjust can handle"),
    ("sh-list-config-file", "Print where resources are defined"),
    ("sh-ll-dev", "Print backing devices"),
    ("sh-lr-of", "Print the lower resource"),
    ("sh-md-dev", "Print metadata devices"),
    ("sh-md-idx", "Print indices of metadata"),
    ("sh-minor", "Print minors"),
    ("sh-mod-parms", "Print parameters of the module"),
    ("sh-nop", "Check the configuration"),
    ("sh-resource", "Print the name of the resource"),
    ("sh-resources", "Print names of resources"),
    ("sh-udev", "Print links for udev"),
    ("show", "Print what is configured in the engine"),
    ("show-gi", "Print and explain the generation of the data"),
    ("split-brain", "Run the handler of this name"),
    ("status", "Print the status"),
    ("suspend-io", "Suspend the I/O of a volume"),
    ("unfence-peer", "Run the handler of this name"),
    ("up", "Bring resources up"),
    ("verify", "Compare the data of this node and its peers"),
    ("verify-dump", "Check a dump"),
    ("wait-con-int", "Wait for connections at start-up"),
    ("wait-connect", "Wait until peers are connected"),
    ("wait-connect-connection", "Wait until a peer is connected"),
    ("wait-connect-resource", "Wait until all peers are connected"),
    ("wait-connect-volume", "Wait until a volume of a peer is connected"),
    ("wait-sync", "Wait until resyncs are over"),
    ("wait-sync-connection", "Wait until the resyncs with a peer are over"),
    ("wait-sync-resource", "Wait until all resyncs are over"),
    ("wait-sync-volume", "Wait until the resync of a volume is over"),
    ("wipe-md", "Remove metadata"),
    ("write-dev-uuid", "Set the identifier of the disk"),
];

const FLAGS: &[(&str, &str)] = &[
    ("al-stripe-size-kB", "Size of a stripe of the activity log"),
    ("al-stripes", "Stripes of the activity log"),
    ("assume-clean", "Do not resync the new space"),
    ("assume-peer-has-space", "Believe that the peers have space"),
    ("bdev-freeze", "Freeze the file system above"),
    ("bitmap-block-size", "Bytes a bit stands for"),
    ("clear-bitmap", "Clear the bitmap"),
    ("color", "Use colours: auto, always or never"),
    ("config-file", "Configuration to use"),
    ("config-to-exclude", "File to leave out"),
    ("config-to-test", "Further file to check"),
    ("consistent", "Note the data as consistent"),
    ("diff", "Print what changed"),
    ("discard-my-data", "Give up local changes after a split brain"),
    ("diskful-peers", "Node ids of peers with disks"),
    ("diskless", "Stay without a disk on purpose"),
    ("drbd-proxy-ctl", "Program to run for drbd-proxy-ctl"),
    ("drbdmeta", "Program to run for drbdmeta"),
    ("drbdsetup", "Program to run for drbdsetup"),
    ("dry-run", "Print the commands, run nothing"),
    ("effective-size", "Size to note"),
    ("force", "Do it even where data may be lost"),
    ("force-resync", "Resync everything"),
    ("full", "Print everything of each object"),
    ("help", "Print help"),
    ("ignore-sanity-checks", "Go on where checks fail"),
    ("initial-current-uuid", "Generation to begin with"),
    ("initialize-bitmap", "How to fill the bitmap"),
    ("json", "Print JSON"),
    ("max-peers", "Peers to make room for"),
    ("node-id", "Node id"),
    ("now", "Print what is there and end"),
    ("output-format", "binary, hex or json"),
    ("peer-max-bio-size", "Largest request of peers"),
    ("peers-outdated", "Note the peers as outdated"),
    ("poll", "Print everything again on input"),
    ("quiet", "Say less"),
    ("rcvbuf", "Size of the receive buffer"),
    ("reset-bitmap", "Resync everything (no: only what is marked)"),
    ("rotate-uuids", "Begin a new generation"),
    ("set-defaults", "Reset what is not given"),
    ("setup-option", "Option to pass on"),
    ("sh-varname", "Name of the shell variable to print"),
    ("show-defaults", "Print defaults too"),
    ("size", "Size to use"),
    ("skip-disk", "Leave disks alone"),
    ("skip-net", "Leave connections alone"),
    ("stacked", "Work on stacked resources"),
    ("start", "First sector"),
    ("statistics", "Print statistics"),
    ("stop", "Last sector"),
    ("sync-from-peer-node-id", "Node to get the data from"),
    ("tentative", "Only try"),
    ("timestamps", "Print the time of each event"),
    ("uptodate", "Note the data as UpToDate"),
    ("var-lib-drbd", "Folder of notes about disks"),
    ("verbose", "Print more"),
    ("version", "Print the version"),
];
