//! `resource`, `common`, host sections and volumes.

use std::collections::BTreeMap;
use std::sync::Arc;

use super::section::DiskLevel;
use super::{Once, Parsed, Parser, Single, open};
use smol_str::{SmolStr, format_smolstr};

use crate::error::{Loc, Notice, Problem, Shown};
use crate::lexer::{Kind, Token};
use crate::model::{
    Body, CONNECTIONS_MAX, Common, Connection, DiskOptions, HOSTS_MAX, Host, HostKind, MetaDisk,
    ProxyOptions, Resource, VOLUMES_MAX, Volume,
};
use crate::options::{Class, OptionList, SetOption, find_in};

/// A body and the template that stands in for `common`.
pub(super) struct ParsedBody {
    pub body: Body,
    pub template: Option<Arc<Common>>,
}

/// Accepts implicit volume statements at one level.
struct Statements<'s> {
    /// Prefix of the uniqueness keys.
    key: &'s dyn Fn() -> String,
    /// What stands in this body already.
    once: &'s mut Once,
    /// In a host section each may stand once; in a resource a later one replaces an earlier one, but for
    /// `device`.
    in_host: bool,
}

impl Parser<'_, '_> {
    pub(super) fn resource(&mut self) -> Parsed<Resource> {
        let name = self.string("TK_STRING")?;
        if name.is_empty() {
            return Err(Box::new(Problem::EmptyName));
        }
        if name.chars().any(char::is_control) {
            return Err(Box::new(Problem::ControlCharacterInName));
        }
        self.punct(b'{')?;
        let at = self.here();
        self.unique("resource section", name.clone(), &at)?;
        let parsed = self.resource_body(Some(&name))?;
        Ok(Resource {
            name,
            at,
            body: parsed.body,
            template: parsed.template,
            numbered_links: false,
            common: None,
            foreign: BTreeMap::new(),
        })
    }

    /// The statements up to `}` or the end of the file. Without a name it is a common section.
    pub(super) fn resource_body(&mut self, name: Option<&str>) -> Parsed<ParsedBody> {
        let is_common = name.is_none();
        let key = name.unwrap_or("common");
        let mut once = Once::default();
        self.run.hosts_seen.clear();
        self.run.ids_seen.clear();
        let mut body = Body::default();
        let mut template = None;
        loop {
            let token = self.next()?;
            if token.is(b'}') || token.kind == Kind::End {
                self.sort_volumes(&mut body.volumes)?;
                body.hosts.shrink_to_fit();
                return Ok(ParsedBody { body, template });
            }
            let line = self.line;
            match token.keyword() {
                "protocol" => {
                    self.once(&mut once, Single::Protocol, line, || format!("{key}: protocol"))?;
                    self.protocol(&mut body.net)?;
                }
                "on" | "floating" | "stacked-on-top-of" | "_this_host" if is_common => {
                    return Err(Box::new(Problem::HostInCommon { at: self.here() }));
                }
                "on" | "floating" | "stacked-on-top-of" | "_this_host" => {
                    let host = self.host(key, token.keyword())?;
                    body.hosts.push(host);
                    self.at_most(body.hosts.len(), HOSTS_MAX, "host sections")?;
                }
                "disk" if self.lexer.sees(b'{') => {
                    self.once(&mut once, Single::Disk, line, || format!("{key}:disk"))?;
                    self.disk_section(DiskLevel::Resource, &mut body.disk, Some(&mut body.net))?;
                }
                "net" => {
                    self.once(&mut once, Single::Net, line, || format!("{key}:net"))?;
                    self.net_section(&mut body.net)?;
                }
                "options" => {
                    self.once(&mut once, Single::Options, line, || format!("{key}:res_options"))?;
                    self.plain_section(Class::Resource, &mut body.options)?;
                }
                "startup" => {
                    self.once(&mut once, Single::Startup, line, || format!("{key}:startup"))?;
                    self.startup_section(&mut body)?;
                }
                "handlers" => {
                    self.once(&mut once, Single::Handlers, line, || format!("{key}:handlers"))?;
                    self.plain_section(Class::Handler, &mut body.handlers)?;
                }
                "proxy" => {
                    self.once(&mut once, Single::Proxy, line, || format!("{key}:proxy"))?;
                    self.proxy_options(&mut body.proxy)?;
                }
                "syncer" => {
                    self.once(&mut once, Single::Syncer, line, || format!("{key}:syncer"))?;
                    self.syncer_section(&mut body)?;
                }
                "device" | "disk" | "meta-disk" | "flexible-meta-disk" => {
                    let key = || key.to_owned();
                    let statements = Statements { key: &key, once: &mut once, in_host: false };
                    self.implicit(statements, &token, &mut body.volumes)?;
                }
                "volume" => self.volume(&mut body.volumes)?,
                "connection" => {
                    let connection = self.connection()?;
                    body.connections.push(connection);
                    self.at_most(body.connections.len(), CONNECTIONS_MAX, "connections")?;
                }
                "connection-mesh" => {
                    let mesh = self.mesh()?;
                    body.meshes.push(mesh);
                    self.at_most(body.meshes.len(), CONNECTIONS_MAX, "meshes")?;
                }
                "template-file" => {
                    let (file, common) = self.template_file()?;
                    body.template_file = Some(file);
                    template = Some(Arc::new(common));
                }
                "skip" => self.skip()?,
                _ => {
                    return self.expected(
                        "protocol | on | disk | net | syncer | startup | handlers | connection | ignore-on | stacked-on-top-of | skip",
                        &token,
                    );
                }
            }
        }
    }

    fn protocol(&mut self, net: &mut OptionList) -> Parsed<()> {
        let token = self.next()?;
        let Some(spec) = find_in(Class::Net, "protocol") else { return self.expected("protocol", &token) };
        if let Err(reason) = spec.validate(&token.text) {
            let value = Shown::new(&token.text, false);
            self.run.out.problems.push(Problem::BadValue {
                at: self.here(),
                option: spec.name.to_owned(),
                value,
                reason,
            });
        }
        self.punct(b';')?;
        net.push(SetOption::new(spec, token.text));
        Ok(())
    }

    /// `template-file NAME;`: the file holds one `common` section. Gives its path, so that a dump can be read from
    /// anywhere.
    fn template_file(&mut self) -> Parsed<(SmolStr, Common)> {
        let name = self.string("TK_STRING")?;
        let at = self.here();
        self.punct(b';')?;
        let path = self.beside(&name);
        let text = match open(self.source, &path) {
            Ok(text) => text,
            Err(Problem::CannotOpen { reason, .. }) => {
                return Err(Box::new(Problem::MissingFile {
                    at,
                    what: "template",
                    path: name.into(),
                    reason: Some(reason),
                }));
            }
            Err(problem) => return Err(Box::new(problem)),
        };
        // Sections of the template do not collide with those of the common section.
        let seen = std::mem::take(&mut self.run.seen);
        let hosts_seen = std::mem::take(&mut self.run.hosts_seen);
        let ids_seen = std::mem::take(&mut self.run.ids_seen);
        let common = self.nested(self.file_name(&path), &text, |parser| {
            parser.keyword("common", "common")?;
            let at = parser.here();
            parser.punct(b'{')?;
            let body = parser.resource_body(None)?.body;
            Ok(Common { at, body })
        })?;
        self.run.seen = seen;
        self.run.hosts_seen = hosts_seen;
        self.run.ids_seen = ids_seen;
        Ok((path.into(), common))
    }

    // ---- hosts ----

    fn host(&mut self, resource: &str, keyword: &str) -> Parsed<Host> {
        let (kind, address) = match keyword {
            "on" => {
                let names = self.names_before_brace()?;
                for name in &names {
                    self.one_section(resource, name.clone())?;
                }
                (HostKind::On(names), None)
            }
            "floating" => {
                let address = self.address()?;
                self.one_section(resource, format_smolstr!("{}:{}", address.host, address.port))?;
                let token = self.next()?;
                let kind = HostKind::Floating(address.clone());
                if token.is(b';') {
                    return Ok(self.new_host(kind, Some(address)));
                }
                if !token.is(b'{') {
                    return self.expected("{ | ;", &token);
                }
                (kind, Some(address))
            }
            "_this_host" => {
                self.punct(b'{')?;
                (HostKind::This, None)
            }
            _ => {
                let lower = self.string("TK_STRING")?;
                self.punct(b'{')?;
                let at = self.here();
                self.unique("stacked-on-top-of", format_smolstr!("stacked:{lower}"), &at)?;
                (HostKind::Stacked { lower, hosts: Vec::new(), floating: Vec::new() }, None)
            }
        };
        let host = self.new_host(kind, address);
        self.host_body(resource, host)
    }

    /// Refuses a second host section for a name in this resource.
    fn one_section(&mut self, resource: &str, name: SmolStr) -> Parsed<()> {
        let key = || format!("{resource}: on {name}");
        match self.run.hosts_seen.get(&name).copied() {
            Some(first) => Err(self.conflict("host section", self.line, first, key())),
            None => {
                self.run.hosts_seen.insert(name, self.line);
                Ok(())
            }
        }
    }

    fn new_host(&self, kind: HostKind, address: Option<crate::model::Address>) -> Host {
        Host {
            at: self.here(),
            kind,
            node_id: None,
            address,
            volumes: Arc::default(),
            options: OptionList::default(),
            proxy: None,
        }
    }

    fn host_body(&mut self, resource: &str, mut host: Host) -> Parsed<Host> {
        let stacked = matches!(host.kind, HostKind::Stacked { .. });
        let floating = matches!(host.kind, HostKind::Floating(_));
        let key = || match &host.kind {
            // A host may have the name of the lower resource.
            HostKind::Stacked { lower, .. } => format!("{resource}:stacked-on-top-of {lower}"),
            _ => format!("{resource}:{}", host.kind.names().first().cloned().unwrap_or_default()),
        };
        let mut once = Once::default();
        let mut volumes = Vec::new();
        loop {
            let token = self.next()?;
            if token.is(b'}') {
                self.sort_volumes(&mut volumes)?;
                if !volumes.is_empty() {
                    host.volumes = volumes.into();
                }
                return Ok(host);
            }
            let line = self.line;
            match token.keyword() {
                "node-id" => {
                    let id = u32::try_from(self.ranged("node-id", 0, 32)?).unwrap_or(u32::MAX);
                    self.once(&mut once, Single::NodeId, line, || format!("{}:node-id", key()))?;
                    self.punct(b';')?;
                    // Descriptions of running resources carry ids of the same resource again.
                    if !matches!(host.kind, HostKind::This) {
                        if let Some((_, first)) = self.run.ids_seen.iter().find(|(known, _)| *known == id) {
                            return Err(self.conflict("node-id", line, *first, format!("{resource}:{id}")));
                        }
                        self.run.ids_seen.push((id, line));
                    }
                    host.node_id = Some(id);
                }
                "address" if floating => {
                    return Err(Box::new(Problem::AddressInFloating { at: self.here() }));
                }
                "address" => {
                    self.once(&mut once, Single::Address, line, || format!("{}:address", key()))?;
                    let known = self.run.out.problems.len();
                    host.address = Some(self.address()?);
                    self.punct(b';')?;
                    // A bad port is told once by the address and once by the statement.
                    if let Some(problem) = self.run.out.problems.get(known).cloned() {
                        self.run.out.problems.push(problem);
                    }
                }
                "proxy" => host.proxy = Some(Box::new(self.proxy_on()?)),
                "device" => {
                    let statements = Statements { key: &key, once: &mut once, in_host: true };
                    self.implicit(statements, &token, &mut volumes)?;
                }
                "volume" => self.volume(&mut volumes)?,
                "options" if !stacked => self.plain_section(Class::Resource, &mut host.options)?,
                // Also in stacked sections, where an expanded dump prints it.
                "disk" if self.lexer.sees(b'{') => {
                    self.once(&mut once, Single::Disk, line, || format!("{}:disk", key()))?;
                    let mut options = DiskOptions::default();
                    self.disk_section(DiskLevel::Volume, &mut options, None)?;
                    if let Some(volume) = self.implicit_volume(&mut volumes, line) {
                        volume.options = options;
                        volume.has_disk_section = true;
                    }
                }
                "disk" | "meta-disk" | "flexible-meta-disk" if !stacked => {
                    let statements = Statements { key: &key, once: &mut once, in_host: true };
                    self.implicit(statements, &token, &mut volumes)?;
                }
                "skip" if !stacked => self.skip()?,
                _ if stacked => {
                    return self.expected("device | address | proxy | volume | node-id", &token);
                }
                _ => {
                    return self.expected(
                        "disk | device | address | meta-disk | flexible-meta-disk | node-id | skip",
                        &token,
                    );
                }
            }
        }
    }

    // ---- volumes ----

    /// The implicit volume 0 of a list. Where there are numbered ones, the statement is noted as a problem and
    /// goes nowhere.
    fn implicit_volume<'v>(&mut self, volumes: &'v mut Vec<Volume>, line: u32) -> Option<&'v mut Volume> {
        if volumes.is_empty() {
            volumes.push(Volume::new(self.lexer.loc(line), 0, true));
        }
        let found = volumes.iter_mut().find(|volume| volume.implicit);
        if found.is_none() {
            self.run.out.problems.push(Problem::MixedVolumes { at: self.lexer.loc(line) });
        }
        found
    }

    /// A volume statement outside of any volume section.
    fn implicit(
        &mut self,
        statements: Statements<'_>,
        token: &Token<'_>,
        volumes: &mut Vec<Volume>,
    ) -> Parsed<()> {
        self.at_most(self.run.out.problems.len(), 1000, "misplaced statements")?;
        match self.implicit_volume(volumes, self.line) {
            Some(volume) => self.volume_statement(token, Some(statements), volume),
            None => {
                let mut nowhere = Volume::new(self.here(), 0, true);
                self.volume_statement(token, Some(statements), &mut nowhere)
            }
        }
    }

    /// `volume N { ... }`.
    fn volume(&mut self, volumes: &mut Vec<Volume>) -> Parsed<()> {
        let vnr = self.plain_integer("volume")?;
        self.punct(b'{')?;
        let mut volume = Volume::new(self.here(), vnr, false);
        loop {
            let token = self.next()?;
            match token.keyword() {
                _ if token.is(b'}') => break,
                "disk" if self.lexer.sees(b'{') => {
                    volume.options = DiskOptions::default();
                    self.disk_section(DiskLevel::Volume, &mut volume.options, None)?;
                    volume.has_disk_section = true;
                }
                "device" | "disk" | "meta-disk" | "flexible-meta-disk" => {
                    self.volume_statement(&token, None, &mut volume)?;
                }
                "tiebreaker" => {
                    let token = self.next()?;
                    volume.tiebreaker = match token.keyword() {
                        "yes" => Some(true),
                        "no" => Some(false),
                        _ => return self.expected("yes | no", &token),
                    };
                    self.punct(b';')?;
                }
                "skip" => self.skip()?,
                _ => return self.expected("device | disk | meta-disk | flex-meta-disk | }", &token),
            }
        }
        volumes.push(volume);
        self.at_most(volumes.len(), VOLUMES_MAX, "volumes")
    }

    fn volume_statement(
        &mut self,
        token: &Token<'_>,
        unique: Option<Statements<'_>>,
        volume: &mut Volume,
    ) -> Parsed<()> {
        let word = token.keyword();
        let name = if word == "flexible-meta-disk" { "meta-disk" } else { word };
        if let Some(statements) = unique
            && (statements.in_host || name == "device")
        {
            let single = match name {
                "device" => Single::DeviceStatement,
                "disk" => Single::DiskStatement,
                _ => Single::MetaDiskStatement,
            };
            self.once(statements.once, single, self.line, || format!("{}:{name}", (statements.key)()))?;
        }
        match word {
            "device" => return self.device(volume),
            "disk" => {
                volume.disk = Some(self.string("TK_STRING | {")?);
                self.punct(b';')?;
            }
            "meta-disk" => volume.meta_disk = Some(self.meta_disk()?),
            _ => {
                let token = self.next()?;
                volume.meta_disk = Some(if token.text == "internal" {
                    MetaDisk::Internal
                } else {
                    MetaDisk::Flexible(self.name(token, "TK_STRING")?)
                });
                self.punct(b';')?;
            }
        }
        Ok(())
    }

    /// `device PATH [minor N];` or `device minor N;`.
    fn device(&mut self, volume: &mut Volume) -> Parsed<()> {
        let token = self.next()?;
        let at = self.here();
        if token.keyword() == "minor" {
            volume.minor = Some(self.plain_integer("minor")?);
            return self.punct(b';');
        }
        let name = self.name(token, "TK_STRING | minor")?;
        let short = name.strip_prefix("/dev/").unwrap_or(&name);
        let rest = short.strip_prefix("drbd");
        if rest.is_none() {
            self.run.out.problems.push(Problem::DeviceName { at: at.clone() });
        }
        let explicit = {
            let token = self.next()?;
            match token.keyword() {
                "minor" => {
                    let minor = self.plain_integer("minor")?;
                    self.punct(b';')?;
                    Some(minor)
                }
                _ if token.is(b';') => None,
                _ => return self.expected("minor | ;", &token),
            }
        };
        let Some(rest) = rest else {
            if explicit.is_none() {
                self.run.out.problems.push(Problem::NoMinor { at });
            }
            return Ok(());
        };
        let device = format_smolstr!("/dev/{short}");
        let named: Option<u32> =
            if rest.bytes().all(|byte| byte.is_ascii_digit()) { rest.parse().ok() } else { None };
        match (explicit, named) {
            (None, None) => self.run.out.problems.push(Problem::NoMinor { at }),
            (Some(minor), None) if rest.starts_with('_') => {
                self.run.out.notices.push(Notice::ArbitraryDevice { at, device: device.to_string(), minor });
            }
            (Some(minor), named) if named != Some(minor) => {
                self.run.out.problems.push(Problem::MinorMismatch { at, minor });
            }
            _ => {}
        }
        volume.minor = explicit.or(named);
        volume.device = Some(device);
        Ok(())
    }

    /// `internal;`, `DEVICE;` or `DEVICE [N];`.
    fn meta_disk(&mut self) -> Parsed<MetaDisk> {
        let token = self.next()?;
        if token.text == "internal" {
            self.punct(b';')?;
            return Ok(MetaDisk::Internal);
        }
        let device = self.name(token, "TK_STRING")?;
        let token = self.next()?;
        if token.is(b';') {
            return Ok(MetaDisk::Flexible(device));
        }
        if !token.is(b'[') {
            return self.expected("[ | ;", &token);
        }
        let index = self.plain_integer("meta-disk index")?;
        self.punct(b']')?;
        self.punct(b';')?;
        Ok(MetaDisk::Indexed { device, index })
    }

    fn sort_volumes(&self, volumes: &mut Vec<Volume>) -> Parsed<()> {
        volumes.shrink_to_fit();
        volumes.sort_by_key(|volume| volume.vnr);
        self.at_most(volumes.len(), VOLUMES_MAX, "volumes")
    }
}

/// Options of a proxy, empty.
pub(super) fn no_proxy_options() -> ProxyOptions {
    ProxyOptions::default()
}

/// A connection to fill.
pub(super) fn new_connection(at: Loc) -> Connection {
    Connection {
        at,
        implicit: false,
        paths: Vec::new(),
        net: OptionList::default(),
        disk: OptionList::default(),
        volumes: Vec::new(),
        peer_node_id: None,
        cstate: None,
    }
}
