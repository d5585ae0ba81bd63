//! `drbdadm dump-xml`: the configuration as XML, byte for byte as the reference prints it, for scripts that
//! read that. It leaves out what the reference leaves out (`usage-count`, node ids) and keeps its oddities:
//! `template` is opened and never closed, a host without address shows `(null)`.

use std::borrow::Cow;

use quick_xml::events::attributes::Attribute;
use std::fmt::Write as _;

use crate::dump::{DumpOptions, Writer};
use crate::error::Error;
use crate::model::{
    Address, Body, Config, Endpoint, EndpointName, Global, Host, HostKind, MetaDisk, Proxy, Resource, Volume,
};
use crate::view::HostIdentity;

impl Config {
    /// The whole configuration as XML, as seen on `host`.
    ///
    /// # Errors
    /// As for [`Config::dump`].
    pub fn dump_xml(&self, host: &HostIdentity, options: DumpOptions) -> Result<String, Error> {
        let mut out = Xml::default();
        out.open("config", &format!("file=\"{}\"", escape(self.file())));
        if let Some(global) = &self.global {
            out.global(global);
        }
        if let Some(common) = &self.common {
            out.open("common", "");
            out.shared_sections(&common.body);
            out.close();
        }
        self.each_body(host, options, |resource, body| out.resource(resource, body, options))?;
        out.close();
        Ok(out.text)
    }

    /// One resource as XML, as seen on `host`.
    ///
    /// # Errors
    /// As for [`Config::dump_resource`].
    pub fn dump_xml_resource(
        &self,
        name: &str,
        host: &HostIdentity,
        options: DumpOptions,
    ) -> Result<String, Error> {
        let mut out = Xml::default();
        let resource = self.resource_for_dump(name, host)?;
        out.resource(resource, &*resource.body_for_dump(options)?, options);
        Ok(out.text)
    }
}

#[derive(Default)]
struct Xml {
    text: String,
    /// What is open, the innermost last.
    tags: Vec<&'static str>,
}

/// Unlike `quick_xml::escape::escape`, it also escapes tabs and newlines, which a parser reads as spaces in an attribute.
fn escape(text: impl AsRef<str>) -> String {
    Attribute::from(("", text.as_ref())).value.into_owned()
}

/// `<TAG family="F" port="P">ADDRESS</TAG>`
fn located(tag: &str, address: Option<&Address>) -> String {
    let (family, port, host) = match address {
        Some(address) => (address.family.to_string(), address.port.to_string(), address.host.as_str()),
        None => ("(null)".to_owned(), "(null)".to_owned(), "(null)"),
    };
    format!("<{tag} family=\"{family}\" port=\"{port}\">{}</{tag}>", escape(host))
}

impl Xml {
    fn line(&mut self, text: &str) {
        let _ = writeln!(self.text, "{:indent$}{text}", "", indent = 4 * self.tags.len());
    }

    /// `<TAG ATTRIBUTES>`
    fn open(&mut self, tag: &'static str, attributes: &str) {
        let blank = if attributes.is_empty() { "" } else { " " };
        self.line(&format!("<{tag}{blank}{attributes}>"));
        self.tags.push(tag);
    }

    fn global(&mut self, global: &Global) {
        let mut lines = Vec::new();
        if global.is_set("disable-ip-verification") {
            lines.push("<disable-ip-verification/>".to_owned());
        }
        if let Some(count) = global.options.value("minor-count") {
            lines.push(format!("<minor-count count=\"{count}\"/>"));
        }
        if let Some(refresh) = global.options.value("dialog-refresh").filter(|refresh| *refresh != "1") {
            lines.push(format!("<dialog-refresh refresh=\"{refresh}\"/>"));
        }
        if !lines.is_empty() {
            self.open("global", "");
            lines.iter().for_each(|line| self.line(line));
            self.close();
        }
    }

    fn resource(&mut self, resource: &Resource, body: &Body, options: DumpOptions) {
        let connections = if options.expanded {
            Cow::Borrowed(&body.connections)
        } else {
            Cow::Owned(resource.connections())
        };
        let (name, place) = (escape(resource.name.as_str()), resource.at.resolved().to_string());
        self.open("resource", &format!("name=\"{name}\" conf-file-line=\"{}\"", escape(&place)));
        if let Some(file) = &body.template_file {
            self.line(&format!("<template file=\"{}\">", escape(file.as_str())));
        }
        for host in &body.hosts {
            self.host(host, resource);
        }
        for connection in &*connections {
            self.connection(connection, body);
        }
        self.shared_sections(body);
        self.close();
    }

    fn host(&mut self, host: &Host, resource: &Resource) {
        match &host.kind {
            HostKind::Floating(_) => self.open("host", "floating=\"1\""),
            _ => self.open("host", &format!("name=\"{}\"", escape(host.joined(" ")))),
        }
        self.section("options", &host.options);
        for volume in host.volumes.iter() {
            self.open_volume(volume.vnr);
            self.disk_section(&volume.options);
            self.volume(volume, host, resource);
            self.close();
        }
        self.line(&located("address", host.address.as_ref()));
        self.close();
    }

    fn volume(&mut self, volume: &Volume, host: &Host, resource: &Resource) {
        if let Some(minor) = volume.minor {
            let device = volume.device.as_deref().unwrap_or_default();
            self.line(&format!("<device minor=\"{minor}\">{}</device>", escape(device)));
        }
        let below = match &host.kind {
            HostKind::Stacked { lower, .. } => resource.lower_device(lower, volume.vnr),
            _ => None,
        };
        let disk = below.or(volume.disk.as_deref());
        if let Some(disk) = disk {
            self.line(&format!("<disk>{}</disk>", escape(disk)));
        }
        match &volume.meta_disk {
            Some(MetaDisk::Indexed { device, index }) => {
                self.line(&format!("<meta-disk index=\"{index}\">{}</meta-disk>", escape(device.as_str())));
            }
            Some(meta_disk) => {
                self.line(&format!("<meta-disk>{}</meta-disk>", escape(meta_disk.to_string())));
            }
            None if disk.is_some_and(|disk| disk != "none") => {
                self.line("<meta-disk>internal</meta-disk>");
            }
            None => {}
        }
    }

    fn proxy(&mut self, proxy: &Proxy) {
        self.open("proxy", &format!("hostname=\"{}\"", escape(proxy.hosts.join(" "))));
        self.line(&located("inside", Some(&proxy.inside)));
        self.line(&located("outside", Some(&proxy.outside)));
        if !proxy.options.is_empty() {
            self.open_section("options");
            self.options(&proxy.options.options);
            proxy.options.plugins.iter().for_each(|plugin| self.word(plugin));
            self.close();
        }
        self.close();
    }
}

impl Writer for Xml {
    fn open_object(&mut self, kind: &'static str) {
        self.open(kind, "");
    }

    fn open_volume(&mut self, vnr: u32) {
        self.open("volume", &format!("vnr=\"{vnr}\""));
    }

    fn open_section(&mut self, name: &str) {
        self.open("section", &format!("name=\"{name}\""));
    }

    fn close(&mut self) {
        if let Some(tag) = self.tags.pop() {
            self.line(&format!("</{tag}>"));
        }
    }

    fn option(&mut self, name: &str, value: &str) {
        self.line(&format!("<option name=\"{name}\" value=\"{}\"/>", escape(value)));
    }

    fn word(&mut self, word: &str) {
        self.line(&format!("<option name=\"{}\"/>", escape(word)));
    }

    fn endpoint(&mut self, endpoint: &Endpoint, body: &Body) {
        let host = endpoint.host.and_then(|index| body.hosts.get(index));
        let name = match (&endpoint.name, host) {
            (EndpointName::Host(name), _) => name.to_string(),
            (_, Some(host)) => host.joined("_"),
            (_, None) => String::new(),
        };
        let name = format!("name=\"{}\"", escape(&name));
        let address = located("address", endpoint.address.as_ref());
        match &endpoint.proxy {
            None => self.line(&format!("<host {name}>{address}</host>")),
            Some(proxy) => {
                self.open("host", &name);
                self.line(&address);
                self.proxy(proxy);
                self.close();
            }
        }
    }
}
