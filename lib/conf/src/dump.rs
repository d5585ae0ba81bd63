//! `drbdadm dump`: the configuration as text, byte for byte as the reference prints it, including its
//! oddities (a lone `;` after endpoints named by address, stacked sections without volumes).

use std::borrow::Cow;

use smol_str::SmolStr;

use crate::error::{Error, Problem};
use crate::lexer::{is_bare_name, is_bare_word};
use crate::model::{
    Address, Body, Common, Config, Connection, DiskOptions, Endpoint, EndpointName, Global, Host, HostKind,
    MetaDisk, Proxy, ProxyOptions, Resource, Volume,
};
use crate::options::{OptionList, SetOption};
use crate::view::HostIdentity;

/// Which dump to make.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct DumpOptions {
    /// Everything inherited and all connections explicit (`dump -v`).
    pub expanded: bool,
}

impl Config {
    /// The whole configuration as seen on `host`: head line, `global`, `common`, resources.
    ///
    /// # Errors
    /// What [`Resource::command_checks`] and [`Resource::check_address`] find (the latter not in stacked resources), and what
    /// keeps a resource from being expanded.
    pub fn dump(&self, host: &HostIdentity, options: DumpOptions) -> Result<String, Error> {
        let mut out = Dump::default();
        // What a resource takes; where it is not enough, the text grows.
        out.text.reserve(self.resources.len() * if options.expanded { 4096 } else { 1280 });
        out.pieces(&["# ", self.file()]);
        if let Some(global) = &self.global {
            out.global(global, options.expanded);
        }
        if let Some(common) = &self.common {
            out.common(common);
        }
        self.each_body(host, options, |resource, body| out.resource(resource, body, host, options))?;
        Ok(out.text)
    }

    /// One resource as seen on `host`.
    ///
    /// # Errors
    /// [`Problem::NotDefinedHere`] for an unknown or ignored resource, otherwise as for [`Config::dump`], except
    /// that its address need not be on this host.
    pub fn dump_resource(
        &self,
        name: &str,
        host: &HostIdentity,
        options: DumpOptions,
    ) -> Result<String, Error> {
        let mut out = Dump::default();
        let resource = self.resource_for_dump(name, host)?;
        out.resource(resource, &*resource.body_for_dump(options)?, host, options);
        Ok(out.text)
    }

    /// Shows the body of each resource, until one has a problem that keeps the configuration from being dumped, the
    /// addresses of this host included.
    pub(crate) fn each_body(
        &self,
        host: &HostIdentity,
        options: DumpOptions,
        mut show: impl FnMut(&Resource, &Body),
    ) -> Result<(), Error> {
        let mut problems = Vec::new();
        for resource in &self.resources {
            let mut note = |error: Error| problems.extend_from_slice(error.problems());
            resource.command_checks(host).unwrap_or_else(&mut note);
            let body = resource.body_for_dump(options).map_err(&mut note);
            // The address of a stacked resource floats: the standby node does not have it.
            if !self.ip_verification_disabled() && !resource.is_stacked() {
                resource.check_address(host).unwrap_or_else(&mut note);
            }
            if let (Ok(body), true) = (body, problems.is_empty()) {
                show(resource, &body);
            }
        }
        Error::check(problems)
    }

    pub(crate) fn resource_for_dump(&self, name: &str, host: &HostIdentity) -> Result<&Resource, Error> {
        let missing = || Problem::NotDefinedHere { resource: name.into() };
        let resource = self.resource(name).ok_or_else(missing)?;
        resource.command_checks(host)?;
        if resource.is_ignored(host) {
            return Err(missing().into());
        }
        Ok(resource)
    }
}

impl Resource {
    /// What a dump shows.
    pub(crate) fn body_for_dump(&self, options: DumpOptions) -> Result<Cow<'_, Body>, Error> {
        if options.expanded { self.expanded().map(Cow::Owned) } else { Ok(Cow::Borrowed(&self.body)) }
    }
}

/// Writes a configuration in one of its two forms, text and XML. Here is what both show alike.
pub(crate) trait Writer {
    /// Begins a connection or a path.
    fn open_object(&mut self, kind: &'static str);

    fn open_volume(&mut self, vnr: u32);

    /// Begins what holds options.
    fn open_section(&mut self, name: &str);

    /// Ends what was begun last.
    fn close(&mut self);

    fn option(&mut self, name: &str, value: &str);

    /// An option without value.
    fn word(&mut self, word: &str);

    fn endpoint(&mut self, endpoint: &Endpoint, body: &Body);

    fn options<'a>(&mut self, list: impl IntoIterator<Item = &'a SetOption>) {
        for option in list {
            self.option(option.name(), option.value());
        }
    }

    fn section(&mut self, name: &str, list: &OptionList) {
        if !list.is_empty() {
            self.open_section(name);
            self.options(list);
            self.close();
        }
    }

    fn disk_section(&mut self, disk: &DiskOptions) {
        if !disk.is_empty() {
            self.open_section("disk");
            self.options(disk.iter());
            self.close();
        }
    }

    /// What `common` and resources have in common.
    fn shared_sections(&mut self, body: &Body) {
        self.section("options", &body.options);
        self.section("net", &body.net);
        self.disk_section(&body.disk);
        if !body.startup.is_empty() || body.stacked_timeouts {
            self.open_section("startup");
            self.options(&body.startup);
            if body.stacked_timeouts {
                self.word("stacked-timeouts");
            }
            self.close();
        }
        self.proxy_section("proxy", &body.proxy);
        self.section("handlers", &body.handlers);
    }

    fn proxy_section(&mut self, name: &str, proxy: &ProxyOptions) {
        if proxy.is_empty() {
            return;
        }
        self.open_section(name);
        self.options(&proxy.options);
        if !proxy.plugins.is_empty() {
            self.open_section("plugin");
            proxy.plugins.iter().for_each(|plugin| self.word(plugin));
            self.close();
        }
        self.close();
    }

    fn connection(&mut self, connection: &Connection, body: &Body) {
        self.open_object("connection");
        for path in &connection.paths {
            if !path.implicit {
                self.open_object("path");
            }
            for endpoint in &path.endpoints {
                self.endpoint(endpoint, body);
            }
            if !path.implicit {
                self.close();
            }
        }
        self.section("net", &connection.net);
        self.section("disk", &connection.disk);
        for volume in &connection.volumes {
            self.open_volume(volume.vnr);
            self.section("disk", &volume.options);
            self.close();
        }
        self.close();
    }
}

#[derive(Default)]
struct Dump {
    text: String,
    indent: usize,
    expanded: bool,
}

/// A name or value, in quotes where the bare word would not survive.
pub(crate) fn quoted(text: &str) -> Cow<'_, str> {
    if is_bare_word(text) {
        return Cow::Borrowed(text);
    }
    Cow::Owned(format!("\"{}\"", text.replace('\\', "\\\\").replace('"', "\\\"")))
}

/// Like [`quoted`], for places where a keyword or a number would be misread. The reference leaves those
/// bare and then cannot read its own output.
fn quoted_name(text: &str) -> Cow<'_, str> {
    if is_bare_name(text) || !is_bare_word(text) { quoted(text) } else { Cow::Owned(format!("\"{text}\"")) }
}

const BLANKS: &str = "                                ";

fn pad(text: &mut String, mut columns: usize) {
    while columns > 0 {
        let some = columns.min(BLANKS.len());
        text.push_str(BLANKS.get(..some).unwrap_or_default());
        columns -= some;
    }
}

impl Dump {
    /// One line out of pieces. They are copied as they are: formatting would cost more than all the rest.
    fn pieces(&mut self, pieces: &[&str]) {
        pad(&mut self.text, self.indent);
        self.push(pieces);
        self.text.push('\n');
    }

    fn push(&mut self, pieces: &[&str]) {
        for piece in pieces {
            self.text.push_str(piece);
        }
    }

    fn line(&mut self, text: &str) {
        self.pieces(&[text]);
    }

    fn open(&mut self, head: &str) {
        self.pieces(&[head, " {"]);
        self.indent += 4;
    }

    /// `NAME    VALUE;`: the value starts at a column that shrinks with the depth.
    fn statement(&mut self, name: &str, value: &[&str]) {
        self.column(name, 24_usize.saturating_sub(self.indent), value);
    }

    /// Like [`Dump::statement`], for values that are at least three columns wide.
    fn aligned(&mut self, name: &str, value: &str) {
        let short = 3_usize.saturating_sub(value.len());
        let blanks = if short > 0 { 3_usize.saturating_sub(value.chars().count()) } else { 0 };
        self.statement(name, &[BLANKS.get(..blanks).unwrap_or_default(), value]);
    }

    /// `NAME VALUE;` with the name filled up on the right.
    fn column(&mut self, name: &str, width: usize, value: &[&str]) {
        pad(&mut self.text, self.indent);
        self.text.push_str(name);
        pad(&mut self.text, width.saturating_sub(name.len()) + 1);
        self.push(value);
        self.text.push_str(";\n");
    }

    /// Statements whose column does not depend on the depth.
    fn fixed(&mut self, name: &str, value: &str) {
        self.column(name, 16, &[value]);
    }

    /// Names, each after a blank.
    fn names(&mut self, names: &[SmolStr]) {
        for name in names {
            self.push(&[" ", &quoted_name(name)]);
        }
    }

    fn global(&mut self, global: &Global, verbose: bool) {
        let value = |name: &str, default: &str| {
            global.options.value(name).filter(|value| *value != default).map(str::to_owned)
        };
        let minor_count = value("minor-count", "");
        let dialog_refresh = value("dialog-refresh", "1");
        let usage_count = value("usage-count", "ask");
        let no_check = global.is_set("disable-ip-verification");
        if !verbose && !no_check && minor_count.is_none() && dialog_refresh.is_none() && usage_count.is_none()
        {
            return;
        }
        self.open("global");
        if no_check {
            self.line("disable-ip-verification;");
        }
        for (name, value) in
            [("minor-count", minor_count), ("dialog-refresh", dialog_refresh), ("usage-count", usage_count)]
        {
            if let Some(value) = value {
                self.line(&format!("{name} {value};"));
            }
        }
        self.close();
        self.text.push('\n');
    }

    fn common(&mut self, common: &Common) {
        self.open("common");
        self.shared_sections(&common.body);
        self.close();
        self.text.push('\n');
    }

    fn resource(&mut self, resource: &Resource, body: &Body, host: &HostIdentity, options: DumpOptions) {
        self.expanded = options.expanded;
        let ignored = if resource.is_ignored(host) { "ignored" } else { "not ignored" };
        let stacked = if resource.is_stacked() { "stacked" } else { "not stacked" };
        let name = quoted_name(&resource.name);
        self.pieces(&["# resource ", &name, " on ", &host.name, ": ", ignored, ", ", stacked]);
        let at = resource.at.resolved();
        self.pieces(&["# defined at ", at.file(), ":", itoa::Buffer::new().format(at.line())]);
        self.pieces(&["resource ", &name, " {"]);
        self.indent += 4;
        if let Some(file) = &body.template_file {
            self.line(&format!("template-file {};", quoted_name(file)));
        }
        self.volumes(&body.volumes, false);
        for host in &body.hosts {
            self.host(host);
        }
        for connection in &body.connections {
            self.connection(connection, body);
        }
        for mesh in &body.meshes {
            self.open("connection-mesh");
            // The reference prints `hosts;` for an empty mesh, which nobody can read again.
            if !mesh.hosts.is_empty() {
                pad(&mut self.text, self.indent);
                self.push(&["hosts"]);
                self.names(&mesh.hosts);
                self.push(&[";\n"]);
            }
            self.section("net", &mesh.net);
            self.close();
        }
        self.shared_sections(body);
        self.close();
        self.text.push('\n');
    }

    fn host(&mut self, host: &Host) {
        match &host.kind {
            HostKind::On(names) => {
                pad(&mut self.text, self.indent);
                self.push(&["on"]);
                self.names(names);
                self.push(&[" {\n"]);
                self.indent += 4;
            }
            HostKind::Floating(address) => self.open(&format!("{:16} {}", "floating", address.configured())),
            HostKind::Stacked { lower, hosts, .. } => {
                self.open(&format!("stacked-on-top-of {}", quoted_name(lower)));
                let names: String = hosts.iter().map(|name| format!("{name} ")).collect();
                self.line(&format!("# on {names}"));
            }
            HostKind::This => self.open("_this_host"),
        }
        if let Some(id) = host.node_id {
            self.pieces(&["node-id ", itoa::Buffer::new().format(id), ";"]);
        }
        self.section("options", &host.options);
        let stacked = matches!(host.kind, HostKind::Stacked { .. });
        if self.expanded || !stacked {
            self.volumes(&host.volumes, true);
        }
        if let (Some(address), false) = (&host.address, matches!(host.kind, HostKind::Floating(_))) {
            self.fixed("address", &address.configured());
        }
        if let Some(proxy) = &host.proxy {
            pad(&mut self.text, self.indent);
            self.proxy(proxy);
        }
        self.close();
    }

    fn volumes(&mut self, volumes: &[Volume], in_host: bool) {
        let expanded = self.expanded;
        for volume in volumes.iter().filter(|volume| expanded || !volume.from_resource.volume) {
            if volume.implicit {
                self.volume(volume, in_host);
            } else {
                self.open_volume(volume.vnr);
                self.volume(volume, in_host);
                self.close();
            }
        }
    }

    fn volume(&mut self, volume: &Volume, in_host: bool) {
        self.disk_section(&volume.options);
        let from = volume.from_resource;
        if let (Some(minor), true) = (volume.minor, self.expanded || !from.device) {
            let mut digits = itoa::Buffer::new();
            let minor = digits.format(minor);
            match &volume.device {
                Some(device) => self.statement("device", &[&quoted(device), " minor ", minor]),
                None => self.statement("device", &["minor ", minor]),
            }
        }
        // The reference shows an inherited disk beside a `disk { }` section.
        let show_disk = self.expanded || !from.disk || (in_host && volume.has_disk_section);
        if let (Some(disk), true) = (&volume.disk, show_disk) {
            self.aligned("disk", &quoted_name(disk));
        }
        if !self.expanded && from.meta_disk {
            return;
        }
        match &volume.meta_disk {
            Some(MetaDisk::Internal) if self.expanded && volume.disk.is_none() => {}
            Some(MetaDisk::Internal) => self.statement("meta-disk", &["internal"]),
            Some(MetaDisk::Flexible(device)) => self.fixed("meta-disk", &quoted_name(device)),
            Some(MetaDisk::Indexed { device, index }) => {
                self.fixed("meta-disk", &format!("{} [{index}]", quoted_name(device)));
            }
            None => {}
        }
        if let (Some(tiebreaker), false) = (volume.tiebreaker, volume.implicit) {
            self.statement("tiebreaker", &[if tiebreaker { "yes" } else { "no" }]);
        }
    }

    /// An address in the middle of a line; the reference indents it as if it began one.
    fn located(&mut self, name: &str, address: &Address) {
        pad(&mut self.text, self.indent);
        self.push(&[name]);
        pad(&mut self.text, 16_usize.saturating_sub(name.len()) + 1);
        self.push(&[&address.configured()]);
    }

    /// Goes on in a line.
    fn proxy(&mut self, proxy: &Proxy) {
        self.push(&["proxy on"]);
        self.names(&proxy.hosts);
        self.push(&[" {\n"]);
        self.indent += 4;
        self.fixed("inside", &proxy.inside.configured());
        self.fixed("outside", &proxy.outside.configured());
        self.proxy_section("options", &proxy.options);
        self.close();
    }
}

impl Writer for Dump {
    fn open_object(&mut self, kind: &'static str) {
        self.open(kind);
    }

    fn open_volume(&mut self, vnr: u32) {
        self.pieces(&["volume ", itoa::Buffer::new().format(vnr), " {"]);
        self.indent += 4;
    }

    fn open_section(&mut self, name: &str) {
        self.open(name);
    }

    fn close(&mut self) {
        self.indent = self.indent.saturating_sub(4);
        self.line("}");
    }

    fn option(&mut self, name: &str, value: &str) {
        self.aligned(name, &quoted(value));
    }

    fn word(&mut self, word: &str) {
        let words: Vec<Cow<'_, str>> = word.split(' ').map(quoted).collect();
        self.line(&format!("{};", words.join(" ")));
    }

    fn endpoint(&mut self, endpoint: &Endpoint, body: &Body) {
        pad(&mut self.text, self.indent);
        match (&endpoint.name, &endpoint.address) {
            (EndpointName::Host(name), address) => {
                self.push(&["host ", &quoted_name(name)]);
                match (address, endpoint.port) {
                    (Some(address), _) => self.located(" address", address),
                    (None, Some(port)) => self.push(&[" port ", itoa::Buffer::new().format(port)]),
                    (None, None) => {}
                }
            }
            (_, Some(address)) => {
                let host = endpoint.host.and_then(|index| body.hosts.get(index));
                let name = host.map_or_default(|host| host.joined("_"));
                // The reference's semicolon then stands alone in the next line.
                self.push(&["address          ", &address.configured(), "; # on ", &name, "\n"]);
            }
            _ => {}
        }
        if let Some(outside) = &endpoint.outside {
            self.located(" via outside-address", outside);
        }
        match &endpoint.proxy {
            Some(proxy) => {
                pad(&mut self.text, self.indent);
                self.push(&[" via "]);
                self.proxy(proxy);
            }
            None => self.push(&[";\n"]),
        }
    }
}
