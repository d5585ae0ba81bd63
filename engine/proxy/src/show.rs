//! What `show` and `print` print: one line for each connection or stream, fields between tabs.

use crate::command::Table;
use crate::connection::{Connection, PeerStatus, Status};
use palisade_os::human::size;
use palisade_os::metrics::{Kind, Metrics};
use std::fmt::Write as _;
use std::time::Duration;

const CONNECTIONS: &str = "connection\tstatus\tstreams\tbuffered\tlag (s)\tRTT (ms)\terror\n";
const STREAMS: &str = "number\tconnection\topened\tDRBD\tpeer proxy\tage (s)\tbuffered\tlag (ms)\tfrom DRBD\tto peer\t\
                       compressed size (%)\tfrom peer\tto DRBD\n";

/// How a number of bytes is written, and the lines of a connection.
type Bytes = fn(u64) -> String;
type Lines = fn(&Connection, Bytes) -> String;

/// A table in its order.
pub fn table<'a>(table: Table, connections: impl Iterator<Item = &'a Connection>) -> String {
    let (heading, line): (_, Lines) = match table {
        Table::Connections(_) => (CONNECTIONS, of_connection),
        Table::Streams(_) => (STREAMS, of_streams),
        Table::Memory => ("", of_memory),
    };
    let readable = matches!(table, Table::Connections(true) | Table::Streams(true) | Table::Memory);
    let (heading, bytes): (_, fn(u64) -> String) =
        if readable { (heading, size) } else { ("", |n| n.to_string()) };
    connections.fold(heading.to_owned(), |all, connection| all + &line(connection, bytes))
}

fn behind(connection: &Connection) -> Duration {
    connection.streams().iter().map(|stream| stream.backlog.behind()).max().unwrap_or_default()
}

fn of_connection(connection: &Connection, bytes: fn(u64) -> String) -> String {
    let (trip, why) = match connection.peer_status() {
        PeerStatus::Reachable(trip) => (trip.as_millis().to_string(), String::new()),
        PeerStatus::Unreachable(why) => (String::new(), why.unwrap_or_default()),
    };
    format!(
        "{}\t{}\t{}\t{}\t{}\t{trip}\t{why}\n",
        connection.name,
        connection.status(),
        connection.streams().len(),
        bytes(connection.budget.used()),
        behind(connection).as_secs(),
    )
}

fn of_streams(connection: &Connection, bytes: fn(u64) -> String) -> String {
    let mut out = String::new();
    for stream in connection.streams() {
        let [from_drbd, to_link, from_link, to_drbd] = stream.counts.all();
        let _ = writeln!(
            out,
            "{}\t{}\t{}\t{}\t{}\t{}\t{}\t{}\t{}\t{}\t{}\t{}\t{}",
            stream.number,
            connection.name,
            if stream.made_here { "here" } else { "there" },
            stream.drbd,
            connection.addresses.peer,
            stream.begun.elapsed().as_secs(),
            bytes(stream.backlog.held()),
            stream.backlog.behind().as_millis(),
            bytes(from_drbd),
            bytes(to_link),
            to_link.saturating_mul(100).checked_div(from_drbd).unwrap_or(100),
            bytes(from_link),
            bytes(to_drbd),
        );
    }
    out
}

fn of_memory(connection: &Connection, bytes: fn(u64) -> String) -> String {
    let (used, limit) = (connection.budget.used(), connection.settings().memlimit());
    let part = used.saturating_mul(100).checked_div(limit).unwrap_or_default();
    format!("{}\t{}\tof {}\t{part} %\n", connection.name, bytes(used), bytes(limit))
}

/// A figure of a connection: its name, its kind, what it is, and its value.
type Measure = (&'static str, Kind, &'static str, fn(&Connection) -> f64);

#[allow(clippy::cast_precision_loss)]
const MEASURES: [Measure; 10] = [
    ("peer_reachable", Kind::Gauge, "1 if the peer proxy is reachable.", |of| {
        f64::from(u8::from(matches!(of.peer_status(), PeerStatus::Reachable(_))))
    }),
    ("connected", Kind::Gauge, "1 if both DRBD streams are connected.", |of| {
        f64::from(u8::from(of.status() == Status::Connected))
    }),
    (
        "round_trip_seconds",
        Kind::Gauge,
        "Latest round-trip time to the peer proxy; 0 if unreachable.",
        |of| match of.peer_status() {
            PeerStatus::Reachable(trip) => trip.as_secs_f64(),
            PeerStatus::Unreachable(_) => 0.0,
        },
    ),
    ("behind_seconds", Kind::Gauge, "Age of the oldest byte in the send buffer.", |of| {
        behind(of).as_secs_f64()
    }),
    ("buffer_bytes", Kind::Gauge, "Memory used by the send buffer.", |of| of.budget.used() as f64),
    ("buffer_limit_bytes", Kind::Gauge, "Size limit of the send buffer (memlimit).", |of| {
        of.settings().memlimit() as f64
    }),
    ("drbd_received_bytes_total", Kind::Counter, "Bytes read from DRBD.", |of| of.carried()[0] as f64),
    ("line_sent_bytes_total", Kind::Counter, "Bytes sent to the peer proxy, after compression.", |of| {
        of.carried()[1] as f64
    }),
    (
        "line_received_bytes_total",
        Kind::Counter,
        "Bytes received from the peer proxy, before decompression.",
        |of| of.carried()[2] as f64,
    ),
    ("drbd_sent_bytes_total", Kind::Counter, "Bytes written to DRBD.", |of| of.carried()[3] as f64),
];

/// All figures, in the text form of Prometheus.
pub fn statistics<'a>(connections: &(impl Iterator<Item = &'a Connection> + Clone)) -> String {
    let mut metrics = Metrics::new("palisade_proxy_");
    for (name, kind, help, value) in MEASURES {
        let samples = connections.clone().map(|of| (vec![("connection", of.name.clone())], value(of)));
        metrics.add(kind, name, help, samples);
    }
    metrics.into_text()
}
