//! Configurations made by the grammar: each choice takes a byte of the input, so that a fuzzer changes a
//! configuration by changing a byte, and an input that ends closes everything that is open.

use std::fmt::Write as _;

use palisade_conf::MemorySource;
use palisade_conf::options::{self, Class, Kind};

/// Longest text that is made.
const TEXT_MAX: usize = 1 << 16;
const NAMES: &[&str] =
    &["alpha", "beta", "gamma", "delta", "alpha.example", "\"on\"", "\"a b\"", "r0", "_x", "9"];
const RESOURCES: &[&str] = &["r0", "r1", "r2", "\"r 3\"", "resource", "\"\""];
const DISKS: &[&str] = &["/dev/sda", "/dev/sdb", "none", "/dev/vg/lv", "\"\"", "internal", "\"/dev/d d\""];
const WORDS: &[&str] =
    &["yes", "no", "\"\"", "x", "\"a b\"", "é", "-1", "99999999G", "1K", "4194304s", "{", "\"\\\"\""];

/// The files that a [`configuration`] may include.
pub fn includes() -> MemorySource {
    MemorySource::new()
        .with("more.inc", "resource more { on alpha { device minor 90; disk /dev/q; address 10.9.9.1:1; } }")
        .with("common.inc", "common { net { timeout 30; } }")
}

/// The configuration of an input.
pub fn configuration(input: &[u8]) -> String {
    let mut made =
        Made { choices: input.iter(), text: String::new(), made: 0, resource: 0, hosts: Vec::new() };
    while !made.is_over() {
        made.top();
    }
    made.text
}

struct Made<'a> {
    choices: std::slice::Iter<'a, u8>,
    text: String,
    /// Things that must differ are numbered.
    made: usize,
    resource: usize,
    /// Hosts of the resource that is being made.
    hosts: Vec<&'static str>,
}

impl Made<'_> {
    fn is_over(&self) -> bool {
        self.choices.len() == 0 || self.text.len() > TEXT_MAX
    }

    /// A number below `end`; 0 when the input is over.
    fn below(&mut self, end: usize) -> usize {
        self.choices.next().map_or(0, |byte| usize::from(*byte)) % end.max(1)
    }

    /// True in one of `n` cases, false when the input is over.
    fn rarely(&mut self, n: usize) -> bool {
        self.below(n) == n - 1
    }

    fn word(&mut self, words: &[&str]) {
        let index = self.below(words.len());
        let _ = write!(self.text, "{} ", words[index]);
    }

    fn number(&mut self, end: usize) {
        let number = if self.rarely(40) { 99_999_999 } else { self.below(end) };
        let _ = write!(self.text, "{number} ");
    }

    /// A number that no other thing has.
    fn fresh(&mut self) {
        self.made += 1;
        let _ = write!(self.text, "{} ", self.made);
    }

    fn put(&mut self, text: &str) {
        self.text.push_str(text);
        self.text.push(' ');
    }

    fn end(&mut self) {
        let twice = self.rarely(60);
        self.put(if twice { ";;" } else { ";\n" });
    }

    /// `{ ... }` around up to `most` pieces.
    fn block(&mut self, most: usize, piece: fn(&mut Self)) {
        self.put("{\n");
        for _ in 0..self.below(most + 1) {
            if self.is_over() {
                break;
            }
            piece(self);
        }
        self.put("}\n");
    }

    fn top(&mut self) {
        match self.below(12) {
            0 if self.text.is_empty() || self.rarely(20) => {
                self.put("global");
                self.block(3, |made| made.option(&[Class::Global]));
            }
            1 | 2 if !self.text.contains("common") || self.rarely(20) => {
                self.put("common");
                self.block(4, Self::shared);
            }
            3 => self.word(&["include input.conf;\n", "include common.inc;\n", "include *.inc;\n"]),
            4 if self.rarely(4) => {
                self.put("skip");
                self.block(3, Self::shared);
            }
            5 => {
                self.word(&[
                    "require-drbd-module-version-ge 9.0.0;",
                    "require-drbd-module-version-lt 9.0.0;",
                ]);
            }
            6 if self.rarely(12) => self.noise(),
            _ => self.resource(),
        }
    }

    fn noise(&mut self) {
        let words =
            ["{", "}", ";", ";;", "[", ":", "\"", "#", "\u{0}", "on", "disk", "net {", "é", "_unknown x;"];
        self.word(&words);
    }

    fn resource(&mut self) {
        self.put("resource");
        if self.rarely(20) {
            self.word(RESOURCES);
        } else {
            let _ = write!(self.text, "n{} ", self.resource);
        }
        self.resource += 1;
        self.put("{\n");
        if self.rarely(20) {
            self.put("template-file common.inc;");
        }
        let everywhere = !self.rarely(3);
        if everywhere {
            self.volume_statement();
        }
        self.hosts = NAMES.iter().copied().take(2 + self.below(3)).collect();
        for index in 0..self.hosts.len() {
            if !self.rarely(30) {
                self.host(index, everywhere);
            }
        }
        for section in [0, 1, 2, 3, 4, 5, 6, 7, 8] {
            if self.rarely(4) {
                self.shared_section(section);
            }
        }
        match self.below(4) {
            0 => self.mesh(),
            1 => self.connections(),
            _ => {}
        }
        if self.rarely(60) {
            self.noise();
        }
        self.put("}\n");
    }

    fn shared(&mut self) {
        let section = self.below(9);
        self.shared_section(section);
    }

    fn shared_section(&mut self, section: usize) {
        match section {
            0 => self.section("net", &[Class::Net]),
            1 => self.section("disk", &[Class::Attach, Class::Device, Class::PeerDevice]),
            2 => self.section("options", &[Class::Resource]),
            3 => self.section("startup", &[Class::Startup]),
            4 => self.section("handlers", &[Class::Handler]),
            5 if self.rarely(4) => {
                self.section("syncer", &[Class::Net, Class::Attach, Class::PeerDevice, Class::Resource]);
            }
            6 => self.proxy_options("proxy"),
            7 => {
                self.put("protocol");
                self.word(&["C", "A", "B", "c"]);
                self.end();
            }
            _ => {
                if self.rarely(20) {
                    self.put("startup { become-primary-on both; stacked-timeouts; }");
                }
            }
        }
    }

    fn section(&mut self, name: &str, classes: &[Class]) {
        self.put(name);
        self.put("{\n");
        for _ in 0..self.below(5) {
            self.option(classes);
        }
        self.put("}\n");
    }

    fn option(&mut self, classes: &[Class]) {
        let class = classes[self.below(classes.len())];
        let specs: Vec<_> = options::of(class).collect();
        let spec = specs[self.below(specs.len())];
        if spec.is_bool() && self.rarely(4) {
            self.text.push_str("no-");
        }
        self.put(spec.name);
        if self.rarely(80) {
            self.word(WORDS);
        } else {
            match spec.kind {
                Kind::Bool { .. } if class == Class::Global => {}
                Kind::Bool { .. } => self.word(&["yes", "no", ""]),
                Kind::Number { min, max, .. } => {
                    let values = [min, max, min + 1, min / 2, max.saturating_add(1)];
                    let right = if self.rarely(40) { 5 } else { 3 };
                    let value = values[self.below(right)];
                    let _ = write!(self.text, "{value}");
                    self.word(if right == 5 { &["K", "s", "G"] } else { &[""] });
                }
                Kind::Enum { words, .. } => self.word(words),
                Kind::NumberOrWord { words, .. } if self.rarely(2) => self.word(words),
                Kind::NumberOrWord { .. } => self.number(33),
                Kind::Text { .. } => self.word(&["\"/bin/true x\"", "sha1", "\"\"", "\"\\\"q\\\\\""]),
                Kind::Dependency => self.word(&["r0/0", "r1", "\"r 3/1\"", "r0", "nobody"]),
            }
        }
        self.end();
    }

    fn proxy_options(&mut self, head: &str) {
        self.put(head);
        self.put("{\n");
        for _ in 0..self.below(3) {
            self.option(&[Class::Proxy]);
        }
        if self.rarely(3) {
            self.put("plugin { zlib level 9; lzma contexts 4; }");
        }
        self.put("}\n");
    }

    fn address(&mut self) {
        if !self.rarely(20) {
            self.made += 1;
            let (low, port) = (self.made % 250 + 1, 7700 + self.made);
            return self.put(&format!("10.0.0.{low}:{port}"));
        }
        if self.rarely(2) {
            self.word(&[
                "ipv6 [::1]",
                "ipv6 [fe80::1%eth0]",
                "sdp 10.0.0.9",
                "ssocks 10.0.0.8",
                "10.0.0",
                "host.name",
            ]);
        } else {
            self.word(&["ipv4 10.0.0.1", "10.0.0.2", "10.0.0.3", "10.0.0.4", "127.0.0.1"]);
        }
        self.put(":");
        if self.rarely(30) { self.number(70_000) } else { self.word(&["7788", "7789", "7790", "7791"]) }
    }

    fn host(&mut self, index: usize, has_volume: bool) {
        let kind = self.below(24);
        match kind {
            1 => {
                self.put("floating");
                self.address();
                if self.rarely(4) {
                    return self.end();
                }
            }
            2 if index == 0 => {
                let _ = write!(self.text, "stacked-on-top-of n{} ", self.resource.saturating_sub(2));
            }
            3 => {
                self.put("on");
                self.word(NAMES);
                self.word(NAMES);
            }
            _ => {
                self.put("on");
                self.put(self.hosts[index]);
            }
        }
        self.put("{\n");
        if !self.rarely(20) {
            let _ = write!(self.text, "node-id {index};");
        }
        if !has_volume || self.rarely(60) {
            self.volume_statement();
        }
        if kind != 1 && !self.rarely(20) {
            self.put("address");
            self.address();
            self.end();
        }
        if self.rarely(60) {
            self.proxy();
        }
        if self.rarely(10) {
            self.section("options", &[Class::Resource]);
        }
        self.put("}\n");
    }

    fn proxy(&mut self) {
        self.put("proxy on");
        self.word(NAMES);
        self.put("{ inside");
        self.address();
        self.put("; outside");
        self.address();
        self.put(";");
        if self.rarely(2) {
            self.proxy_options("options");
        }
        self.put("}\n");
    }

    fn volume_statement(&mut self) {
        if !self.rarely(3) {
            return self.volume_content();
        }
        for vnr in 0..=self.below(3) {
            let _ = write!(self.text, "volume {vnr} {{ ");
            self.volume_content();
            self.put("}\n");
        }
    }

    fn volume_content(&mut self) {
        if self.rarely(20) {
            self.word(&["device /dev/drbd_x minor", "device /dev/drbd1 minor", "device /dev/sda minor"]);
            self.number(6);
        } else {
            self.put("device minor");
            self.fresh();
        }
        self.end();
        self.put("disk");
        if self.rarely(30) {
            self.word(DISKS);
        } else {
            self.text.push_str("/dev/d");
            self.fresh();
        }
        self.end();
        match self.below(8) {
            1 => {
                self.word(&["meta-disk internal", "meta-disk /dev/m", "flexible-meta-disk internal"]);
                self.end();
            }
            2 => {
                self.put("meta-disk /dev/m [");
                self.fresh();
                self.put("];");
            }
            3 => self.section("disk", &[Class::Attach, Class::Device, Class::PeerDevice]),
            4 if self.rarely(4) => self.put("tiebreaker no;"),
            _ => {}
        }
    }

    fn mesh(&mut self) {
        self.put("connection-mesh { hosts");
        for index in 0..self.hosts.len() {
            if !self.rarely(20) {
                self.put(self.hosts[index]);
            }
        }
        if self.rarely(20) {
            self.word(NAMES);
        }
        self.put(";");
        if self.rarely(2) {
            self.section("net", &[Class::Net]);
        }
        self.put("}\n");
    }

    fn connections(&mut self) {
        for first in 1..self.hosts.len() {
            self.put("connection");
            if self.rarely(10) {
                self.word(NAMES);
            }
            self.put("{\n");
            let paths = self.below(3);
            for _ in 0..paths.max(1) {
                self.put(if paths > 0 { "path {" } else { "" });
                let ends = if self.rarely(30) { self.below(4) } else { 2 };
                for end in 0..ends {
                    self.endpoint(first * (end % 2));
                }
                self.put(if paths > 0 { "}\n" } else { "" });
            }
            if self.rarely(3) {
                self.section("net", &[Class::Net]);
            }
            if self.rarely(3) {
                self.section("disk", &[Class::PeerDevice]);
            }
            if self.rarely(3) {
                let vnr = self.below(2);
                self.put(&format!("volume {vnr} {{"));
                self.section("disk", &[Class::PeerDevice]);
                self.put("}\n");
            }
            self.put("}\n");
        }
    }

    fn endpoint(&mut self, host: usize) {
        if self.rarely(30) {
            self.put("address");
            self.address();
            return self.end();
        }
        self.put("host");
        self.put(self.hosts[host % self.hosts.len()]);
        match self.below(5) {
            0 => {}
            1 => {
                self.put("port");
                self.number(70_000);
            }
            2 => {
                self.put("address");
                self.address();
                self.put("via outside-address");
                self.address();
            }
            3 => {
                self.put("address");
                self.address();
                self.put("via");
                return self.proxy();
            }
            _ => {
                self.put("address");
                self.address();
            }
        }
        self.end();
    }
}
