//! Option sections: `net`, `disk`, `options`, `startup`, `handlers`, `proxy`, and 8.3's `syncer`.

use super::{Parsed, Parser};
use crate::error::{Problem, Shown};
use crate::lexer::{Kind, Token};
use crate::model::{Body, DiskOptions, ProxyOptions, SETTINGS_MAX};
use crate::options::{self, Class, OptionList, OptionSpec, SetOption};

/// Where a `disk { }` is decides what it may hold (spec/drbd-conf.md §8).
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum DiskLevel {
    /// Common or resource: `fencing` is allowed and goes to `net`.
    Resource,
    /// Host or volume.
    Volume,
}

/// An option name found in some lists.
struct Found {
    spec: &'static OptionSpec,
    /// Written as `no-NAME`.
    negated: bool,
}

/// The option of the first class that knows `name`; `no-` negates booleans.
fn lookup(classes: &[Class], name: &str) -> Option<Found> {
    let find = |name: &str| classes.iter().find_map(|class| options::find_in(*class, name));
    if let Some(spec) = find(name) {
        return Some(Found { spec, negated: false });
    }
    let spec = find(name.strip_prefix("no-")?)?;
    spec.is_bool().then_some(Found { spec, negated: true })
}

/// The names of a class, as messages list them.
fn names(class: Class) -> String {
    options::of(class).map(|spec| spec.name).collect::<Vec<_>>().join(" | ")
}

impl Parser<'_, '_> {
    fn open_section(&mut self) -> Parsed<()> {
        self.settings.clear();
        self.punct(b'{')
    }

    /// Reads the value of an option and the semicolon, and adds it to the settings of the section.
    fn option(&mut self, found: &Found) -> Parsed<()> {
        let spec = found.spec;
        self.at_most(self.settings.len() + 1, SETTINGS_MAX, "settings in one section")?;
        let secret = spec.is_secret();
        let token = self.next()?;
        if token.is(b';') {
            if !spec.is_bool() {
                // The reference stores `yes` here and fails when it uses it.
                self.bad_value(spec, "")?;
            }
            self.settings.push(SetOption::new(spec, if found.negated { "no" } else { "yes" }));
            return Ok(());
        }
        if token.kind == Kind::End {
            return self.expected("a value", &token);
        }
        self.bad_value(spec, &token.text)?;
        self.after_secret = secret;
        self.punct(b';')?;
        self.settings.push(SetOption::new(spec, token.text));
        Ok(())
    }

    /// Notes a problem if the value is refused; parsing goes on.
    fn bad_value(&mut self, spec: &OptionSpec, value: &str) -> Parsed<()> {
        if let Err(reason) = spec.validate(value) {
            let at = self.here();
            self.run.out.problems.push(Problem::BadValue {
                at,
                option: spec.name.to_owned(),
                value: Shown::new(value, spec.is_secret()),
                reason,
            });
            self.at_most(self.run.out.problems.len(), 1000, "bad values")?;
        }
        Ok(())
    }

    /// `{ options }` of one class. `_unknown NAME;`, which only appears in descriptions of running resources, is
    /// passed over.
    fn section(&mut self, class: Class, expected: &dyn Fn() -> String, list: &mut OptionList) -> Parsed<()> {
        self.open_section()?;
        loop {
            let token = self.next()?;
            if token.is(b'}') {
                list.extend(self.settings.drain(..));
                return Ok(());
            }
            if token.keyword() == "_unknown" {
                self.next()?;
                self.punct(b';')?;
                continue;
            }
            let Some(found) = lookup(&[class], option_name(&token)) else {
                return self.expected(&expected(), &token);
            };
            self.option(&found)?;
        }
    }

    pub(super) fn net_section(&mut self, list: &mut OptionList) -> Parsed<()> {
        self.section(Class::Net, &|| "an option keyword".to_owned(), list)
    }

    /// A section whose options are listed where one is not known.
    pub(super) fn plain_section(&mut self, class: Class, list: &mut OptionList) -> Parsed<()> {
        self.section(class, &|| names(class), list)
    }

    pub(super) fn disk_section(
        &mut self,
        level: DiskLevel,
        disk: &mut DiskOptions,
        net: Option<&mut OptionList>,
    ) -> Parsed<()> {
        const CLASSES: &[Class] = &[Class::Attach, Class::Device, Class::PeerDevice, Class::Net];
        let fencing_only = |name: &str| level == DiskLevel::Resource && name == "fencing";
        self.open_section()?;
        loop {
            let token = self.next()?;
            if token.is(b'}') {
                break;
            }
            if token.keyword() == "_unknown" {
                self.next()?;
                self.punct(b';')?;
                continue;
            }
            let name = option_name(&token);
            let found = lookup(CLASSES, name)
                .filter(|found| found.spec.class != Class::Net || fencing_only(found.spec.name));
            let Some(found) = found else {
                return self.expected(&names(Class::PeerDevice), &token);
            };
            self.option(&found)?;
        }
        let mut nowhere = OptionList::default();
        let net = net.unwrap_or(&mut nowhere);
        for option in self.settings.drain(..) {
            disk.list_mut(option.spec.class).unwrap_or(net).push(option);
        }
        Ok(())
    }

    pub(super) fn startup_section(&mut self, body: &mut Body) -> Parsed<()> {
        self.open_section()?;
        loop {
            let token = self.next()?;
            if token.is(b'}') {
                body.startup.extend(self.settings.drain(..));
                return Ok(());
            }
            match token.keyword() {
                "stacked-timeouts" => {
                    self.punct(b';')?;
                    body.stacked_timeouts = true;
                }
                "become-primary-on" => loop {
                    let token = self.next()?;
                    match token.kind {
                        Kind::Punct(b';') => break,
                        Kind::End | Kind::Punct(_) => return self.expected(";", &token),
                        _ => body.become_primary_on.push(token.text.to_string()),
                    }
                },
                _ => match lookup(&[Class::Startup], option_name(&token)) {
                    Some(found) => {
                        self.option(&found)?;
                    }
                    None => {
                        return self
                            .expected("<an option keyword> | become-primary-on | stacked-timeouts", &token);
                    }
                },
            }
        }
    }

    /// 8.3's `syncer`: every option goes to the first list that knows it.
    pub(super) fn syncer_section(&mut self, body: &mut Body) -> Parsed<()> {
        const CLASSES: &[Class] = &[Class::Net, Class::Attach, Class::Resource, Class::PeerDevice];
        self.open_section()?;
        loop {
            let token = self.next()?;
            if token.is(b'}') {
                break;
            }
            let name = match option_name(&token) {
                "rate" => "resync-rate",
                "after" => "resync-after",
                name => name,
            };
            let Some(found) = lookup(CLASSES, name) else {
                return self.expected("a syncer option keyword", &token);
            };
            self.option(&found)?;
        }
        for option in self.settings.drain(..) {
            let other = if option.spec.class == Class::Net { &mut body.net } else { &mut body.options };
            body.disk.list_mut(option.spec.class).unwrap_or(other).push(option);
        }
        Ok(())
    }

    /// `{ NAME VALUE; ... plugin { words; ... } }`.
    pub(super) fn proxy_options(&mut self, proxy: &mut ProxyOptions) -> Parsed<()> {
        self.open_section()?;
        loop {
            let token = self.next()?;
            if token.is(b'}') {
                proxy.options.extend(self.settings.drain(..));
                return Ok(());
            }
            if token.keyword() == "plugin" {
                self.plugins(&mut proxy.plugins)?;
                continue;
            }
            let Some(found) = lookup(&[Class::Proxy], option_name(&token)) else {
                let at = self.here();
                return Err(Box::new(Problem::ProxyPlugin { at }));
            };
            self.option(&found)?;
        }
    }

    fn plugins(&mut self, plugins: &mut Vec<String>) -> Parsed<()> {
        let token = self.next()?;
        if !token.is(b'{') {
            let at = self.here();
            return Err(Box::new(Problem::ProxyPlugin { at }));
        }
        let mut words: Vec<String> = Vec::new();
        loop {
            let token = self.next()?;
            match token.kind {
                Kind::Punct(b';') => {
                    if !words.is_empty() {
                        plugins.push(words.join(" "));
                        words.clear();
                    }
                }
                Kind::Punct(b'}') if words.is_empty() => return Ok(()),
                Kind::Punct(b'}') | Kind::End => {
                    let at = self.here();
                    return Err(Box::new(Problem::PluginSemicolon { at }));
                }
                _ => words.push(token.text.into()),
            }
            self.at_most(words.len().max(plugins.len()), 256, "plugin words")?;
        }
    }
}

/// Option names need no quotes and are known by their text alone.
fn option_name<'t>(token: &'t Token<'_>) -> &'t str {
    match token.kind {
        Kind::Word | Kind::Quoted | Kind::Integer => &token.text,
        _ => "",
    }
}
