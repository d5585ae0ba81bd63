//! The parameters and the meta-data of `ocf:palisade:pgsql`.

use crate::description::{Definition, Description, Kind, operations, optional};

pub const DATA: Definition = optional(
    "pgdata",
    Kind::String,
    "/var/lib/pgsql/data",
    "Data directory",
    "The data directory, as created by initdb.",
);
pub const PGCTL: Definition = optional(
    "pgctl",
    Kind::String,
    "",
    "Path of pg_ctl",
    "The agent runs the postgres program that is next to this pg_ctl. By default, it uses the packaged \
     version that matches the data.",
);
pub const USER: Definition =
    optional("pgdba", Kind::String, "postgres", "System user", "The user that the server runs as.");
pub const CONFIG: Definition = optional(
    "config",
    Kind::String,
    "",
    "Configuration file",
    "By default, postgresql.conf in the data directory.",
);
pub const OPTIONS: Definition = optional(
    "start_opt",
    Kind::String,
    "",
    "Server options",
    "Arguments for postgres. Quotes work as in a shell, but nothing is expanded.",
);
pub const PORT: Definition = optional(
    "pgport",
    Kind::Integer,
    "",
    "Port",
    "The server's port, unless its configuration or start_opt sets one. The monitor uses the port that \
     the server reports.",
);
pub const HOST: Definition = optional(
    "pghost",
    Kind::String,
    "",
    "Host for the monitor",
    "The address or socket directory that the monitor connects to. By default, the one that the server \
     reports.",
);
pub const SOCKET_DIRECTORY: Definition = optional(
    "socketdir",
    Kind::String,
    "",
    "Socket directory",
    "A directory to create for the server's socket. Name it in the configuration or in start_opt too.",
);
pub const LIBRARIES: Definition =
    optional("pglibs", Kind::String, "", "Library path", "LD_LIBRARY_PATH for the server and psql.");
pub const LOG: Definition = optional(
    "logfile",
    Kind::String,
    "",
    "Log file",
    "A file for the server's output, which pgdba must be able to write. By default, the output goes to \
     the system log.",
);
pub const STOP_ESCALATE: Definition = optional(
    "stop_escalate",
    Kind::Integer,
    "90",
    "Seconds for a fast shutdown",
    "Seconds after which a fast shutdown becomes an immediate one. That happens earlier if the stop would \
     time out.",
);
pub const MONITOR_SQL: Definition = optional(
    "monitor_sql",
    Kind::String,
    "",
    "Query for the monitor",
    "A query that each monitor also runs. An SQL error fails the monitor; a refused login or a timeout is \
     only logged.",
);
pub const MONITOR_USER: Definition = optional(
    "monitor_user",
    Kind::String,
    "",
    "Role for the query",
    "The role that runs monitor_sql, or a trivial query if that is not set. By default, pgdba.",
);
pub const MONITOR_PASSWORD: Definition =
    optional("monitor_password", Kind::String, "", "Password for the query", "The password of monitor_user.");
pub const DATABASE: Definition = optional(
    "pgdb",
    Kind::String,
    "template1",
    "Database for the query",
    "The database in which monitor_sql runs.",
);
pub const PSQL: Definition =
    optional("psql", Kind::String, "psql", "Client program", "The client that runs monitor_sql.");

pub const UNSUPPORTED: &str = "\
    ctl_opt rep_mode=none node_list restore_command archive_cleanup_command recovery_end_command \
    master_ip repuser primary_conninfo_opt restart_on_promote=false replication_slot_name tmpdir \
    xlog_check_count crm_attr_timeout stop_escalate_in_slave check_wal_receiver=false";

pub const DESCRIPTION: Description<'static> = Description {
    name: "pgsql",
    short: "Runs a PostgreSQL server",
    long: "Runs PostgreSQL 10 or later on a data directory that moves between nodes. The monitor fails if \
           the server is dead, stopped or hung, but not if it refuses logins or is overloaded. Streaming \
           replication is not managed.",
    parameters: &[
        &DATA,
        &PGCTL,
        &USER,
        &CONFIG,
        &OPTIONS,
        &PORT,
        &HOST,
        &SOCKET_DIRECTORY,
        &LIBRARIES,
        &LOG,
        &STOP_ESCALATE,
        &MONITOR_SQL,
        &MONITOR_USER,
        &MONITOR_PASSWORD,
        &DATABASE,
        &PSQL,
    ],
    operations: &operations(120, 5),
};
