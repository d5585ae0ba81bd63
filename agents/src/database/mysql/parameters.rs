//! The parameters and the meta-data of `ocf:palisade:mysql`.

use crate::description::{Definition, Description, Kind, operations, optional};

pub const DATA: Definition = optional(
    "datadir",
    Kind::String,
    "/var/lib/mysql",
    "Data directory",
    "The data directory. It must be initialised.",
);
pub const BINARY: Definition = optional(
    "binary",
    Kind::String,
    "",
    "Server program",
    "By default mariadbd or mysqld, without the script mysqld_safe.",
);
pub const CONFIG: Definition = optional(
    "config",
    Kind::String,
    "",
    "Configuration file",
    "The only option file to read. By default, the server reads its usual ones.",
);
pub const USER: Definition =
    optional("user", Kind::String, "mysql", "System user", "The user that the server runs as.");
pub const GROUP: Definition = optional(
    "group",
    Kind::String,
    "",
    "System group",
    "The group that the server runs as. By default, that of the user.",
);
pub const LOG: Definition = optional(
    "log",
    Kind::String,
    "",
    "Error log",
    "The error log. By default, the one in the configuration, or else the system log.",
);
pub const PID: Definition = optional(
    "pid",
    Kind::String,
    "/var/run/mysqld/mysqld.pid",
    "PID file",
    "The PID file. Its directory is created if it is missing.",
);
pub const SOCKET: Definition = optional(
    "socket",
    Kind::String,
    "/var/run/mysqld/mysqld.sock",
    "Socket",
    "The Unix socket. Its directory is created if it is missing.",
);
pub const OPTIONS: Definition = optional(
    "additional_parameters",
    Kind::String,
    "",
    "Server options",
    "Further arguments for the server. Quotes work as in a shell, but nothing is expanded.",
);
pub const TEST_TABLE: Definition = optional(
    "test_table",
    Kind::String,
    "",
    "Table for the monitor",
    "DATABASE.TABLE, from which each monitor also reads a row. An SQL error fails the monitor; a refused \
     login or a timeout is only logged.",
);
pub const TEST_USER: Definition = optional(
    "test_user",
    Kind::String,
    "root",
    "Account for the query",
    "The account that reads test_table.",
);
pub const TEST_PASSWORD: Definition =
    optional("test_passwd", Kind::String, "", "Password for the query", "The password of test_user.");
pub const CLIENT: Definition = optional(
    "client_binary",
    Kind::String,
    "",
    "Client program",
    "The client that reads test_table. By default mariadb or mysql.",
);

pub const UNSUPPORTED: &str = "\
    enable_creation=false replication_user replication_passwd replication_port \
    replication_require_ssl=false replication_master_ssl_ca replication_master_ssl_cert \
    replication_master_ssl_key max_slave_lag evict_outdated_slaves=false reader_attribute";

pub const DESCRIPTION: Description<'static> = Description {
    name: "mysql",
    short: "Runs a MariaDB or MySQL server",
    long: "Runs MariaDB or MySQL on a data directory that moves between nodes. The monitor fails if the \
           server is dead, stopped or hung, but not if it refuses logins or is overloaded. Replication is \
           not managed.",
    parameters: &[
        &DATA,
        &BINARY,
        &CONFIG,
        &USER,
        &GROUP,
        &LOG,
        &PID,
        &SOCKET,
        &OPTIONS,
        &TEST_TABLE,
        &TEST_USER,
        &TEST_PASSWORD,
        &CLIENT,
    ],
    operations: &operations(120, 5),
};
