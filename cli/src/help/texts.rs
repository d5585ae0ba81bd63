//! The parts of manual pages and completions that are not generated.

use clap_complete::Shell;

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
