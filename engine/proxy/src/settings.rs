//! The options of a connection, with the names, units and ranges of the section `proxy` of `drbd.conf`.

use crate::codec;
use crate::link::Buffers;
use anyhow::{Context, Result, bail};
use palisade_conf::model::ProxyOptions;
use palisade_conf::options::{Canonical, Class, SetOption, find_in};
use std::fmt::Write as _;
use std::time::Duration;

/// `memlimit` of a connection that sets none.
const MEMLIMIT: u64 = 64 << 20;
/// How long the other proxy may take for an answer if `ping-timeout` says nothing. It waits behind data.
const PING_TIMEOUT_DEFAULT: Duration = Duration::from_secs(10);

/// What was set.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Settings(ProxyOptions);

impl Settings {
    /// Sets an option. Gives what has to be said about it.
    ///
    /// # Errors
    /// The option is not known, or its value is wrong.
    pub fn set(&mut self, name: &str, text: &str) -> Result<Option<String>> {
        let spec = find_in(Class::Proxy, name).with_context(|| format!("unknown option '{name}'"))?;
        // A form of old releases.
        let text = match (spec.name, text) {
            ("compression", "on") => "9",
            ("compression", "off") => "0",
            _ => text,
        };
        spec.validate(text).with_context(|| format!("invalid value '{text}' for {name}"))?;
        self.0.options.remove(spec.name);
        self.0.options.push(SetOption::new(spec, text));
        Ok((spec.name == "read-loops")
            .then(|| "read-loops has no effect: the proxy always reads all available data".to_owned()))
    }

    /// Sets plugin `index`, or ends the list there. Gives what has to be said about it.
    ///
    /// # Errors
    /// The plugin is not known, or one before it is missing.
    pub fn set_plugin(&mut self, index: usize, text: Option<&str>) -> Result<Option<String>> {
        let plugins = &mut self.0.plugins;
        let Some(text) = text else {
            plugins.truncate(index);
            return Ok(None);
        };
        let (_, note) = codec::level(text)?;
        let count = plugins.len();
        match plugins.get_mut(index) {
            Some(known) => text.clone_into(known),
            None if index == count => plugins.push(text.to_owned()),
            None => bail!("cannot set plugin {index} before plugin {count}"),
        }
        let idle = || Some(format!("'{text}' has no effect: only the first plugin is used"));
        Ok(if index > 0 { idle() } else { note })
    }

    fn number(&self, name: &str) -> Option<u64> {
        match self.0.options.get(name)?.canonical() {
            Ok(Canonical::Number(number)) => Some(number),
            _ => None,
        }
    }

    /// Bytes that may wait for the link.
    pub fn memlimit(&self) -> u64 {
        self.number("memlimit").filter(|bytes| *bytes > 0).unwrap_or(MEMLIMIT)
    }

    /// Bytes per second; 0 is no limit.
    pub fn bwlimit(&self) -> u64 {
        self.number("bwlimit").unwrap_or(0)
    }

    /// Buffers of the sockets to the other proxy.
    pub fn buffers(&self) -> Buffers {
        let of = |name| self.number(name).unwrap_or(0);
        Buffers { send: of("sndbuf-size"), receive: of("rcvbuf-size") }
    }

    /// How long the other proxy may take for an answer.
    pub fn answer_max(&self) -> Duration {
        self.number("ping-timeout").map_or(PING_TIMEOUT_DEFAULT, |tenths| Duration::from_millis(100 * tenths))
    }

    /// How hard to compress: a level of zstd, and 0 for not at all. The first plugin says it, or else `compression`.
    pub fn level(&self) -> i32 {
        match self.0.plugins.first() {
            Some(plugin) => codec::level(plugin).map_or(0, |(level, _)| level),
            None => self.number("compression").map_or(0, |level| level.min(9) as i32),
        }
    }

    /// As a section of `drbd.conf`. `drbdadm adjust` compares that with the file, word by word.
    pub fn section(&self) -> String {
        let mut out = "proxy {\n".to_owned();
        for option in &self.0.options {
            let _ = writeln!(out, "    {} {};", option.name(), option.value());
        }
        if !self.0.plugins.is_empty() {
            let _ = writeln!(out, "    plugin {{\n        {};\n    }}", self.0.plugins.join(";\n        "));
        }
        out + "}\n"
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_section_is_what_drbdadm_reads() {
        let mut settings = Settings::default();
        assert_eq!(settings.set("memlimit", "200M").unwrap(), None);
        assert!(settings.set_plugin(0, Some("lz4")).unwrap().unwrap().contains("zstd at level 1"));
        assert_eq!(settings.set_plugin(0, Some("zstd level 3")).unwrap(), None);
        assert!(settings.set_plugin(1, Some("lz4")).unwrap().unwrap().contains("no effect"));
        assert_eq!(settings.set_plugin(1, None).unwrap(), None);
        let section = "proxy {\n    memlimit 200M;\n    plugin {\n        zstd level 3;\n    }\n}\n";
        assert_eq!(settings.section(), section);
        assert_eq!((settings.memlimit(), settings.level()), (200 << 20, 3));
    }

    #[test]
    fn wrong_options_change_nothing() {
        let mut settings = Settings::default();
        for (name, text, word) in [
            ("memlimit", "much", "not a number"),
            ("ping-timeout", "0", "too small"),
            ("speed", "1", "'speed'"),
            ("memlimit", "", "not a number"),
        ] {
            let error = palisade_os::error::report(&*settings.set(name, text).unwrap_err());
            assert!(error.contains(word), "{error}");
        }
        assert!(settings.set_plugin(1, Some("lz4")).unwrap_err().to_string().contains("plugin 0"));
        assert_eq!(settings, Settings::default());
        assert_eq!((settings.memlimit(), settings.bwlimit(), settings.level()), (64 << 20, 0, 0));
    }

    #[test]
    fn old_configurations_compress_by_a_number() {
        let mut settings = Settings::default();
        settings.set("compression", "on").unwrap();
        assert_eq!(settings.level(), 9);
        settings.set("compression", "0").unwrap();
        assert_eq!(settings.level(), 0);
        assert!(settings.set("read-loops", "4").unwrap().is_some());
    }
}
