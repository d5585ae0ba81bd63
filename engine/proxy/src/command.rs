//! The words of `drbd-proxy-ctl`: those that `drbdadm` uses, and those of the reference's guide.

use crate::connection::Addresses;
use anyhow::{Context, Result, anyhow, bail};
use std::net::SocketAddr;

/// What `help` prints.
pub const HELP: &str = "\
add connection NAME INSIDE OTHER OUTSIDE DRBD [--OPTION=VALUE ...]
                              listen on INSIDE for DRBD and on OUTSIDE for the peer proxy; connect to OTHER and DRBD
set OPTION NAME VALUE         memlimit, bwlimit, sndbuf-size, rcvbuf-size, ping-timeout, compression
set plugin NAME NUMBER TEXT   set compression, such as 'zstd level 3'; END terminates the plugin list
set loglevel LEVEL            error, warn, info, debug or trace
del connection NAME           close and delete the connection
show                          list all connections
show connections              same as show: name, status, streams, bytes buffered, lag in s, RTT in ms, error
show subconnections           list each DRBD TCP connection
show hconnections             list with headings and human-readable sizes; also hsubconnections
show memusage                 show the memory usage of each connection
show proxy-settings NAME      show the settings in drbd.conf syntax
print statistics              print all metrics in Prometheus text format
shutdown                      close all connections and stop the proxy
quit                          exit the interactive prompt
";

/// Something to do.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Command {
    /// A connection that is there gets these addresses and options.
    Add { name: String, addresses: Addresses, options: Vec<(String, String)> },
    /// An unknown name does no harm.
    Delete(String),
    /// An option.
    Set { name: String, option: String, value: String },
    /// A plugin; without text the list ends before it.
    Plugin { name: String, index: usize, text: Option<String> },
    /// How much the log says.
    LogLevel(String),
    /// The options of a connection.
    Settings(String),
    /// A table.
    Show(Table),
    /// For programs.
    Statistics,
    /// What there is.
    Help,
    /// The end of the process.
    Shutdown,
}

/// What `show` prints.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Table {
    /// One line for each connection; `true`: for people.
    Connections(bool),
    /// One line for each stream.
    Streams(bool),
    /// Memory.
    Memory,
}

impl Command {
    /// Reads a line.
    ///
    /// # Errors
    /// What is wrong with it, and what would be right.
    pub fn parse(line: &str) -> Result<Self> {
        let words: Vec<&str> = line.split_whitespace().collect();
        let usage = |text: &str| Err(anyhow!("expected: {text}"));
        Ok(match words.as_slice() {
            ["add", "connection", name, inside, peer, outside, drbd, options @ ..] => Self::Add {
                name: (*name).to_owned(),
                addresses: Addresses {
                    inside: address(inside)?,
                    peer: address(peer)?,
                    outside: address(outside)?,
                    drbd: address(drbd)?,
                },
                options: options.iter().map(|word| option(word)).collect::<Result<_>>()?,
            },
            ["add", ..] => {
                return usage("add connection NAME INSIDE OTHER OUTSIDE DRBD [--OPTION=VALUE ...]");
            }
            ["del" | "delete", "connection", name] => Self::Delete((*name).to_owned()),
            ["del" | "delete", ..] => return usage("del connection NAME"),
            ["set", "plugin", name, index, text @ ..] if !text.is_empty() => Self::Plugin {
                name: (*name).to_owned(),
                index: index.parse().map_err(|_| anyhow!("invalid plugin number '{index}'"))?,
                text: Some(text.join(" ")).filter(|text| !text.eq_ignore_ascii_case("end")),
            },
            ["set", "plugin", ..] => return usage("set plugin NAME NUMBER TEXT"),
            ["set", "loglevel", level] => Self::LogLevel((*level).to_owned()),
            ["set", option, name, value] => Self::Set {
                name: (*name).to_owned(),
                option: (*option).to_owned(),
                value: (*value).to_owned(),
            },
            ["set", ..] => return usage("set OPTION NAME VALUE"),
            ["show" | "list", "proxy-settings", name] => Self::Settings((*name).to_owned()),
            ["show" | "list"] => Self::Show(Table::Connections(false)),
            ["show" | "list", what] => Self::Show(match *what {
                "connections" => Table::Connections(false),
                "hconnections" => Table::Connections(true),
                "subconnections" => Table::Streams(false),
                "hsubconnections" => Table::Streams(true),
                "memusage" => Table::Memory,
                _ => {
                    return usage(
                        "show connections, subconnections, hconnections, hsubconnections, memusage or proxy-settings NAME",
                    );
                }
            }),
            ["print", "statistics" | "details"] => Self::Statistics,
            ["print", ..] => return usage("print statistics"),
            ["help"] => Self::Help,
            ["shutdown"] => Self::Shutdown,
            _ => bail!("unknown command '{}'; see 'help'", line.trim()),
        })
    }

    /// Whether any user may ask for it.
    pub fn is_read_only(&self) -> bool {
        matches!(self, Self::Settings(_) | Self::Show(_) | Self::Statistics | Self::Help)
    }
}

fn address(text: &str) -> Result<SocketAddr> {
    text.parse().map_err(|_| {
        anyhow!("invalid address '{text}'; expected IP:PORT, such as 10.0.0.1:7789 or [fd00::1]:7789")
    })
}

fn option(word: &str) -> Result<(String, String)> {
    let parts = word.strip_prefix("--").and_then(|rest| rest.split_once('='));
    let (name, value) = parts.with_context(|| format!("invalid option '{word}'; expected --OPTION=VALUE"))?;
    Ok((name.to_owned(), value.to_owned()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_drbdadm_says_is_understood() {
        let add =
            "add connection wan-beta-alpha 127.0.0.1:7871 203.0.113.71:7872 [fd00::1]:7872 127.0.0.1:7870";
        let Ok(Command::Add { name, addresses, options }) = Command::parse(&format!("{add} --memlimit=96M"))
        else {
            panic!("not understood")
        };
        assert_eq!((name.as_str(), addresses.drbd.port()), ("wan-beta-alpha", 7870));
        assert!(addresses.outside.is_ipv6());
        assert_eq!(options, [("memlimit".to_owned(), "96M".to_owned())]);
        let plugin = |index, text: Option<&str>| Command::Plugin {
            name: "x".to_owned(),
            index,
            text: text.map(str::to_owned),
        };
        assert_eq!(Command::parse("set plugin x 0 zlib level 6").unwrap(), plugin(0, Some("zlib level 6")));
        assert_eq!(Command::parse("set plugin x 1 END").unwrap(), plugin(1, None));
        assert_eq!(Command::parse("set plugin x 1 end").unwrap(), plugin(1, None));
        assert_eq!(Command::parse("list hconnections").unwrap(), Command::Show(Table::Connections(true)));
        assert!(Command::parse("print details").unwrap().is_read_only());
        assert!(!Command::parse("shutdown").unwrap().is_read_only());
    }

    #[test]
    fn mistakes_are_named() {
        for (line, word) in [
            ("add connection x 1 2 3 4", "invalid address '1'"),
            ("add connection x 127.0.0.1:1 127.0.0.1:2", "expected: add connection"),
            (
                "add connection x 127.0.0.1:1 127.0.0.1:2 127.0.0.1:3 127.0.0.1:4 memlimit",
                "invalid option 'memlimit'",
            ),
            ("set plugin x one zlib", "'one'"),
            ("set plugin x 0", "set plugin NAME"),
            ("show everything", "expected: show"),
            ("dance", "'dance'"),
            ("", "'help'"),
        ] {
            let error = Command::parse(line).unwrap_err().to_string();
            assert!(error.contains(word), "{line}: {error}");
        }
    }
}
